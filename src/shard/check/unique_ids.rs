//! Pure: checks that no file or directory is owned by two entries.
//!
//! A file has no record of its own that names its directory, so the check searches all entries for
//! its inode. It uses one bit per id, because a shard allocates ids consecutively.

use crate::check::Check;
use crate::schema::keys;
use crate::schema::records::{Deleted, Entry};
use crate::state::subtree::DirRow;
use dfs_core::error::Result;

/// Number of ids checked in one round: a bitmap of 32 MiB. The entries are read again for each
/// further window that holds an inode.
const WINDOW: u64 = 1 << 28;

/// A bitmap of the ids seen in one window.
#[derive(Default)]
struct SeenIds {
    start: u64,
    bits: Vec<u64>,
    /// The lowest id seen beyond the window.
    beyond: Option<u64>,
}

impl SeenIds {
    /// Marks an id as seen. Returns false if it is in the window and was seen before.
    fn insert(&mut self, number: u64) -> bool {
        let Some(at) = number.checked_sub(self.start) else {
            return true;
        };
        if at >= WINDOW {
            self.beyond = Some(self.beyond.map_or(number, |least| least.min(number)));
            return true;
        }
        let word = (at / 64) as usize;
        let bit = 1 << (at % 64);
        if word >= self.bits.len() {
            self.bits.resize(word + 1, 0);
        }
        let new = self.bits[word] & bit == 0;
        self.bits[word] |= bit;
        new
    }

    /// Advances to the next window. Returns false if no id lies beyond this one.
    fn advance(&mut self) -> bool {
        self.bits.clear();
        let next = self.beyond.take();
        self.start = next.unwrap_or(u64::MAX);
        next.is_some()
    }
}

impl Check<'_> {
    pub(super) fn unique_ids(&mut self) -> Result<()> {
        let mut inodes = SeenIds::default();
        loop {
            self.scan_tree_tables(&[keys::ENTRIES, keys::DELETED], |this, key, value| {
                // The tree walk has already reported records that cannot be decoded. A junction's
                // inode belongs to another shard.
                if let Ok(DirRow::Entry(entry) | DirRow::Deleted(Deleted { entry, .. })) =
                    DirRow::decode(key, value)
                    && !matches!(entry, Entry::Junction { .. })
                    && entry.owns_records()
                    && !inodes.insert(entry.inode().0)
                {
                    this.problem(format!("inode {} is linked in two places", entry.inode()));
                }
                Ok(())
            })?;
            if !inodes.advance() {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_id_is_found_only_in_its_own_window() {
        let far = 5 * WINDOW + 3;
        let numbers = [7, far, 8, far + 1, 7, far, u64::MAX, u64::MAX];
        let mut seen = SeenIds::default();
        let mut twice = Vec::new();
        let mut rounds = 0;
        loop {
            let again = numbers.iter().filter(|number| !seen.insert(**number));
            twice.extend(again.copied());
            rounds += 1;
            if !seen.advance() {
                break;
            }
        }
        assert_eq!((twice, rounds), (vec![7, far, u64::MAX], 3));
    }
}
