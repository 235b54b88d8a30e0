//! Pure: decides which events the `monitor` logs. docs/design/cluster/events.md describes the protocol.
//!
//! - `changes` compares the cluster's status with the facts that were reported before, and
//!   `damper` delays the changes that may not last.
//! - `wording` describes each change, and `records` turns a round's changes into events.
//! - `pending` keeps the events that the root group has not stored yet.

pub(super) mod changes;
pub(super) mod damper;
pub(super) mod pending;
pub(super) mod records;
#[cfg(test)]
mod tests;
mod wording;
