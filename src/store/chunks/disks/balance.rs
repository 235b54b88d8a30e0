//! Decides between which two disks of a node to move chunks, and how many bytes.
//!
//! A disk's *share* of the node's chunk bytes is proportional to its size. Bytes move only from a disk
//! above its share to one below, and take neither past it. A move changes no share, so no byte ever
//! moves back. Free space would not do: it lags until packs are compacted.

use dfs_env::Space;

/// A disk is balanced while it is within this fraction of its share: 5 %.
const TOLERANCE_DIVISOR: u64 = 20;

/// What a disk holds.
#[derive(Clone, Copy, Debug)]
pub(super) struct DiskLoad {
    /// Equal for the directories of one file system, which divide its size equally.
    pub file_system: u64,
    /// The size of the file system, and the bytes that new chunks may still use.
    pub space: Space,
    pub chunk_bytes: u64,
}

/// Up to `bytes` should move between the disks with these indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DiskTransfer {
    pub from: usize,
    pub to: usize,
    pub bytes: u64,
}

/// Returns the share of each disk, in bytes.
pub(super) fn shares(disks: &[DiskLoad]) -> Vec<u64> {
    let size = |disk: &DiskLoad| {
        let sharing = disks.iter().filter(|it| it.file_system == disk.file_system);
        u128::from(disk.space.total) / sharing.count() as u128
    };
    let total_size = disks.iter().map(size).sum::<u128>().max(1);
    let stored: u64 = disks.iter().map(|disk| disk.chunk_bytes).sum();
    let share = |disk| (u128::from(stored) * size(disk) / total_size) as u64;
    disks.iter().map(share).collect()
}

/// Returns the largest transfer that is due.
pub(super) fn next_transfer(disks: &[DiskLoad]) -> Option<DiskTransfer> {
    let shares = shares(disks);
    let mut transfers = Vec::new();
    for (from, source) in disks.iter().enumerate() {
        for (to, target) in disks.iter().enumerate() {
            let excess = source.chunk_bytes.saturating_sub(shares[from]);
            let deficit = shares[to].saturating_sub(target.chunk_bytes);
            let is_due = excess > shares[from] / TOLERANCE_DIVISOR
                || deficit > shares[to] / TOLERANCE_DIVISOR;
            let bytes = excess.min(deficit).min(acceptable_bytes(source, target));
            if is_due && bytes > 0 {
                transfers.push(DiskTransfer { from, to, bytes });
            }
        }
    }
    transfers.into_iter().max_by_key(|transfer| transfer.bytes)
}

/// Returns the bytes that `target` can take until its file system is both half full and as full as
/// that of `source`. This matters if it also holds other data, such as the node's metadata.
fn acceptable_bytes(source: &DiskLoad, target: &DiskLoad) -> u64 {
    let Space { total, available } = target.space;
    if source.file_system == target.file_system {
        // A move needs space only until the old copy is freed.
        return available / 2;
    }
    let both_available = u128::from(available.saturating_add(source.space.available));
    let both_total = u128::from(total) + u128::from(source.space.total);
    let if_equally_full = (both_available * u128::from(total) / both_total.max(1)) as u64;
    available.saturating_sub(if_equally_full.min(total / 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn disk(file_system: u64, total: u64, available: u64, chunk_bytes: u64) -> DiskLoad {
        let space = Space { total, available };
        DiskLoad {
            file_system,
            space,
            chunk_bytes,
        }
    }

    #[test]
    fn a_share_follows_the_size_and_other_data_limits_it() {
        let bytes = |new| next_transfer(&[disk(0, 1_000, 200, 800), new]).map(|it| it.bytes);
        assert_eq!(bytes(disk(1, 3_000, 3_000, 0)), Some(600));
        assert_eq!(bytes(disk(1, 1_000, 400, 0)), Some(100));
        assert_eq!(bytes(disk(1, 1_000, 100, 0)), None);
        assert_eq!(bytes(disk(1, 1_000, 240, 760)), None);
        let shared = [
            disk(0, 1_000, 200, 800),
            disk(1, 1_000, 1_000, 0),
            disk(1, 1_000, 1_000, 0),
        ];
        assert_eq!(shares(&shared), [400, 200, 200]);
    }

    proptest! {
        #[test]
        fn transfers_end_in_balance_and_no_disk_both_gives_and_takes(
            sizes in prop::collection::vec(1u64 << 40..1 << 44, 4),
            dirs in prop::collection::vec((0..4usize, 1u64 << 20..1 << 34), 1..12),
        ) {
            let load = |&(at, bytes): &(usize, u64)| disk(at as u64, sizes[at], sizes[at], bytes);
            let mut disks = Vec::from_iter(dirs.iter().map(load));
            let mut done: Vec<DiskTransfer> = Vec::new();
            while let Some(next) = next_transfer(&disks) {
                disks[next.from].chunk_bytes -= next.bytes;
                disks[next.to].chunk_bytes += next.bytes;
                done.push(next);
                prop_assert!(done.len() < disks.len());
                prop_assert!(done.iter().all(|it| it.to != next.from && it.from != next.to));
            }
            for (disk, share) in disks.iter().zip(shares(&disks)) {
                prop_assert!(disk.chunk_bytes.abs_diff(share) <= share / TOLERANCE_DIVISOR);
            }
        }
    }
}
