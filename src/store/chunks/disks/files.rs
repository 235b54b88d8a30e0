//! The files that tie a node to its chunk disks: the marker on each disk, and the list of disks in
//! the data directory. Both are state files with a codec body.

use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, NodeId};
use dfs_env::Disk;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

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
    /// What `--chunks` has named when it was last given; empty if it never was.
    pub named: Vec<PathBuf>,
}

impl Default for DiskList {
    fn default() -> Self {
        DiskList {
            uses_data_dir: true,
            active: Vec::new(),
            draining: Vec::new(),
            named: Vec::new(),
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

    /// Returns the active directories for a start with these flags. Only a change of the flags has an
    /// effect, so they undo no `dfs disk add` or `dfs disk drain`.
    pub fn with_flags(&self, data: &Path, named: &[PathBuf]) -> DiskList {
        let mut list = DiskList {
            draining: Vec::new(),
            ..self.clone()
        };
        if named.is_empty() {
            return list;
        }
        let mut previous = std::mem::replace(&mut list.named, named.to_vec());
        if previous.is_empty() {
            previous.push(data.to_owned());
        }
        for dir in previous.iter().filter(|dir| !named.contains(dir)) {
            list.remove(data, dir);
        }
        let is_new = |dir: &PathBuf| !previous.contains(dir);
        // The flags may have dropped all disks but those that were drained.
        let needs_all = !list.uses_data_dir && list.active.is_empty() && !named.iter().any(is_new);
        for dir in named.iter().filter(|dir| needs_all || is_new(dir)) {
            list.activate(data, dir);
        }
        list.active
            .sort_by_key(|dir| named.iter().position(|other| other == dir));
        list
    }

    /// Lets a directory, which may be the data directory `data`, receive new chunks.
    pub fn activate(&mut self, data: &Path, dir: &Path) {
        self.remove(data, dir);
        if dir == data {
            self.uses_data_dir = true;
        } else {
            self.active.push(dir.to_owned());
        }
    }

    /// Marks a directory as draining. The data directory drains while it has chunks and is not in use.
    pub fn drain(&mut self, data: &Path, dir: &Path) {
        self.remove(data, dir);
        self.draining.extend((dir != data).then(|| dir.to_owned()));
    }

    pub fn remove(&mut self, data: &Path, dir: &Path) {
        self.uses_data_dir &= dir != data;
        self.active.retain(|other| other != dir);
        self.draining.retain(|other| other != dir);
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
