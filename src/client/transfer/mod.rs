//! Building blocks that uploads and downloads share.
//!
//! - `tree_hash`: a file's hash from those of its chunks
//! - `md5`: the ETags of concurrent uploads of objects
//! - `memory`: the pool from which all transfers take their memory
//! - `pacer`, with `gate`: the chunks in flight and the bandwidth of a transfer
//! - `local`, `sparse`: reads of local files
//! - `exclude`: the entries that a tree transfer leaves out
//! - `restore`: a tree whose content is outside the cluster, as in a backup
//! - `version_attrs`: the times, locks and public ACLs that a copy takes over
//! - `settings`: everything that is set on a directory
//! - `small_files`: groups small files into requests
//! - `progress`, `report`: callbacks and results for the caller
//! - `owners`: matches the accounts of two clusters

pub(crate) mod exclude;
mod gate;
pub(crate) mod local;
pub(crate) mod md5;
pub(crate) mod memory;
pub(crate) mod owners;
pub(crate) mod pacer;
pub(crate) mod progress;
pub(crate) mod report;
pub(crate) mod restore;
pub(crate) mod settings;
pub(crate) mod small_files;
pub(crate) mod sparse;
pub(crate) mod tree_hash;
pub(crate) mod version_attrs;
