//! Pure: one state of a shard, read as of snapshots on behalf of one user.

use crate::read::as_of::progress::{MergedDir, PendingRead, ReadProgress};
use crate::read::decisions::{PathAccess, Steps};
use crate::read::metered::Metered;
use crate::read::paths::dir_info;
use crate::read::records::{header, interval_at, parent_link};
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry, Header, Inherited, decode};
use crate::schema::snapshots::SnapshotRow;
use crate::schema::steps::Principal;
use crate::state::{junctions, snapshots};
use dfs_access::policy::PolicyDraft;
use dfs_access::{Ancestors, Bucket, Details, Document, DocumentKind, Documents};
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{PAGE_BYTES_MAX, READ_NAMES_MAX};
use dfs_core::types::{DfsPath, FileId, FileInfo, GroupId, Inode, Name, NameRange};
use dfs_proto::{ChangedSinceSnapshot, DirInfo, EntryInfo, HasPolicyNow, InSnapshot, Origin};
use dfs_store::KeyspaceRead;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// Lookups after which a batch or a page ends: what the largest batch of live paths takes.
const LOOKUPS_MAX: usize = 2 * READ_NAMES_MAX;

/// A directory of a snapshot.
#[derive(Clone)]
pub(super) struct SnapshotDir {
    pub record: DirRecord,
    /// What it permits now, or did in the end; `None`: the same as then.
    pub present: Option<Inherited>,
    /// The documents that were taken from `record`, because they decide nothing.
    pub ignored: Option<Arc<Documents>>,
    /// It still exists, and its subtree may have changed since.
    pub has_changed: bool,
}

impl SnapshotDir {
    /// Notes what it permits now.
    pub fn set_present(&mut self, now: Inherited) {
        self.present = (now != self.record.inherited()).then_some(now);
        if let Some(now) = &mut self.present {
            // The owner could change the mode, and needs the snapshot to undo a wrong one.
            now.permissions.mode |= 0o700;
        }
    }

    /// Continues a walk into it.
    pub fn enter(&self, ancestors: &mut Ancestors) {
        let depth = ancestors.count;
        let then = self.record.inherited();
        ancestors.have_changed |= self
            .present
            .as_ref()
            .is_some_and(|now| now.differs_from(then.subject()));
        for state in self.present.iter().chain([&then]) {
            ancestors.count = depth;
            ancestors.enter(state.permissions.clone(), &state.settings);
        }
    }

    /// Returns the documents that it had.
    pub fn documents(&self) -> Option<&Documents> {
        let own = self.record.settings.documents.as_deref();
        self.ignored.as_deref().or(own)
    }

    /// Returns whether it or its `successor` has a Deny that it lacked then. Reads obey that, and a
    /// copy would not.
    pub fn has_later_deny(&self, successor: Option<&Bucket>) -> bool {
        let then = self.documents().and_then(|it| it.get(DocumentKind::Policy));
        let draft = |it: &Document| PolicyDraft::parse(&it.text, it.bucket_name()).ok();
        let is_known = |now: &PolicyDraft| {
            then.and_then(draft)
                .is_some_and(|then| then.has_denies_of(now))
        };
        // A policy that cannot be parsed denies everything.
        self.present_policies(successor)
            .any(|now| draft(now).is_none_or(|now| now.has_deny() && !is_known(&now)))
    }

    /// Returns the bucket policies that reads obey besides the one that it had.
    fn present_policies<'s>(
        &'s self,
        successor: Option<&'s Bucket>,
    ) -> impl Iterator<Item = &'s Document> {
        let present = self.present.as_ref();
        let own = present.and_then(|it| it.settings.documents.as_deref());
        let documents = own.into_iter().chain(successor.map(Bucket::documents));
        documents.filter_map(|it| it.get(DocumentKind::Policy))
    }
}

/// The arguments of [`SnapshotReader::successor`].
type SuccessorKey = (Inode, Name, (Inode, FileId), usize);

/// Serves one batch of reads. They mostly pass through the same directories, which it caches by
/// sequence number.
pub(super) struct SnapshotReader<'a> {
    pub view: Metered<'a>,
    pub user: &'a Principal,
    pub header: Header,
    /// A read as it was before it looked up its last name. Those of its siblings can start there.
    pub before_last_name: Option<PendingRead>,
    dirs: BTreeMap<(u64, Inode), Option<Rc<SnapshotDir>>>,
    subdirs: BTreeMap<(u64, Inode, Name), Entry>,
    successors: BTreeMap<SuccessorKey, Option<Bucket>>,
    steps: Steps,
}

