//! What `--export` adds to the inodes. `docs/design/interfaces/mount-export.md` gives the reasons.
//!
//! A file handle has only a node id, and the cluster has no index by id. So the mount remembers paths on
//! the local disk, and scans the mounted directory for the ids that it has no path for.
//!
//! 1. A remembered path is only a hint. It counts once the cluster has shown that it leads through the
//!    mounted directory to the id.
//! 2. A handle is stale only if its file is known to be gone, or a scan that started later has missed it.
//!
//! - `searches`: the ids that wait for a scan
//! - `index`: the paths on the local disk
//! - `state`: [`Export`]; tells the server's threads from others, and changes its write verifier

mod index;
mod searches;
mod state;

pub(super) use searches::Progress;
pub use state::Export;
