//! The `Chunks` component, the data plane of a node: stores, forwards, reads and pins chunks.
//!
//! - `component`: the component's state, and the fence between the commits of two ring epochs.
//! - `write`: writes a chunk to its acting set, using `slices` and `forward`; `encode`: erasure-codes it.
//! - `chain`: has other nodes pass a replica on.
//! - `quorum`: the copies that an ack level requires; `handoff`: gets them despite failed nodes,
//!   which `unresponsive` detects.
//! - `read`: serves local fragments; `coded_range`: any range of an erasure-coded chunk.
//! - `fetch`: copies or rebuilds a fragment; `search`: finds its sources; `gather`: decodes from them.
//! - `turns`: reports progress while the reads of a repair yield to clients.
//! - `erasure`: the Reed-Solomon codec.
//! - `confirm`: checks which nodes store a chunk; `add_copies`: adds those that a commit lacks.
//! - `survey`: asks nodes which fragments they store, for repair and `fsck`.
//! - `state`: whether a chunk is stored, offline or lost.
//! - `pins`: keeps chunks that are in use from being deleted.
//! - `repair_queue`: the missing and corrupt copies that `Repair` must restore.

mod add_copies;
mod chain;
pub(crate) mod coded_range;
pub(crate) mod component;
pub(crate) mod confirm;
mod encode;
pub(crate) mod erasure;
pub(crate) mod fetch;
mod forward;
mod gather;
mod handoff;
pub(crate) mod pins;
pub(crate) mod quorum;
pub(crate) mod read;
pub(crate) mod repair_queue;
mod search;
mod slices;
mod state;
pub(crate) mod survey;
mod turns;
mod unresponsive;
pub(crate) mod write;
