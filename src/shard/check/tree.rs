//! Pure: walks the tree from the root and checks directories, entries, deletions and uploads, as
//! well as recursive stats, subtree checksums and the bounds of `Newest` and `Reach`.
//!
//! Each directory is compared with its own records plus the values stored in its subdirectories'
//! records, which are checked in the same way. So no directory has to wait for the walk below it.

use crate::check::Check;
use crate::schema::keys;
use crate::schema::records::{Deleted, DirRecord, Entry, Reach, decode, encode};
use crate::schema::versioning::{is_deletion_key, is_marker_key, marker_sequence};
use crate::state::dir_delta::{DirDelta, attrs_hash, newest_of};
use crate::state::subtree::{DIR_ROWS, DirRow};
use bytes::Bytes;
use dfs_access::DirSettings;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, Inode, Kind, Name};
use dfs_store::record::record_hash;

/// Number of subdirectories of one directory that are read ahead before the walk descends. Each
/// takes a few hundred bytes, at every tree level.
const SUBDIRS_AHEAD_MAX: usize = 64;

/// Where an entry is, by its own row and those of its ancestors.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Live,
    /// Behind a delete marker, or in a hidden directory.
    History,
    /// In a copy from or for another shard.
    Copy,
    /// A user has removed it or an ancestor.
    Trash,
}

impl Place {
    /// Returns the place of a row's entry, given that of its directory.
    fn of_row(self, row: &Deleted) -> Place {
        match self {
            Place::Live | Place::History if row.is_marker() => Place::History,
            Place::Copy if row.is_marker() => Place::Copy,
            Place::Live | Place::History | Place::Copy if row.is_hidden() => Place::Copy,
            _ => Place::Trash,
        }
    }
}

/// A directory whose records are being read.
struct Dir {
    inode: Inode,
    place: Place,
    /// The fields of its record that describe its subtree.
    stored: DirDelta,
    /// The bounds that its record has for the paths below it.
    reach: Reach,
    /// The values computed from the records read so far.
    computed: DirDelta,
    /// Key ranges still to be read; the next one is last.
    ranges: Vec<(Bytes, Option<Bytes>)>,
    /// Subdirectories to visit before more records are read.
    subdirs: Vec<Dir>,
}

impl Dir {
    fn new(inode: Inode, place: Place, record: &mut DirRecord) -> Dir {
        let ranges = DirDelta::of_ranges(record.division().ranges);
        let mut computed = ranges.plus(DirDelta::checksum(attrs_hash(inode, record)));
        computed.newest.mtime = record.attrs.mtime;
        let prefixes = DIR_ROWS
            .iter()
            .rev()
            .map(|table| keys::rows_of(*table, inode));
        Dir {
            inode,
            place,
            stored: DirDelta {
                stats: record.stats,
                bytes_high: record.subtree_fields().bytes_high,
                versions: record.version_stats(),
                checksum: record.checksum,
                newest: record.newest,
            },
            reach: record.reach,
            computed,
            ranges: prefixes
                .map(|prefix| (prefix.clone(), keys::after(&prefix)))
                .collect(),
            subdirs: Vec::new(),
        }
    }
}

