//! Pure: what the commands of a write batch have done to delegations. No rollback affects it.

use crate::schema::delegations::DelegationEvent;
use dfs_proto::delegation::DelegationMode;
use std::collections::BTreeMap;

/// The recalls and events of one write batch.
#[derive(Default)]
pub struct DelegationLog {
    /// The recalls of the current command, by fence. They are stored at its end, because the requests
    /// that cause them are rolled back. `None`: the holder itself is the cause.
    pub(crate) recalls: BTreeMap<u64, Option<Contention>>,
    /// Each event with the fence and the mode of its delegation.
    pub events: Vec<(u64, DelegationMode, DelegationEvent)>,
}

/// The access that has caused a recall.
pub(crate) struct Contention {
    /// The accessed path, or its longest ancestor that fits in a key.
    pub path: String,
    /// The weakest mode with which it conflicts.
    pub mode: DelegationMode,
    /// It comes from another client, which is likely to repeat it.
    pub may_recur: bool,
}