impl<'a> SnapshotReader<'a> {
    pub fn new(view: &'a dyn KeyspaceRead, user: &'a Principal) -> Result<SnapshotReader<'a>> {
        Ok(SnapshotReader {
            header: header(view)?,
            view: Metered::new(view),
            user,
            before_last_name: None,
            dirs: BTreeMap::new(),
            subdirs: BTreeMap::new(),
            successors: BTreeMap::new(),
            steps: Steps::default(),
        })
    }

    /// Runs `step` for the first items, until the work or the results reach their bound.
    pub fn run_batch<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut step: impl FnMut(&mut Self, T) -> Result<ReadProgress>,
    ) -> Result<Vec<ReadProgress>> {
        let mut reads = Vec::new();
        let mut bytes = 0;
        for item in items {
            let read = step(self, item)?;
            bytes += read.content_bytes();
            reads.push(read);
            if bytes >= PAGE_BYTES_MAX || self.is_spent() {
                break;
            }
        }
        Ok(reads)
    }

    /// Returns whether the batch has done enough work.
    pub fn is_spent(&self) -> bool {
        self.view.lookups() >= LOOKUPS_MAX || self.steps.is_spent()
    }

    /// Returns the user's access to a `path` without `.snap/NAME`, in a read of `named`.
    pub fn at<'s>(
        &'s self,
        named: &'s DfsPath,
        path: &'s str,
        ancestors: &'s Ancestors,
    ) -> PathAccess<'s> {
        PathAccess {
            view: &self.view,
            user: self.user,
            steps: &self.steps,
            path,
            ancestors,
            details: Details {
                is_in_snapshot: true,
                snapshot_path: Some(named.as_str()),
                ..Details::default()
            },
            is_locked: false,
            present: None,
        }
    }

    /// Returns the present state of the shard.
    pub fn now(&self) -> Origin {
        Origin {
            shard: self.header.group,
            revision: self.header.revision,
        }
    }

    /// Returns a directory's record as of a snapshot; `None` if another shard holds it. `parent` is
    /// a directory that this shard holds. If that is still its parent, no walk to the root is needed.
    pub fn dir(&self, row: &SnapshotRow, parent: Inode, dir: Inode) -> Result<Option<SnapshotDir>> {
        if self.header.is_range_of(dir) {
            return Ok(None);
        }
        let live = self.view.get(&keys::dir(dir))?;
        let live = live.map(|raw| decode::<DirRecord>(&raw)).transpose()?;
        let is_held = live.as_ref().is_some_and(|live| live.parent == parent)
            || snapshots::holds_dir(&self.view, self.header.root, dir)?;
        if !is_held {
            return Ok(None);
        }
        let saved = snapshots::dir_and_last_permissions(&self.view, row.sequence, dir)?;
        let Some((mut record, last)) = saved else {
            return Ok(None);
        };
        // Otherwise a policy that was repaired since would keep its bucket from being rolled back.
        let is_top = dir == self.header.root && row.home == self.header.group;
        let ignored = record.settings.documents.take_if(|_| is_top);
        let has_changed = live
            .as_ref()
            .is_some_and(|live| live.newest != record.newest || live.stats.junctions > 0);
        let is_recovered = self.header.incarnation.0 > 0;
        let latest = match live {
            // A recovery may have given it a new id.
            Some(live) if is_recovered && live.attrs.created == record.attrs.created => {
                Some((record.attrs.id, live.inherited()))
            }
            Some(live) => Some((live.attrs.id, live.inherited())),
            // The retained row cannot tell a new id from a new directory, and obeying it only denies.
            None => snapshots::retained_dir(&self.view, self.header.root, dir)?
                .map(|(id, last)| (if is_recovered { record.attrs.id } else { id }, last)),
        };
        let mut found = SnapshotDir {
            record,
            present: None,
            ignored,
            has_changed,
        };
        // A new directory may have the inode of a hidden one.
        if let Some(permissions) = last {
            let then = found.record.inherited();
            found.set_present(Inherited {
                permissions,
                ..then
            });
        } else if let Some((_, now)) = latest.filter(|(id, _)| *id == found.record.attrs.id) {
            found.set_present(now);
        }
        Ok(Some(found))
    }

    /// Returns each directory that this shard has now on a path below `parent`. The first name is at
    /// `depth`.
    pub fn live_dirs(
        &self,
        mut parent: Inode,
        names: impl Iterator<Item = Name>,
        depth: usize,
    ) -> Result<Vec<MergedDir>> {
        let is_recovered = self.header.incarnation.0 > 0;
        let mut found = Vec::new();
        for name in names {
            let Some(Entry::Dir { inode, id }) = self.live_entry(parent, &name)? else {
                break;
            };
            let Some(raw) = self.view.get(&keys::dir(inode))? else {
                break;
            };
            let record: DirRecord = decode(&raw)?;
            let recovered = is_recovered.then_some((depth + found.len(), record.attrs.created));
            let present = record.inherited();
            found.push(MergedDir {
                id,
                recovered,
                present,
            });
            parent = inode;
        }
        Ok(found)
    }

    /// Returns the bucket that has taken the name of the directory `old`, which is at `depth`.
    pub fn successor(
        &self,
        parent: Inode,
        name: &Name,
        old: (Inode, FileId),
        depth: usize,
    ) -> Result<Option<Bucket>> {
        if let Some(Entry::Dir { inode, id }) = self.live_entry(parent, name)?
            && (inode, id) != old
            && let Some(raw) = self.view.get(&keys::dir(inode))?
        {
            let record: DirRecord = decode(&raw)?;
            let documents = record.settings.documents.as_ref();
            return Ok(documents.map(|it| Bucket::new(depth, record.attrs.uid, it)));
        }
        Ok(None)
    }

    /// Like [`successor`](Self::successor), for a directory on a path.
    pub fn cached_successor(
        &mut self,
        parent: Inode,
        name: &Name,
        old: (Inode, FileId),
        depth: usize,
    ) -> Result<Option<Bucket>> {
        let key = (parent, name.clone(), old, depth);
        if !self.successors.contains_key(&key) {
            let bucket = self.successor(parent, name, old, depth)?;
            self.successors.insert(key.clone(), bucket);
        }
        Ok(self.successors[&key].clone())
    }

    /// Returns the names around a position that this shard has of a directory, or else the next shard on
    /// the way to their owner. The history of a name is always with its present owner.
    pub fn interval_at(&self, dir: Inode, name: &[u8]) -> Result<Result<NameRange, GroupId>> {
        if let Some(interval) = interval_at(&self.view, &self.header, dir, name)? {
            return Ok(Ok(interval));
        }
        let next = if self
            .header
            .names
            .as_ref()
            .is_none_or(|own| own.contains(name))
        {
            let mut children = junctions::child_ranges(&self.view)?.into_iter();
            children.find(|it| it.1.contains(name)).map(|it| it.0)
        } else {
            parent_link(&self.view)?.map(|link| link.parent)
        };
        // A range is destroyed only after all its snapshots.
        Ok(Err(next.ok_or(Reason::NoSuchSnapshot)?))
    }

    /// Like [`dir`](Self::dir), for a directory on a path.
    pub fn cached_dir(
        &mut self,
        row: &SnapshotRow,
        parent: Inode,
        dir: Inode,
    ) -> Result<Option<Rc<SnapshotDir>>> {
        if let Some(record) = self.dirs.get(&(row.sequence, dir)) {
            return Ok(record.clone());
        }
        let record = self.dir(row, parent, dir)?.map(Rc::new);
        self.dirs.insert((row.sequence, dir), record.clone());
        Ok(record)
    }

    /// Returns an entry of a directory that this shard holds, as of a snapshot.
    pub fn entry(&mut self, row: &SnapshotRow, dir: Inode, name: &Name) -> Result<Option<Entry>> {
        let key = (row.sequence, dir, name.clone());
        if let Some(entry) = self.subdirs.get(&key) {
            return Ok(Some(entry.clone()));
        }
        let entry = snapshots::entry_at(&self.view, row.sequence, dir, name)?;
        if let Some(subdir) = entry.as_ref().filter(|entry| entry.file().is_none()) {
            self.subdirs.insert(key, subdir.clone());
        }
        Ok(entry)
    }

    /// Returns the present entry of that name. It only tells where records are by now.
    pub fn live_entry(&self, dir: Inode, name: &Name) -> Result<Option<Entry>> {
        let raw = self.view.get(&keys::entry(dir, name))?;
        raw.map(|raw| decode(&raw)).transpose()
    }
}

