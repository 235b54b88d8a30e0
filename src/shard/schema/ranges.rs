//! Pure: the records of a directory that is divided by name range.
//! `docs/design/metadata/name-ranges.md` explains how they work together.

use crate::schema::keys;
use crate::schema::records::{
    ChildShard, DirRecord, Header, Inherited, ParentLink, PathStep, SubtreeFields, decode,
};
use crate::schema::reject::corrupt_record;
use crate::schema::snapshots::RecordedCopies;
use crate::schema::versioning::VersionStats;
use bytes::Bytes;
use dfs_access::{Acls, Permissions};
use dfs_core::error::Result;
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::{
    Attrs, Extension, GroupId, Inode, Name, NameRange, RecursiveStats, ShardTime, Timestamp,
};
use dfs_proto::{ConversionRecord, LifecycleRecord};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// The extension field of the header of a shard that has a [`Layout`]: the inode in its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Anchor(pub Inode);

impl Extension for Anchor {
    const TAG: u16 = 120;
}

impl Header {
    /// Returns the inode under which the shard's root record is stored. It identifies the shard's
    /// part of a shared keyspace.
    pub fn anchor(&self) -> Inode {
        self.extensions.get().map_or(self.root, |Anchor(it)| it)
    }

    /// Returns whether the shard is a name range of this directory, and so has only a copy of its
    /// attributes.
    pub(crate) fn is_range_of(&self, dir: Inode) -> bool {
        dir == self.root && self.names.is_some()
    }

    /// Returns the shard's prefix, given the path of its root.
    pub fn prefix_at(&self, dir: &str) -> String {
        (self.names.as_ref()).map_or_else(|| dir.to_owned(), |names| names.prefix_in(dir))
    }
}

impl ChildShard {
    /// Returns the row of a range of the directory `dir`.
    pub(crate) fn of_range(dir: Inode, names: NameRange, reconciled: bool) -> ChildShard {
        ChildShard {
            dir,
            name: reserved_name(),
            root: dir,
            names: Some(names),
            reconciled,
        }
    }

    /// Like [`Header::prefix_at`].
    pub(crate) fn prefix_at(&self, dir: &str) -> String {
        (self.names.as_ref()).map_or_else(|| dir.to_owned(), |names| names.prefix_in(dir))
    }
}

/// Which names of its root directory a shard owns, and where their rows are stored. A shard that has
/// never been part of a divided directory has no such record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Layout {
    /// The directory. It is [`Header::root`] in all its shards.
    pub dir: Inode,
    /// See [`Header::anchor`]. A range has one of its own.
    pub anchor: Inode,
    /// Sorted and disjoint.
    pub segments: Vec<Segment>,
}

/// Names whose rows are stored under one inode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub names: NameRange,
    /// The directory's own inode, unless the names have come back from a merged range.
    pub inode: Inode,
}

impl Layout {
    /// Returns the layout of a directory that is not divided.
    pub(crate) fn entire(dir: Inode) -> Layout {
        let names = NameRange::default();
        Layout {
            dir,
            anchor: dir,
            segments: vec![Segment { names, inode: dir }],
        }
    }

    /// Returns the key of the record.
    pub(crate) fn key(anchor: Inode) -> Bytes {
        keys::rows_of(keys::LAYOUTS, anchor)
    }

    /// Reads a shard's layout, if it has one.
    ///
    /// # Errors
    /// `corrupt` for a missing or corrupt record.
    pub fn read(view: &dyn KeyspaceRead, header: &Header) -> Result<Option<Layout>> {
        let Some(Anchor(anchor)) = header.extensions.get() else {
            return Ok(None);
        };
        let row = view.get(&Layout::key(anchor))?;
        decode(&row.ok_or_else(|| corrupt_record("the shard's layout is missing"))?).map(Some)
    }

    /// Like [`Self::read`], with all names for a shard that has no layout.
    pub(crate) fn read_or_entire(view: &dyn KeyspaceRead, header: &Header) -> Result<Layout> {
        Ok(Layout::read(view, header)?.unwrap_or_else(|| Layout::entire(header.root)))
    }

