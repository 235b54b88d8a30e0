//! The lookup of replies that shards have stored for earlier requests.

use crate::change::op::Mutation;
use crate::change::reply::{OpResult, is_rejected};
use dfs_core::codec;
use dfs_core::error::Reason;
use dfs_core::types::{DfsPath, OpSeq, SessionId, SessionSlot};
use serde::{Deserialize, Serialize};

/// Identifies a client's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId(pub SessionId, pub SessionSlot, pub OpSeq);

impl From<&Mutation> for RequestId {
    fn from(mutation: &Mutation) -> RequestId {
        RequestId(mutation.session, mutation.slot, mutation.seq)
    }
}

/// Paths in a scope: more than a batch or a command line names.
const SCOPE_PATHS_MAX: usize = 1 << 17;

/// Where a request may have been executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Scope {
    /// At one of these paths.
    Paths(#[serde(deserialize_with = "codec::at_most::<_, _, SCOPE_PATHS_MAX>")] Vec<DfsPath>),
    /// At or below one of these paths.
    Trees(#[serde(deserialize_with = "codec::at_most::<_, _, SCOPE_PATHS_MAX>")] Vec<DfsPath>),
}

/// The reply to a request of which some operations were executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReply {
    /// The request's [`Mutation::digest`].
    pub digest: u64,
    /// [`Reason::WrongShard`] stands for an operation without a result.
    pub results: Vec<OpResult>,
}

/// What one or more shards know about a request. The default is that it never arrived.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recollection {
    pub reply: Option<StoredReply>,
    /// A shard may have dropped its reply, so operations without a result may have been executed.
    pub has_gaps: bool,
}

impl Recollection {
    /// Adds what another shard knows. Each has executed only its own operations.
    pub fn add(&mut self, other: Recollection) {
        self.has_gaps |= other.has_gaps;
        match (&mut self.reply, other.reply) {
            (Some(known), Some(other)) if known.digest == other.digest => {
                for (known, other) in known.results.iter_mut().zip(other.results) {
                    if is_rejected(known, Reason::WrongShard) {
                        *known = other;
                    }
                }
            }
            (Some(_), _) => {}
            (None, other) => self.reply = other,
        }
    }
}
