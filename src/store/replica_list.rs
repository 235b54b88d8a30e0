//! The list of replicas that a data directory has or had, kept outside its database. If the
//! database is lost, the node can still report which members are gone, and no replica id is reused.
//! `node` writes the list at each startup and whenever a replica is added or removed.
//!
//! `DIR/replicas` is a state file whose body has a row for each group, in ascending order: the
//! group (u64), the newest replica id that this node ever had (u64), and 1 if it is still present
//! or 0 if not. Little-endian. A new format gets a new magic.

use crate::state_file::{BodyBytes, StateFile};
use dfs_core::error::Result;
use dfs_core::types::{GroupId, ReplicaId};
use dfs_env::Disk;
use std::collections::BTreeMap;
use std::path::Path;

const FILE: StateFile<ReplicaList> = StateFile {
    name: "replicas",
    description: "the replica list",
    magic: b"dfs-reps",
    body_bytes: BodyBytes::AtMost(GROUPS_MAX * ROW_BYTES),
    encode,
    decode,
};
const ROW_BYTES: usize = 8 + 8 + 1;
/// Far more groups than a node can have.
const GROUPS_MAX: usize = 1_000_000;

/// The newest replica of a group that a node has had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NewestReplica {
    pub replica: ReplicaId,
    /// False if the replica was removed.
    pub present: bool,
}

/// The newest replica of each group that a node has or had.
pub type ReplicaList = BTreeMap<GroupId, NewestReplica>;

/// Saves the list. Durable on return.
///
/// # Errors
/// Any I/O error.
pub async fn save(disk: &dyn Disk, dir: &Path, list: &ReplicaList) -> Result<()> {
    FILE.write(disk, dir, list).await
}

/// Loads the list. Returns `None` if the file is missing, corrupt or unreadable; the next save
/// replaces it.
///
/// # Errors
/// An I/O error while checking whether the file exists.
pub async fn load(disk: &dyn Disk, dir: &Path) -> Result<Option<ReplicaList>> {
    FILE.read_if_intact(disk, dir).await
}

fn encode(list: &ReplicaList) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (group, newest) in list {
        bytes.extend_from_slice(&group.0.to_le_bytes());
        bytes.extend_from_slice(&newest.replica.0.to_le_bytes());
        bytes.push(u8::from(newest.present));
    }
    bytes
}

fn decode(rows: &[u8]) -> Option<ReplicaList> {
    if !rows.len().is_multiple_of(ROW_BYTES) {
        return None;
    }
    let row = |row: &[u8]| {
        let number = |at: usize| Some(u64::from_le_bytes(row.get(at..at + 8)?.try_into().ok()?));
        let newest = NewestReplica {
            replica: ReplicaId(number(8)?),
            present: row[16] == 1,
        };
        Some((GroupId(number(0)?), newest))
    };
    rows.chunks(ROW_BYTES).map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::sim::SimDisk;

    #[tokio::test]
    async fn unreadable_list_is_treated_as_missing() {
        let disk = SimDisk::new(1);
        let dir = Path::new("/node");
        disk.create_dir(dir).await.unwrap();
        save(&disk, dir, &ReplicaList::new()).await.unwrap();
        assert_eq!(load(&disk, dir).await.unwrap(), Some(ReplicaList::new()));
        disk.add_bad_range(&FILE.path(dir), 0..1);
        assert_eq!(load(&disk, dir).await.unwrap(), None);
    }

    #[test]
    fn encoding_round_trips_and_detects_corruption() {
        let newest = |replica, present| NewestReplica {
            replica: ReplicaId(replica),
            present,
        };
        let list = ReplicaList::from([
            (GroupId(0), newest(7, true)),
            (GroupId(9), newest(3, false)),
        ]);
        FILE.assert_detects_corruption(list);
        FILE.assert_detects_corruption(ReplicaList::new());
    }
}