    /// Returns the inode under which the rows of a name are stored; `None`: another shard owns the
    /// name. Each shard has its own rows without a name, and with the [`reserved_name`].
    pub(crate) fn stored_under(&self, name: &[u8]) -> Option<Inode> {
        if name.is_empty() || name == SNAPSHOTS_NAME.as_bytes() {
            return Some(self.anchor);
        }
        let segment = self.segments.iter().find(|it| it.names.contains(name));
        segment.map(|it| it.inode)
    }

    /// Returns whether the shard owns a name in one of its directories.
    pub(crate) fn owns(&self, dir: Inode, name: &Name) -> bool {
        dir != self.dir || self.stored_under(name.as_bytes()).is_some()
    }

    /// Returns the intervals of names that the shard owns, in order. No two of them touch.
    pub(crate) fn intervals(&self) -> Vec<NameRange> {
        let mut intervals: Vec<NameRange> = Vec::new();
        for Segment { names, .. } in &self.segments {
            match intervals.last_mut().filter(|last| last.end == names.start) {
                Some(last) => last.end.clone_from(&names.end),
                None => intervals.push(names.clone()),
            }
        }
        intervals
    }

    /// Returns the interval that contains a position; `None`: another shard owns it.
    pub(crate) fn interval_at(&self, name: &[u8]) -> Option<NameRange> {
        self.intervals().into_iter().find(|it| it.contains(name))
    }

    /// Takes a range out, and returns its segments.
    pub(crate) fn cut(&mut self, names: &NameRange) -> Vec<Segment> {
        let within = |bounds: &NameRange| {
            Vec::from_iter(self.segments.iter().filter_map(|it| {
                let names = it.names.intersection(bounds)?;
                Some(Segment { names, ..*it })
            }))
        };
        let taken = within(names);
        self.segments = outside(names).iter().flat_map(within).collect();
        taken
    }

    /// Adds names that the shard does not own yet.
    pub(crate) fn add(&mut self, names: NameRange, inode: Inode) {
        let at = (self.segments).partition_point(|it| it.names.start < names.start);
        self.segments.insert(at, Segment { names, inode });
    }
}

/// Returns the names before a range and those after it.
pub(crate) fn outside(names: &NameRange) -> Vec<NameRange> {
    let NameRange { start, end } = names.clone();
    let before = start.map(|it| NameRange {
        start: None,
        end: Some(it),
    });
    let after = end.map(|it| NameRange {
        start: Some(it),
        end: None,
    });
    before.into_iter().chain(after).collect()
}

/// Returns the first key of a directory's rows with these names, and the first key after them.
pub(crate) fn key_bounds(table: u8, dir: Inode, names: &NameRange) -> (Bytes, Option<Bytes>) {
    let rows = keys::rows_of(table, dir);
    let key = |name: &Name| Bytes::from([&rows, name.as_bytes()].concat());
    let end = names.end.as_ref().map(key).or_else(|| keys::after(&rows));
    (names.start.as_ref().map_or(rows.clone(), key), end)
}

/// Returns the name that no entry can have. A shard with a layout keeps its hidden rows under it.
pub(crate) fn reserved_name() -> Name {
    Name::parse(SNAPSHOTS_NAME).expect("the literal is a valid name")
}

/// What the rows of a name range add to their directory. Arithmetic wraps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeTotals {
    pub stats: RecursiveStats,
    /// Extends `stats.bytes` to 128 bits.
    pub bytes_high: i64,
    pub versions: VersionStats,
    pub checksum: u64,
    /// Names whose file has its next name outside the range.
    pub separated_links: u64,
}

/// The extension field of the header while a range is counted for its split.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeCount {
    /// Tells this count from others of the same names.
    pub id: u64,
    pub names: NameRange,
    /// When it expires.
    pub until: ShardTime,
    /// How the totals have changed since it began.
    pub changes: RangeTotals,
}

impl Extension for RangeCount {
    const TAG: u16 = 122;
}

/// The result of a [`RangeCount`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CountedRange {
    pub id: u64,
    pub names: NameRange,
    /// The totals when the count began.
    pub base: RangeTotals,
}

/// The extension field of a shard's root record while ranges are attached to it. Clients never get it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Division {
    /// Number of ranges that are children of this shard. Like a junction, each counts in
    /// `stats.entries` and `stats.junctions`, so the directory never seems empty or complete.
    pub ranges: u64,
    /// When a user last set the modification time, which overrides earlier changes in the ranges.
    pub mtime_set: Timestamp,
}

