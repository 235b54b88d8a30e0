//! Pure: the generation of each node id. A file handle has both, and is stale unless both match.

use super::snapshots::is_in_snapshots;
use super::table::ROOT_INODE;
use crate::attr::Stat;
use dfs_client::types::{ClusterId, FileId, Kind};
use serde::{Deserialize, Serialize};

/// The kernel keeps 32 bits of a generation.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Generations {
    /// That of file ids, which a cluster never uses again. It is equal on all its mounts.
    of_cluster: u32,
    /// That of aliases and of the ids below `.snap`, which the next mount gives to other files.
    of_mount: u32,
}

impl Generations {
    pub fn new(cluster: ClusterId, random: u64) -> Generations {
        let [a, b, c, d, ..] = cluster.0;
        Generations {
            of_cluster: u32::from_le_bytes([a, b, c, d]),
            of_mount: random as u32,
        }
    }

    /// Returns the generation of a node id whose file has these attributes.
    pub fn get(self, inode: u64, stat: &Stat) -> u64 {
        let base = match inode {
            // FUSE demands it.
            ROOT_INODE => 0,
            // Aliases are beyond the first local id too.
            _ if is_in_snapshots(FileId(inode)) => self.of_mount,
            _ => self.of_cluster,
        };
        // The kernel keeps the target of a link until it sees another generation.
        let version = match stat.kind {
            Kind::Symlink => stat.version as u32,
            _ => 0,
        };
        base.wrapping_add(version).into()
    }
}
