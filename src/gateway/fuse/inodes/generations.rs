//! Pure: the generation of each node id. A file handle has both, and is stale unless both match.

use super::snapshots::is_in_snapshots;
use super::table::ROOT_INODE;
use crate::attr::Stat;
use dfs_client::types::{ClusterId, FileId, Kind};
use serde::{Deserialize, Serialize};

/// The kernel keeps 32 bits of a generation.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Generations {
    /// That of file ids, which a cluster never uses again. It is equal on all its exports. `None`
    /// without `--export`, where a file that is moved by a copy takes the node id of its source.
    of_cluster: Option<u32>,
    /// The base for all other node ids, which can name another file later.
    of_mount: u32,
}

impl Generations {
    pub fn new(cluster: ClusterId, is_export: bool, random: u64) -> Generations {
        let [a, b, c, d, ..] = cluster.0;
        Generations {
            of_cluster: is_export.then_some(u32::from_le_bytes([a, b, c, d])),
            of_mount: random as u32,
        }
    }

    /// Returns the generation of a node id whose file has these attributes, and this serial in the table.
    pub fn get(self, inode: u64, stat: &Stat, serial: u32) -> u64 {
        let base = match self.of_cluster {
            // FUSE demands it.
            _ if inode == ROOT_INODE => 0,
            // Aliases are beyond the first local id too.
            Some(_) if is_in_snapshots(FileId(inode)) => self.of_mount,
            Some(of_cluster) => of_cluster,
            // The low bits are for the version.
            None => self.of_mount.wrapping_add(serial.reverse_bits()),
        };
        // The kernel keeps the target of a link until it sees another generation.
        let version = match stat.kind {
            Kind::Symlink => stat.version as u32,
            _ => 0,
        };
        base.wrapping_add(version).into()
    }
}
