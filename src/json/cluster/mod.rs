//! The documents that describe a cluster.
//!
//! - `status`: its state; `cluster_event`: its event log.
//! - `space`: its capacity, what uses it, and quotas.
//! - `key`: access keys, their users and their download links.
//! - `ready`: the ready lines of servers.

pub(crate) mod cluster_event;
pub(crate) mod key;
pub(crate) mod ready;
pub(crate) mod space;
pub(crate) mod status;
