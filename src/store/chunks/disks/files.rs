//! The files that tie a node to its chunk disks: the marker on each disk, and the list of disks in
//! the data directory. Both are state files with a codec body.

use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, NodeId};
use dfs_env::Disk;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The file with which the operator declares a directory the replacement of a disk.
pub(super) const REPLACE: &str = "replace";
/// The file that is rewritten to check that a disk still syncs.
pub(super) const PROBE: &str = "probe";
/// The directory, in the data directory, with the index of each disk.
pub(super) const INDEX_DIR: &str = "disk-index";
/// More than the size of any marker file, bytes.
pub(super) const MARKER_BYTES_MAX: usize = 128;

pub(super) const MARKER: StateFile<Marker> = StateFile {
    name: "disk",
    description: "the marker of the disk",
    magic: b"dfs-disk",
    body_bytes: BodyBytes::AtMost(MARKER_BYTES_MAX),
    encode: |marker| codec::encode(marker),
    decode: |body| codec::decode(body).ok(),
};

pub(super) const LIST: StateFile<DiskList> = StateFile {
    name: "disks",
    description: "the list of chunk disks",
    magic: b"dfs-dsks",
    body_bytes: BodyBytes::AtMost(1 << 20),
    encode: |list| codec::encode(list),
    decode: |body| codec::decode(body).ok(),
};

/// The node that a disk belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskOwner {
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// The contents of `DIR/disk`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marker {
    pub owner: DiskOwner,
    /// Random. Names the disk's index, wherever the disk is mounted.
    pub id: u64,
}

/// The contents of `DATA/disks`. A node without that file has the default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DiskList {
    /// Whether new chunks may be stored in the data directory.
    pub uses_data_dir: bool,
    /// The other directories that receive new chunks, without symbolic links.
    pub active: Vec<PathBuf>,
    /// Directories whose chunks are being moved to the others.
    pub draining: Vec<PathBuf>,
}

impl Default for DiskList {
    fn default() -> Self {
        DiskList {
            uses_data_dir: true,
            active: Vec::new(),
            draining: Vec::new(),
        }
    }
}

impl DiskList {
    /// Reads the list in the data directory.
    ///
    /// # Errors
    /// `failed` if it is corrupt; I/O errors.
    pub async fn read(disk: &dyn Disk, data: &Path) -> Result<DiskList> {
        match LIST.read(disk, data).await? {
            Contents::Intact(list) => Ok(list),
            Contents::Missing => Ok(DiskList::default()),
            Contents::Unreadable(error) => Err(error),
            Contents::Corrupt => Err(Error::failed("the list of chunk disks is corrupt")
                .at(LIST.path(data).display())
                .hint("mount all disks, delete this file, and name each disk with --chunks")),
        }
    }

    /// Returns whether the directory is in the list, draining or not.
    pub fn contains(&self, dir: &Path) -> bool {
        let mut all = self.active.iter().chain(&self.draining);
        all.any(|known| known == dir)
    }
}

/// Returns the path of a disk's index.
pub(super) fn index_path(data: &Path, id: u64) -> PathBuf {
    data.join(INDEX_DIR).join(format!("{id:016x}"))
}
