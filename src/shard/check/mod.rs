//! Pure: read-only consistency check of all records of a shard. Called for `dfs fsck`, and by tests
//! after each step.
//!
//! The check scans all tables and also walks the tree from the root. Both traversals must find the
//! same records (see `Tally`).
//!
//! Memory is bounded regardless of the number of records: fixed-size counters, one bit per id ever
//! allocated (up to 32 MiB), the page indexes of two versions, a few directories per tree level, and
//! the session slots and locks, whose number is bounded.
//!
//! The read view stays open for the entire check, a few microseconds per record at most, and the KV
//! engine cannot reuse pages meanwhile. The view cannot be reopened in between: a file's records do
//! not say where the file is, so only checksums over one state of the entire shard reveal lost or
//! orphaned records.
//!
//! The check verifies that:
//! 1. every directory record, entry, upload and deletion is reachable from the root, and no file or
//!    directory is linked twice;
//! 2. recursive stats, subtree checksums and the bounds of `Newest` and `Reach` match the records;
//! 3. every blob, old version and page has exactly one owner, and every content is complete and has
//!    the totals that its owner stores;
//! 4. references and pages agree in both directions;
//! 5. the header's counts, checksums and unused ids are correct;
//! 6. every lock is in a reachable directory, and the leases match their counts and checksum;
//! 7. all history belongs to a reachable or retained directory, and the snapshot rows match their
//!    index and the header (`snapshots`);
//! 8. the index of quotas and the counters of owners match the tree (`quotas`);
//! 9. no locked version is in the trash.
//!
//! This file scans the tree tables and checks the header. `tree` walks the directories, `contents`
//! checks the records of files, and `tally` compares the two traversals. `unique_ids`,
//! `transactions`, `leases` and `own_tables` check inodes, intents, locks and the remaining tables.

mod contents;
mod delegations;
mod leases;
mod own_tables;
mod quotas;
mod snapshots;
mod tally;
mod transactions;
mod tree;
mod unique_ids;

use crate::read;
use crate::schema::keys;
use crate::schema::records::{Header, IdRange, Reference, decode};
use crate::state::junctions::is_reconciled;
use crate::state::subtree::{SubtreeIter, TABLES, is_content};
use dfs_core::error::Result;
use dfs_core::types::{Inode, Revision, ShardTime};
use dfs_proto::FsckReport;
use dfs_store::KeyspaceRead;
use dfs_store::record::record_hash;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::fmt::Display;
use tally::Tally;

/// Maximum number of problems listed. Further problems are only counted.
const PROBLEMS_MAX: usize = 1_000;

/// Checks a shard's records. Corruption that the check can skip is listed in the report instead of
/// being returned as an error.
///
/// # Errors
/// Only if the header cannot be read or the read view fails.
pub fn check(view: &dyn KeyspaceRead) -> Result<FsckReport> {
    let header = read::header(view)?;
    let mut check = Check {
        view,
        root: header.root,
        revision: header.revision,
        time: header.time,
        unused_ids: header.next_ids.into_iter().chain([header.ids]).collect(),
        report: FsckReport::default(),
        problems_omitted: 0,
        tally: Tally::new(),
        dirs_stored: 0,
        dirs_reached: 0,
        deletions: 0,
        content_checksum: 0,
        locks_by_dir: BTreeMap::new(),
        quota_dirs: Vec::new(),
        monitored_dirs: Vec::new(),
    };
    check.tables()?;
    check.leases()?;
    check.walk()?;
    check.orphaned_locks();
    check.released()?;
    check.retained()?;
    check.snapshot_rows(&header)?;
    check.unique_ids()?;
    check.report_mismatches();
    check.session_slots(&header)?;
    check.changes(&header)?;
    check.junction_log(&header)?;
    check.pins(&header)?;
    check.splits(&header)?;
    check.former_children()?;
    check.name_ranges(&header)?;
    check.snapshot_home(&header);
    check.transactions()?;
    check.delegations(&header)?;
    check.quotas();
    check.header(&header, is_reconciled(view)?);
    if check.problems_omitted > 0 {
        let more = format!("and {} more problems", check.problems_omitted);
        check.report.problems.push(more);
    }
    Ok(check.report)
}

