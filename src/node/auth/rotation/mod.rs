//! Rotates the CA, with its key-encryption key (KEK) and the keys that depend on it. The root group
//! stores the [step](dfs_proto::ca::Step), and `dfs_root` decides when the next one may start.
//!
//! - `requests`: what administrators and users ask of the root leader.
//! - `worker`: the root leader has each node store the step, and then proposes the next.
//! - `member`: a node stores a step.

mod member;
mod requests;
pub(crate) mod worker;
