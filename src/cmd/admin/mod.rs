//! The verbs that run and manage a cluster, one file for each.

pub(crate) mod bench;
pub(crate) mod config;
pub(crate) mod demo;
pub(crate) mod df;
pub(crate) mod disk;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod explain;
pub(crate) mod fsck;
pub(crate) mod gc;
pub(crate) mod lifecycle;
pub(crate) mod node;
mod node_names;
pub(crate) mod recover;
pub(crate) mod repair;
pub(crate) mod ring;
pub(crate) mod scale;
pub(crate) mod scrub;
pub(crate) mod serve;
pub(crate) mod shard;
pub(crate) mod status;
pub(crate) mod upload;
