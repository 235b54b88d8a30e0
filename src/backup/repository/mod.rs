//! A [`Repository`] and the operations on it. None needs a cluster. From the top down:
//!
//! - `session`: what a new backup writes through, and its commit.
//! - `prune`, `prune_plan`: removes old backups and unused data.
//! - `verify`: finds corruption, and the paths that it affects.
//! - `references`: finds the blobs that backups use; `slices`: those that hold parts of a chunk.
//! - `scrub`: reads entire packs, and records the corrupt blobs.
//! - `backups`: lists, finds and removes manifests.
//! - `writer`: collects blobs into packs.
//! - `walk`: visits all listings below a directory.
//! - `tree`, `reader`: reads listings; reads and verifies blobs.
//! - `index_files`, `index`: loads and saves where each blob is; looks that up.
//! - `lock`, `process`: lock files, and whether their holders still run.
//! - `files`: the `Repository` type, which reads and writes single files.
//! - `key_file`: creates a key.

mod backups;
mod files;
mod index;
mod index_files;
mod key_file;
mod lock;
mod process;
mod prune;
mod prune_plan;
mod reader;
mod references;
mod scrub;
mod session;
mod slices;
#[cfg(test)]
mod tests;
mod tree;
mod verify;
mod walk;
mod writer;

pub use backups::{Backup, BackupList};
pub use files::{Repository, RepositoryOptions};
pub use key_file::create_key_file;
pub use lock::RepositoryLock;
pub use process::Liveness;
pub use prune::PruneReport;
pub use prune_plan::Retention;
pub use reader::BlobReader;
pub use session::BackupSession;
pub use verify::{VerifyOptions, VerifyReport};
pub(crate) use walk::ListingWalk;
pub use writer::{BlobKind, BlobWriter};