impl Extension for Division {
    const TAG: u16 = 121;
}

impl DirRecord {
    pub(crate) fn division(&self) -> Division {
        self.attrs.extensions.get().unwrap_or_default()
    }

    /// Changes the division, which is dropped unless there are ranges.
    pub(crate) fn edit_division(&mut self, edit: impl FnOnce(&mut Division)) {
        let mut division = self.attrs.extensions.take().unwrap_or_default();
        edit(&mut division);
        if division.ranges > 0 {
            self.attrs.extensions.set(&division);
        }
    }

    /// Returns the stats that users are shown: their bytes saturate instead of wrapping, and ranges
    /// are not entries.
    pub fn shown_stats(&self) -> RecursiveStats {
        let mut stats = self.stats;
        if self.subtree_fields().bytes_high > 0 {
            stats.bytes = u64::MAX;
        }
        stats.entries = stats.entries.saturating_sub(self.division().ranges);
        stats
    }

    /// Returns the attributes that users are shown.
    pub(crate) fn into_shown_attrs(mut self) -> Attrs {
        self.attrs.extensions.take::<SubtreeFields>();
        self.attrs.extensions.take::<VersionStats>();
        self.attrs.extensions.take::<Division>();
        self.attrs.extensions.take::<LifecycleRecord>();
        self.attrs.extensions.take::<ConversionRecord>();
        self.attrs.extensions.take::<RecordedCopies>();
        self.attrs
    }

    /// Adds the changes that the root record of a range has seen to the version and the times.
    pub(crate) fn add_changes_of(&mut self, range: &DirRecord) {
        self.version.0 = self.version.0.wrapping_add(range.version.0);
        let Attrs { mtime, ctime, .. } = range.attrs;
        let is_future = self.attrs.mtime > self.attrs.ctime;
        if mtime > self.division().mtime_set && (is_future || mtime > self.attrs.mtime) {
            self.attrs.mtime = mtime;
        }
        self.attrs.ctime = self.attrs.ctime.max(ctime);
    }

    /// Returns the last step of the link to a range of this directory; see [`ParentLink::range_step`].
    pub(crate) fn step_to_range(&self, inode: Inode) -> PathStep {
        PathStep {
            within: self.inherited(),
            name: reserved_name(),
            inode,
        }
    }

    pub(crate) fn set_inherited(&mut self, inherited: Inherited) {
        let Permissions {
            uid,
            gid,
            mode,
            acl,
        } = inherited.permissions;
        self.attrs.uid = uid;
        self.attrs.gid = gid;
        self.attrs.mode = mode;
        let acls = Acls {
            access: acl,
            default: inherited.default_acl,
        };
        acls.store_in(&mut self.attrs);
        self.settings = inherited.settings;
    }
}

impl ParentLink {
    /// Returns the path of the shard's root.
    pub fn prefix(&self) -> String {
        let names = self.path_steps().iter().map(|step| step.name.as_str());
        names.flat_map(|name| ["/", name]).collect()
    }

    /// Returns the extra step with which the link to a range ends, between shards. It has the
    /// attributes of the divided directory, so that changing them reattaches the range like any other
    /// child. The range stores them in its root record instead.
    pub fn range_step(&self) -> Option<&PathStep> {
        (self.dirs.last()).filter(|step| step.name.as_str() == SNAPSHOTS_NAME)
    }

    /// Removes that step, and returns its attributes.
    pub(crate) fn take_range_step(&mut self) -> Option<Inherited> {
        self.range_step()?;
        self.dirs.pop().map(|step| step.within)
    }

    fn path_steps(&self) -> &[PathStep] {
        &self.dirs[..self.dirs.len() - usize::from(self.range_step().is_some())]
    }

    /// Returns the link of a child of the shard `parent`, which has this link.
    pub fn to_child(&self, parent: GroupId, steps: &[PathStep]) -> ParentLink {
        let mut steps = steps.to_vec();
        if let (Some(first), Some(range)) = (steps.first_mut(), self.range_step()) {
            first.within = range.within.clone();
        }
        let dirs = [self.path_steps(), &steps].concat();
        ParentLink { parent, dirs }
    }
}
