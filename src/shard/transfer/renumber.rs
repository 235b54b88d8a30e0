//! Pure: what the coordinator remembers between the pieces of one tree.

use crate::schema::cross_shard::Staging;
use crate::schema::payload::Piece;
use crate::schema::steps::Stage;
use std::collections::BTreeMap;

/// The staging of a tree in its target, and the ids that its records have got there.
#[derive(Debug, Default)]
pub struct Renumbering {
    staging: Option<Staging>,
    ids: BTreeMap<u64, u64>,
}

impl Renumbering {
    /// Returns the request that stores the next piece.
    pub fn stage(&self, piece: Piece) -> Stage {
        let mentioned = piece.ids().into_iter();
        let known = mentioned.filter_map(|id| Some((id, *self.ids.get(&id)?)));
        Stage {
            staging: self.staging,
            known: known.collect(),
            piece,
        }
    }

    /// Takes note of the target's response to that request.
    pub fn record(&mut self, staging: Staging, ids: BTreeMap<u64, u64>) {
        self.staging = Some(staging);
        self.ids.extend(ids);
    }

    /// Returns the staging, once a piece is stored.
    pub fn staging(&self) -> Option<Staging> {
        self.staging
    }
}