struct Check<'v> {
    view: &'v dyn KeyspaceRead,
    root: Inode,
    revision: Revision,
    time: ShardTime,
    unused_ids: Vec<IdRange>,
    report: FsckReport,
    problems_omitted: u64,
    tally: Tally,
    /// Number of directory records in their table, and number reached from the root.
    dirs_stored: u64,
    dirs_reached: u64,
    deletions: u64,
    /// Wrapping sum of the hashes of all records that belong to files.
    content_checksum: u64,
    /// Number of locks in each directory that the walk has not reached yet.
    locks_by_dir: BTreeMap<Inode, u64>,
    /// The directories that belong in the index of quotas.
    quota_dirs: Vec<Inode>,
    /// The same for the index of monitored directories.
    monitored_dirs: Vec<Inode>,
}

impl Check<'_> {
    fn problem(&mut self, what: String) {
        if self.report.problems.len() < PROBLEMS_MAX {
            self.report.problems.push(what);
        } else {
            self.problems_omitted += 1;
        }
    }

    /// Decodes a record, or reports a problem and returns `None`.
    fn decoded<T: DeserializeOwned>(&mut self, what: impl Display, value: &[u8]) -> Option<T> {
        match decode(value) {
            Ok(record) => Some(record),
            Err(error) => {
                self.problem(format!("{what}: {}", error.message));
                None
            }
        }
    }

    /// Visits all records with this key prefix.
    fn scan_prefix(
        &mut self,
        prefix: &[u8],
        mut visit: impl FnMut(&mut Self, &[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        let view = self.view;
        view.scan(prefix, keys::after(prefix).as_deref(), &mut |key, value| {
            visit(self, key, value)?;
            Ok(true)
        })
    }

    /// Visits all records of these tree tables. If the keyspace is shared with other shards, visits
    /// only the records reachable from the root, so orphans are not found.
    fn scan_tree_tables(
        &mut self,
        tables: &[u8],
        mut visit: impl FnMut(&mut Self, &[u8], &[u8]) -> Result<()>,
    ) -> Result<()> {
        if self.view.is_exclusive() {
            let mut tables = tables.iter();
            return tables.try_for_each(|table| self.scan_prefix(&keys::table(*table), &mut visit));
        }
        let view = self.view;
        let mut subtree = SubtreeIter::new(self.root);
        while let Some((key, value)) = subtree.next(view)? {
            if tables.contains(&key[0]) {
                visit(self, &key, &value)?;
            }
        }
        Ok(())
    }

    /// Scans the tables whose records must all be reachable from the root.
    fn tables(&mut self) -> Result<()> {
        let mut chunk = None;
        self.scan_tree_tables(&TABLES, |this, key, value| {
            if !this.tally.stored(key, value) {
                this.problem(format!("a key of table {} is too short", key[0]));
            }
            this.dirs_stored += u64::from(key[0] == keys::DIRS);
            if key[0] == keys::DIRS {
                this.note_quota(key, value);
            }
            if is_content(key) {
                let hash = record_hash(key, value);
                this.content_checksum = this.content_checksum.wrapping_add(hash);
            }
            if key[0] == keys::REFERENCES {
                this.report.references += 1;
                let len = this.decoded::<Reference>("reference", value);
                // References to the same chunk are adjacent in their table.
                let next = keys::chunk_of_reference(key);
                if next != chunk {
                    chunk = next;
                    this.report.chunks += 1;
                    this.report.chunk_bytes += len.map_or(0, |found| u64::from(found.len));
                }
            }
            Ok(())
        })
    }

    fn report_mismatches(&mut self) {
        let mismatches: Vec<String> = self.tally.mismatches().collect();
        mismatches.into_iter().for_each(|what| self.problem(what));
    }

    fn header(&mut self, header: &Header, reconciled: bool) {
        if reconciled && header.deletions != self.deletions {
            self.problem(format!(
                "the header counts {} deletions, there are {}",
                header.deletions, self.deletions
            ));
        }
        if reconciled && header.content_checksum != self.content_checksum {
            self.problem(
                "the checksum of the file content records is wrong (a record is lost or corrupt)"
                    .to_owned(),
            );
        }
    }

    /// Checks that an id which is in use will not be allocated again.
    fn id_in_use(&mut self, id: u64) {
        if self
            .unused_ids
            .iter()
            .any(|ids| (ids.next..ids.end).contains(&id))
        {
            self.problem(format!(
                "id {id} is in use, but the header has it as unused"
            ));
        }
    }
}
