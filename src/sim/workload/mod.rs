//! What the simulated clients do.
//!
//! - `files`: file operations for the checker, with their `content` and the `recorder`
//! - `edits`, `appends`, `long_read`: changes to parts of files, and reads that outlive them
//! - `cross_shard_rename`, `subtree_rename`, `batch`: operations that span shards
//! - `delegations`: cached reads and queued changes, as mounts have them
//! - `locks`, `modes`: contention for locks, and the access of an ordinary user
//! - `objects`: the keys of a bucket, as S3 gateways use them
//! - `quotas`: a directory that is kept at its quota
//! - `ranges`: directories that are divided by name range
//! - `redundancies`: erasure-coded and compressed files, and their conversion
//! - `snapshots`: directory snapshots of a tree that changes
//! - `versions`: a versioned tree and one with Object Lock, under attack
//! - `watchers`: each keeps a `mirror` of what the others change
//! - `witnesses`: changes around a lost quorum

pub(crate) mod appends;
pub(crate) mod batch;
pub(crate) mod content;
pub(crate) mod cross_shard_rename;
pub(crate) mod delegations;
pub(crate) mod edits;
pub(crate) mod files;
pub(crate) mod locks;
pub(crate) mod long_read;
pub(crate) mod mirror;
pub(crate) mod modes;
pub(crate) mod objects;
pub(crate) mod quotas;
pub(crate) mod ranges;
pub(crate) mod recorder;
pub(crate) mod redundancies;
pub(crate) mod snapshots;
pub(crate) mod subtree_rename;
pub(crate) mod versions;
pub(crate) mod watchers;
pub(crate) mod witnesses;
