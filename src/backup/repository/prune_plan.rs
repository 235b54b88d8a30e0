//! Pure: decides which backups a prune removes, and which packs it deletes or rewrites.

use crate::format::ObjectId;
use crate::repository::backups::Backup;
use crate::repository::files::StoredFile;
use crate::repository::index::{BlobIndex, IndexedPack};
use crate::repository::references::References;
use crate::repository::writer::BlobKind;
use dfs_core::types::WallTime;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// A pack with less unused data stays, because rewriting it would move much to free little.
const UNUSED_PERCENT_MIN: u64 = 5;
/// Packs below this size are merged once there are more than so many. Each backup adds up to two.
const SMALL_PACK_BYTES: u64 = 1 << 20;
const SMALL_PACKS_MAX: usize = 32;

/// Which backups of each series to keep: those that either field keeps, the newest, and the newest
/// without unreadable entries. Without any field, all are kept.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retention {
    pub keep_last: Option<u64>,
    pub keep_for: Option<Duration>,
}

impl Retention {
    /// Returns the backups to remove. Both lists have the oldest first.
    pub(super) fn expired(&self, backups: &[Backup], now: WallTime) -> Vec<ObjectId> {
        let mut expired = Vec::new();
        if self.keep_last.is_none() && self.keep_for.is_none() {
            return expired;
        }
        let mut counts = HashMap::new();
        let mut complete_series = HashSet::new();
        for backup in backups.iter().rev() {
            let rank = counts.entry(backup.manifest.series()).or_insert(0u64);
            *rank += 1;
            let age_ms = now.0.saturating_sub(backup.manifest.created.0).max(0);
            let is_recent = self
                .keep_for
                .is_some_and(|it| Duration::from_millis(age_ms as u64) < it);
            let is_newest_complete =
                backup.manifest.failed == 0 && complete_series.insert(backup.manifest.series());
            if !is_recent && !is_newest_complete && *rank > self.keep_last.unwrap_or(0).max(1) {
                expired.push(backup.id);
            }
        }
        expired.reverse();
        expired
    }
}

/// A pack to replace, and the rows to copy from it.
pub(super) struct PackRewrite {
    pub pack: IndexedPack,
    pub rows: Vec<(usize, BlobKind)>,
}

impl PackRewrite {
    /// Returns the bytes of the frames that are not copied.
    pub fn unused_bytes(&self) -> u64 {
        let table = &self.pack.table;
        let ranges = self.rows.iter().map(|(row, _)| table.range(*row));
        table.range(table.blobs() - 1).end - ranges.map(|it| it.end - it.start).sum::<u64>()
    }
}

/// What a prune does with the packs. Those that it does not name stay.
#[derive(Default)]
pub(super) struct PrunePlan {
    pub unused: Vec<StoredFile>,
    pub rewrites: Vec<PackRewrite>,
}

impl PrunePlan {
    /// Keeps one intact copy of each used blob. A pack with the remains of a lost blob stays as it is.
    pub fn new(index: &BlobIndex, references: &References) -> PrunePlan {
        let used_rows = |pack: &IndexedPack| {
            let rows = pack.table.hashes().enumerate();
            let rows = rows.filter_map(|(row, hash)| Some((row, references.kind(index, &hash)?)));
            PackRewrite {
                pack: pack.clone(),
                rows: rows.collect(),
            }
        };
        let mut packs: Vec<_> = index.packs().iter().map(used_rows).collect();
        // The best packs claim their blobs first, such as those that an interrupted prune wrote.
        packs.sort_by_cached_key(|it| (it.pack.corrupt_rows.is_some(), it.unused_bytes()));
        let mut is_claimed = vec![false; index.rows()];
        let mut plan = PrunePlan::default();
        let mut small = Vec::new();
        for mut rewrite in packs {
            let PackRewrite { pack, rows } = &mut rewrite;
            let has_lost_blob = rows
                .iter()
                .any(|(row, _)| !index.contains(&pack.table.hash(*row)));
            let used = rows.len();
            rows.retain(|&(row, _)| {
                let number = index
                    .number(&pack.table.hash(row))
                    .expect("the pack is in the index");
                pack.is_intact(row) && !std::mem::replace(&mut is_claimed[number as usize], true)
            });
            if has_lost_blob {
                continue;
            }
            let file = pack.file;
            // Every later prune would verify a pack with duplicates or corruption again.
            let is_suspect = rows.len() < used || pack.corrupt_rows.is_some();
            if rows.is_empty() {
                plan.unused.push(file);
            } else if is_suspect || rewrite.unused_bytes() * 100 >= file.bytes * UNUSED_PERCENT_MIN
            {
                plan.rewrites.push(rewrite);
            } else if file.bytes < SMALL_PACK_BYTES {
                small.push(rewrite);
            }
        }
        if small.len() > SMALL_PACKS_MAX {
            plan.rewrites.extend(small);
        }
        // The most unused data comes first, which helps a nearly full storage.
        plan.rewrites
            .sort_by_cached_key(|it| std::cmp::Reverse(it.unused_bytes()));
        plan
    }
}

/// Returns the packs to verify before planning: those with a copy of a used blob that has several,
/// and corrupt ones that are in use. Otherwise a prune could keep the only corrupt copy.
pub(super) fn packs_to_verify(index: &BlobIndex, references: &References) -> Vec<IndexedPack> {
    let mut packs = index.packs().to_vec();
    packs.retain(|pack| {
        let mut used = pack
            .table
            .hashes()
            .filter(|hash| references.kind(index, hash).is_some());
        used.any(|hash| pack.corrupt_rows.is_some() || index.copies(&hash).nth(1).is_some())
    });
    packs
}