impl Check<'_> {
    pub(super) fn walk(&mut self) -> Result<()> {
        let Some(mut root) = self.dir_record(self.root)? else {
            return Ok(());
        };
        let mut open = vec![self.enter_dir(self.root, Place::Live, &mut root)?];
        while let Some(dir) = open.last_mut() {
            if self.dirs_reached > self.dirs_stored {
                self.problem("directories form a cycle or are linked in two places".to_owned());
                return Ok(());
            }
            if let Some(subdir) = dir.subdirs.pop() {
                open.push(subdir);
            } else if let Some((from, to)) = dir.ranges.pop() {
                self.read_range(dir, &from, to)?;
            } else {
                self.verify_dir(dir);
                open.pop();
            }
        }
        Ok(())
    }

    /// Counts a directory that the walk has reached.
    fn enter_dir(&mut self, inode: Inode, place: Place, record: &mut DirRecord) -> Result<Dir> {
        self.tally.reached(&keys::dir(inode));
        self.dirs_reached += 1;
        self.id_in_use(inode.0);
        self.report.dirs += u64::from(place == Place::Live);
        self.xattrs(record.attrs.xattrs)?;
        self.history(inode)?;
        let mut dir = Dir::new(inode, place, record);
        dir.computed.stats.leases = self.locks_by_dir.remove(&inode).unwrap_or(0);
        Ok(dir)
    }

    fn dir_record(&mut self, inode: Inode) -> Result<Option<DirRecord>> {
        let Some(bytes) = self.view.get(&keys::dir(inode))? else {
            self.problem(format!("the record of directory {inode} is missing"));
            return Ok(None);
        };
        Ok(self.decoded(format_args!("directory {inode}"), &bytes))
    }

    /// Reads a directory's records until `SUBDIRS_AHEAD_MAX` subdirectories are queued.
    fn read_range(&mut self, dir: &mut Dir, from: &[u8], to: Option<Bytes>) -> Result<()> {
        let view = self.view;
        let mut stopped_at = None;
        view.scan(from, to.as_deref(), &mut |key, value| {
            self.tally.reached(key);
            dir.computed.checksum = dir.computed.checksum.wrapping_add(record_hash(key, value));
            self.row(dir, key, value)?;
            let proceed = dir.subdirs.len() < SUBDIRS_AHEAD_MAX;
            if !proceed {
                stopped_at = Some(Bytes::copy_from_slice(key));
            }
            Ok(proceed)
        })?;
        if let Some(key) = stopped_at {
            // Resume at the next key.
            dir.ranges.push((keys::successor(&key), to));
        }
        Ok(())
    }

    fn row(&mut self, dir: &mut Dir, key: &[u8], value: &[u8]) -> Result<()> {
        self.deletions += u64::from(is_deletion_key(key));
        let decoded = keys::name_of(key).and_then(|name| Ok((name, DirRow::decode(key, value)?)));
        let added = match decoded {
            Ok((name, DirRow::Entry(entry))) => self.entry(dir, &name, &entry, dir.place)?,
            Ok((name, DirRow::Deleted(row))) => {
                if row.is_marker() || is_marker_key(key) {
                    self.marker(dir.inode, &name, key, &row)?;
                }
                let place = dir.place.of_row(&row);
                DirDelta::of_deletion(&row, self.entry(dir, &name, &row.entry, place)?)
            }
            Ok((name, DirRow::Upload(upload))) => {
                self.upload(dir.inode, &name, key, &upload)?;
                DirDelta::of_upload(&upload)
            }
            Err(error) => {
                let at = dir.inode;
                let why = error.message;
                self.problem(format!(
                    "a row of directory {at} in table {}: {why}",
                    key[0]
                ));
                DirDelta::default()
            }
        };
        dir.computed = dir.computed.plus(added);
        Ok(())
    }

    /// Checks that a marker row has its key, and that no entry of its kind has its name. A hidden
    /// directory must have neither entries nor settings.
    fn marker(&mut self, dir: Inode, name: &Name, key: &[u8], row: &Deleted) -> Result<()> {
        let entry = self.view.get(&keys::entry(dir, name))?;
        let is_dir = row.entry.kind() == Kind::Dir;
        let entry = entry.and_then(|raw| decode::<Entry>(&raw).ok());
        let is_taken = entry.is_some_and(|entry| (entry.kind() == Kind::Dir) == is_dir);
        let own_key = marker_sequence(&row.entry).map(|it| keys::deleted(dir, name, it));
        if is_taken || !row.is_marker() || own_key.as_deref() != Some(key) {
            self.problem(format!(
                "the delete marker of {name} in directory {dir} is misplaced"
            ));
        }
        if let Entry::Dir { inode, .. } = row.entry
            && let Some(record) = self.dir_record(inode)?
            && (record.stats.entries > 0 || record.settings != DirSettings::default())
        {
            self.problem(format!(
                "the hidden directory {inode} has entries or settings"
            ));
        }
        Ok(())
    }

    /// Checks an entry that is linked in `dir` as `name`, or was before its deletion. Returns what
    /// it and its subtree add to the directory.
    fn entry(
        &mut self,
        dir: &mut Dir,
        name: &Name,
        entry: &Entry,
        place: Place,
    ) -> Result<DirDelta> {
        match entry {
            Entry::Dir { .. } => return self.subdirectory(dir, name, entry, place),
            Entry::File {
                inode,
                old_versions,
                file,
            } => {
                let live = place == Place::Live;
                self.report.files += u64::from(live);
                // A purge drops the names in a removed directory one by one.
                if live && (entry.is_linked() || entry.next_link().is_some()) {
                    self.links(dir.inode, name, entry)?;
                }
                if entry.owns_records() {
                    self.report.versions += if live { u64::from(*old_versions) } else { 0 };
                    let sums = self.file(*inode, *old_versions, file, place == Place::Trash)?;
                    // An import or a purge may have only some of the versions.
                    if live || place == Place::History {
                        self.version_bytes(*inode, file, &sums);
                    }
                }
            }
            Entry::Junction { shard, .. } => self.junction(dir.inode, *shard)?,
        }
        self.reach(dir, name, Reach::default());
        Ok(DirDelta::of_leaf(entry))
    }

    /// Checks that the names of a file form a ring of equal entries.
    fn links(&mut self, dir: Inode, name: &Name, entry: &Entry) -> Result<()> {
        // Only the last name walks the ring, so that the check takes linear time.
        if let Some(next) = entry
            .next_link()
            .filter(|it| !it.is_last && it.name > *name)
            && let Some(raw) = self.view.get(&keys::entry(dir, &next.name))?
            && decode::<Entry>(&raw).is_ok_and(|it| it.without_links() == entry.without_links())
        {
            return Ok(());
        }
        // With a broken ring, the entry itself differs from what is expected.
        let mut names = entry.other_names(self.view, dir).unwrap_or_default();
        names.push(name.clone());
        for (other, expected) in entry.for_names(names) {
            if self.view.get(&keys::entry(dir, &other))? != Some(encode(&expected)) {
                self.problem(format!(
                    "the hard links of {name} in directory {dir} do not match"
                ));
                break;
            }
        }
        Ok(())
    }

    /// Checks that a directory's bounds cover an entry that has these bounds itself.
    fn reach(&mut self, dir: &Dir, name: &Name, below: Reach) {
        if !dir.reach.covers(below.behind(name)) {
            let inode = dir.inode;
            self.problem(format!(
                "directory {inode} has a longer path through {name} than it records"
            ));
        }
    }

    /// Checks that a junction has a child shard row. Path changes find child shards by that row,
    /// not by the junction.
    fn junction(&mut self, dir: Inode, shard: GroupId) -> Result<()> {
        if self.view.get(&keys::child_shard(shard))?.is_none() {
            self.problem(format!("shard {shard} in directory {dir} has no row"));
        }
        Ok(())
    }

    /// Checks that a subdirectory's record names the parent, name and id that its entry has, and
    /// queues it.
    fn subdirectory(
        &mut self,
        dir: &mut Dir,
        name: &Name,
        entry: &Entry,
        place: Place,
    ) -> Result<DirDelta> {
        let inode = entry.inode();
        let Some(mut record) = self.dir_record(inode)? else {
            return Ok(DirDelta::default());
        };
        self.reach(dir, name, record.reach);
        if record.attrs.id != entry.id() {
            self.problem(format!("directory {inode} has another id than its entry"));
        }
        if record.parent == dir.inode && record.name.as_ref() == Some(name) {
            dir.subdirs.push(self.enter_dir(inode, place, &mut record)?);
        } else {
            // The walk enters it from the parent that its record names, if it is linked there.
            self.problem(format!(
                "directory {inode} records parent {} and name {}, but is linked in {} as {name}",
                record.parent,
                record.name.as_ref().map_or("(none)", Name::as_str),
                dir.inode,
            ));
        }
        Ok(DirDelta::of_dir(&record))
    }

    /// Compares the stored and the computed values of a directory whose records have all been read.
    fn verify_dir(&mut self, dir: &Dir) {
        let inode = dir.inode;
        let stored = dir.stored;
        let computed = dir.computed;
        if computed.stats != stored.stats || computed.bytes_high != stored.bytes_high {
            self.problem(format!(
                "directory {inode} stores {:?}, but its entries add up to {:?}",
                stored.stats, computed.stats
            ));
        }
        if computed.versions != stored.versions {
            self.problem(format!(
                "directory {inode} stores {:?}, but its rows add up to {:?}",
                stored.versions, computed.versions
            ));
        }
        if computed.checksum != stored.checksum {
            self.problem(format!(
                "directory {inode}: the subtree checksum does not match its records (one is \
                 lost or corrupt)"
            ));
        }
        if newest_of(stored.newest, computed.newest) != stored.newest {
            self.problem(format!(
                "directory {inode} has a newer change or modification time in it than it records"
            ));
        }
        if stored.newest.revision > self.revision {
            let revision = stored.newest.revision;
            self.problem(format!(
                "directory {inode} records the future revision {revision}"
            ));
        }
    }
}
