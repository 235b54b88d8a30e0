//! The changes that a run makes, in a cluster or in a local directory.
//!
//! - `dirs`, `files`: a cluster; `commit`: its requests and their operation ids; `cluster`: their state
//! - `transfer`: content from another cluster; `verify`: compares content
//! - `markers`: the keys `d/` of S3; `objects`: public ACLs and histories
//! - `history/`: restores the versions of one name; `compare`: whether a file is the copy of a restored one
//! - `local`: a local directory; `local_restore`: its content from a backup
//! - `traits`: what both targets do

mod cluster;
mod commit;
mod compare;
mod dirs;
mod files;
mod history;
mod local;
mod local_restore;
mod markers;
mod objects;
mod traits;
mod transfer;
mod verify;

pub(super) use cluster::{ClusterTarget, ContentSource};
pub(super) use local::{LocalSource, LocalTarget};
pub(super) use local_restore::LocalRestore;
pub(super) use traits::Target;
pub(super) use transfer::{ContentTransfer, TransferBase};
