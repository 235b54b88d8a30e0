//! The requests with which an operator changes the disks of a node. Append variants, never reorder.

use crate::admin::status::DiskStatus;
use serde::{Deserialize, Serialize};

/// A request about one directory of a node. A repeat succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRequest {
    /// On the node's machine.
    pub path: String,
    pub action: DiskAction,
}

/// What to do with the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskAction {
    /// Nothing. The response has its present state.
    Show,
    /// Stores chunks there, replaces a failed disk there, or cancels its drain.
    Add {
        /// The node's weight does not follow its capacity.
        keeps_weight: bool,
    },
    /// Moves its chunks to the node's other disks, or forgets it if it has failed.
    Drain { keeps_weight: bool },
    /// Fails as `Drain` would, and changes nothing. The message says what that would do.
    CheckDrain,
}

/// The response to a successful [`DiskRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskResponse {
    /// For the operator: what has happened, and what happens next.
    pub message: String,
    /// `None` if the node has no such disk, or has forgotten it.
    pub disk: Option<DiskStatus>,
}
