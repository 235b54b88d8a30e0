//! The options of everything that writes files: uploads, appends and copies.

use crate::api::options::OpIds;
use crate::transfer::exclude::Excludes;
use dfs_core::limits::WINDOW_BYTES_DEFAULT;
use dfs_core::types::{Ack, ETag};
use serde::Serialize;

/// The condition that a write places on its target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub enum Overwrite {
    /// The target must not exist. The default.
    #[default]
    IfAbsent,
    /// The target must be this version of this file.
    IfMatch(ETag),
    /// The target must be in the same state at the commit as when the write started: the same
    /// version of the same file, or absent. If it already has the content, it gets no new version.
    Current,
    /// The target may be in any state: the last writer wins, as in S3. The replaced version is kept.
    Supersede,
}

/// Options for uploads, appends and copies.
#[derive(Clone, Debug)]
pub struct PutOptions {
    /// The state that the target must be in. Default: it must not exist. An append ignores it.
    pub overwrite: Overwrite,
    /// Permission bits of files. `None`: those of the source. If that has none, a new file gets
    /// 0644 and a new version keeps those of its predecessor.
    pub mode: Option<u16>,
    /// Also keeps owners, set-id bits, extended attributes, special files and hard links, as far as the caller
    /// may set them. Default: false.
    pub archive: bool,
    /// Uploads what the symbolic links in a local tree point to. Default: false.
    pub follow_links: bool,
    /// The entries of a local tree to leave out. Default: none.
    pub excludes: Excludes,
    /// Only announces and counts the changes of a tree. Default: false.
    pub dry_run: bool,
    /// The operation id. Default: automatic.
    pub op: OpIds,
    /// The id under which the start of a tree is recorded if `op` is automatic. A later run with
    /// this id as its `op` resumes the tree.
    pub root_op: OpIds,
    /// How many copies of each chunk must be durable before the file is committed. Default: a
    /// quorum.
    pub ack: Ack,
    /// Maximum bytes in flight; one chunk is always allowed. Default: 128 MiB.
    pub window_bytes: u64,
    /// Maximum bytes of content sent per second. `None`: unlimited.
    pub bytes_per_second: Option<u64>,
    /// Files, or batches of small files, of a tree that are written concurrently. Default: 8; 0
    /// counts as 1.
    pub jobs: usize,
}

impl Default for PutOptions {
    fn default() -> Self {
        PutOptions {
            overwrite: Overwrite::IfAbsent,
            mode: None,
            archive: false,
            follow_links: false,
            excludes: Excludes::default(),
            dry_run: false,
            op: OpIds::Automatic,
            root_op: OpIds::Automatic,
            ack: Ack::default(),
            window_bytes: WINDOW_BYTES_DEFAULT,
            bytes_per_second: None,
            jobs: 8,
        }
    }
}
