//! The background work that bounds the replicas' use of memory and disk.
//!
//! - `flush`: flushes the metadata and purges the logs.
//! - `space`: monitors the free disk space.
//! - `reclaim`: returns the free pages of the databases to the file system.

pub(crate) mod flush;
pub(crate) mod reclaim;
pub(crate) mod space;