/// Returns what the user may know about a directory in a snapshot.
pub(super) fn shown_dir(
    access: PathAccess<'_>,
    row: &SnapshotRow,
    inode: Inode,
    dir: &SnapshotDir,
    successor: Option<&Bucket>,
) -> Result<DirInfo> {
    let mut record = dir.record.clone();
    record.stats.uploads = 0;
    record.stats.leases = 0;
    let present = dir.present.as_ref();
    let mut info = dir_info(
        PathAccess { present, ..access },
        row.origin.shard,
        inode,
        record,
    )?;
    for kind in dir.ignored.iter().flat_map(|it| it.by_kind().keys()) {
        info.note_document(*kind);
    }
    if dir.present_policies(successor).next().is_some() {
        info.attrs.extensions.set(&HasPolicyNow);
    }
    if dir.has_changed {
        info.attrs.extensions.set(&ChangedSinceSnapshot);
    }
    info.attrs.extensions.set(&InSnapshot(row.id));
    Ok(info)
}

/// Returns what the user may know about a file in a snapshot.
pub(super) fn shown_file(
    access: PathAccess<'_>,
    row: &SnapshotRow,
    file: FileInfo,
) -> Result<EntryInfo> {
    let mut info = access.listed_file(file)?;
    info.attrs.extensions.set(&InSnapshot(row.id));
    Ok(EntryInfo::File(info))
}
