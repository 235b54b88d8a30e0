//! Connects the local replicas with those of other nodes.
//!
//! - `transport`, `inbound`: send and receive Raft messages.
//! - `snapshot_transfer`: sends and receives Raft snapshots.
//! - `quiesce`: sends one coalesced heartbeat for all idle groups.

mod inbound;
pub(crate) mod quiesce;
pub(crate) mod snapshot_transfer;
pub(crate) mod transport;
