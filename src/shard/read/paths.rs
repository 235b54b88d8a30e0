//! Pure: resolves a path to a file, directory or junction, and a directory to its path.
//!
//! A walk passes closed directories, because an Allow or a public ACL may open what is behind them. So
//! nothing that it finds, not even that a name is missing, is revealed before the read's own action is
//! decided.

use crate::delegations::has_writer_below;
use crate::read::decisions::{PathAccess, Steps};
use crate::read::records::{dir_record, header, owns_name, parent_link, root_inode};
use crate::read::walks::{Walk, WalkCache};
use crate::schema::keys;
use crate::schema::links::without_names;
use crate::schema::records::{DirRecord, Entry, ParentLink, decode};
use crate::schema::reject::corrupt_record;
use crate::schema::steps::Principal;
use crate::state::intents::has_path;
use crate::state::permission::ancestors_of_root;
use crate::state::resolve::{self, strip_shard_prefix};
use crate::state::snapshots::home;
use crate::state::write_batch::{ResolvedDir, WriteBatch, has_intents};
use dfs_access::{
    Action, Ancestors, Bucket, Details, Permissions, SettingsStart, Subject, UnderPolicy,
};
use dfs_core::codec;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{
    Attrs, ChunkHash, ClusterIncarnation, DfsPath, DirOrigin, FileId, FileInfo, GroupId, Inode,
    Name,
};
use dfs_proto::{DirInfo, EntryInfo, FurtherSettings, ScheduleSetting, SubtreeTag};
use dfs_store::KeyspaceRead;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

/// The entry that a path resolves to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LookupResult {
    Dir {
        inode: Inode,
        record: DirRecord,
    },
    File {
        inode: Inode,
        /// Its parent directory.
        parent: Inode,
        /// Number of its superseded versions that are kept.
        old_versions: u32,
        file: FileInfo,
    },
    /// The root of another shard.
    Junction {
        inode: Inode,
        id: FileId,
        shard: GroupId,
    },
}

/// Passes every check.
static UNCHECKED: Principal = Principal::NODE;

/// What is at a path, or why there is nothing.
pub(crate) type Found = Result<LookupResult, Reason>;

/// A directory that the user may list.
pub(crate) struct ListedDir {
    pub inode: Inode,
    pub record: DirRecord,
    pub ancestors: Rc<Ancestors>,
}

/// One state of a shard, as one user may see it during one request. Every read on behalf of a client is
/// a method of this type.
pub struct UserView<'a> {
    pub(crate) view: &'a dyn KeyspaceRead,
    pub(crate) user: &'a Principal,
    pub(crate) steps: Steps,
    /// For a view that has no cache of its own.
    walks: WalkCache,
}

impl<'a> UserView<'a> {
    /// Returns the view of a user.
    pub fn new(view: &'a dyn KeyspaceRead, user: &'a Principal) -> UserView<'a> {
        UserView {
            view,
            user,
            steps: Steps::default(),
            walks: WalkCache::default(),
        }
    }

    /// Returns the view of the node itself, from which nothing is hidden.
    pub fn unchecked(view: &'a dyn KeyspaceRead) -> UserView<'a> {
        UserView::new(view, &UNCHECKED)
    }

    /// Returns whether the decisions so far were so costly that a page or a batch should end.
    pub fn is_spent(&self) -> bool {
        self.steps.is_spent()
    }

    /// Returns the user's access to a path with these ancestors.
    pub(crate) fn at<'s>(&'s self, path: &'s str, ancestors: &'s Ancestors) -> PathAccess<'s> {
        PathAccess {
            view: self.view,
            user: self.user,
            steps: &self.steps,
            path,
            ancestors,
            details: Details::default(),
            is_locked: false,
            present: None,
        }
    }

    /// Returns the user's access to a path after the walk to it.
    pub(crate) fn after<'s>(&'s self, path: &'s DfsPath, walk: &'s Walk) -> PathAccess<'s> {
        PathAccess {
            is_locked: walk.is_locked,
            ..self.at(path.as_str(), &walk.ancestors)
        }
    }

    /// Returns whether a path is at or below `top`, and the user may list each of `dirs` from there on.
    pub(crate) fn may_list_from(
        &self,
        top: &DfsPath,
        path: &DfsPath,
        dirs: &Ancestors,
    ) -> Result<bool> {
        let access = self.at(path.as_str(), dirs);
        Ok(path.is_at_or_below(top)
            && access.may_list_ancestors(Action::List, top.depth()..dirs.count)?)
    }

    /// Resolves a path.
    ///
    /// # Errors
    /// `denied` unless the user may look it up; `not_found`; `conflict` if a file is used as a
    /// directory; `redirect` below a junction or outside the shard; `busy` while a component has an
    /// intent or the shard is frozen.
    pub fn lookup(&self, path: &DfsPath) -> Result<LookupResult> {
        self.entry_for(path, Action::Lookup, Details::default())
    }

    /// Like [`lookup`](Self::lookup), for a user who may take this action. A junction is returned to
    /// everyone, because only its own shard can decide.
    pub fn entry_for(
        &self,
        path: &DfsPath,
        action: Action,
        details: Details<'_>,
    ) -> Result<LookupResult> {
        let (walk, found) = self.walk(path)?;
        let access = self.after(path, &walk).with(details);
        let found = found.map_err(|why| access.failure(action, why))?;
        match &found {
            LookupResult::Dir { record, .. } => {
                access.ensure(action, record.inherited().subject())?
            }
            LookupResult::File { file, .. } => access.ensure(action, Subject::File(file))?,
            LookupResult::Junction { .. } => {}
        }
        Ok(found)
    }

    /// Follows a path as far as it exists. The caller must decide an action before it reveals anything.
    ///
    /// # Errors
    /// `redirect` and `busy`, as [`lookup`](Self::lookup).
    pub(crate) fn walk(&self, path: &DfsPath) -> Result<(Walk, Found)> {
        let view = self.view;
        let shared = view.cache().and_then(|cache| cache.downcast_ref());
        let walks = shared.unwrap_or(&self.walks);
        let (mut walk, mut at) = match walks.nearest(path) {
            Some(cached) => cached,
            None => (self.start_walk(path)?, root_inode(view)?),
        };
        let last = path.depth();
        let passed = walk.ancestors.count - usize::from(walk.parent.is_some());
        for name in path.names().skip(passed) {
            if walk.parent.is_none() {
                enter(view, Rc::make_mut(&mut walk.ancestors), at)?;
                walk.parent = Some(at);
                walk.reached = at;
                walks.note(path, last - walk.ancestors.count, &walk);
            }
            if walk.ancestors.count == last {
                return self.last_step(path, walk, at, &name);
            }
            walk.parent = None;
            match self.step(path, &mut walk, at, &name)? {
                Some(Entry::Dir { inode, .. }) => at = inode,
                Some(Entry::Junction { .. }) => return Err(Reason::WrongShard.at(path)),
                Some(Entry::File { file, .. }) => {
                    let depth = walk.ancestors.count as u16;
                    let kind = file.kind();
                    return Ok((walk, Err(Reason::AncestorNotDir { depth, kind })));
                }
                None => return Ok((walk, Err(Reason::NoSuchEntry))),
            }
        }
        let record = dir_record(view, at)?;
        Ok((walk, Ok(LookupResult::Dir { inode: at, record })))
    }

    /// Returns the walk to the shard's root.
    fn start_walk(&self, path: &DfsPath) -> Result<Walk> {
        let view = self.view;
        let has_intents = has_intents(view)?;
        let link = parent_link(view)?;
        let prefix = link.as_ref().map_or(String::new(), ParentLink::prefix);
        if has_intents && !has_path(view)? || strip_shard_prefix(path.as_str(), &prefix).is_none() {
            return Err(Reason::WrongShard.at(path));
        }
        Ok(Walk {
            ancestors: Rc::new(ancestors_of_root(link.as_ref())),
            parent: None,
            reached: root_inode(view)?,
            has_intents,
            is_locked: false,
        })
    }

    /// Returns an entry of the directory that a walk has just entered.
    fn step(
        &self,
        path: &DfsPath,
        walk: &mut Walk,
        dir: Inode,
        name: &Name,
    ) -> Result<Option<Entry>> {
        let view = self.view;
        if walk.has_intents && view.get(&keys::intent(dir, name))?.is_some() {
            if self.after(path, walk).may(Action::Lookup, Subject::Name)? {
                return Err(Reason::NameLocked.at(path));
            }
            walk.is_locked = true;
        }
        let bytes = view.get(&keys::entry(dir, name))?;
        if bytes.is_none() && !owns_name(view, &header(view)?, dir, name)? {
            return Err(Reason::WrongShard.at(path));
        }
        bytes.map(|bytes| decode(&bytes)).transpose()
    }

    fn last_step(
        &self,
        path: &DfsPath,
        mut walk: Walk,
        parent: Inode,
        name: &Name,
    ) -> Result<(Walk, Found)> {
        let found = match self.step(path, &mut walk, parent, name)? {
            Some(Entry::Dir { inode, .. }) => {
                let record = dir_record(self.view, inode)?;
                Ok(LookupResult::Dir { inode, record })
            }
            Some(Entry::File {
                inode,
                old_versions,
                file,
            }) => Ok(LookupResult::File {
                inode,
                parent,
                old_versions,
                file: without_names(file),
            }),
            Some(Entry::Junction { inode, id, shard }) => {
                Ok(LookupResult::Junction { inode, id, shard })
            }
            None => Err(Reason::NoSuchEntry),
        };
        Ok((walk, found))
    }

    /// Returns the attributes of the entry at a path, without those that describe content which the
    /// user may not read. Errors as [`lookup`](Self::lookup).
    pub fn stat(&self, path: &DfsPath) -> Result<EntryInfo> {
        let (walk, found) = self.walk(path)?;
        let access = self.after(path, &walk);
        // A user who may read or list an entry may look it up, so one decision is usually enough.
        match found.map_err(|why| access.failure(Action::Lookup, why))? {
            LookupResult::Dir { inode, record } => {
                let header = header(self.view)?;
                let own = record.inherited();
                let mut dir = dir_info(access, header.group, inode, record)?;
                if !dir.is_readable() {
                    access.ensure(Action::Lookup, own.subject())?;
                }
                // The validator would not cover queued changes.
                if has_writer_below(self.view, &header, path)? {
                    dir.set_subtree_tag(None);
                }
                Ok(EntryInfo::Dir(dir))
            }
            LookupResult::File { file, .. } => {
                let may_read = access.may(Action::Read, Subject::File(&file))?;
                if !may_read {
                    access.ensure(Action::Lookup, Subject::File(&file))?;
                }
                access.file_info(file, may_read).map(EntryInfo::File)
            }
            LookupResult::Junction { .. } => Err(Reason::WrongShard.at(path)),
        }
    }

    /// Returns a directory whose names the user may list. Errors as [`dir_for`](Self::dir_for).
    pub(super) fn readable_dir(&self, path: &DfsPath) -> Result<ListedDir> {
        self.dir_for(path, Action::ListNames, Details::default())
    }

    /// Returns a directory on which the user may take an action. Errors as [`lookup`](Self::lookup),
    /// `conflict` for a file.
    pub(super) fn dir_for(
        &self,
        path: &DfsPath,
        action: Action,
        details: Details<'_>,
    ) -> Result<ListedDir> {
        self.dir_after(path, self.walk(path)?, action, details)
    }

    /// Like [`dir_for`](Self::dir_for), after a walk to the path.
    pub(super) fn dir_after(
        &self,
        path: &DfsPath,
        (walk, found): (Walk, Found),
        action: Action,
        details: Details<'_>,
    ) -> Result<ListedDir> {
        let access = self.after(path, &walk).with(details);
        let why = match found {
            Ok(LookupResult::Dir { inode, record }) => {
                access.ensure(action, record.inherited().subject())?;
                let ancestors = walk.ancestors;
                return Ok(ListedDir {
                    inode,
                    record,
                    ancestors,
                });
            }
            Ok(LookupResult::File { file, .. }) => {
                let why = Reason::NotDir { kind: file.kind() };
                // `ls` and `find` go on with a stat.
                if self
                    .after(path, &walk)
                    .may(Action::Lookup, Subject::File(&file))?
                {
                    return Err(why.at(path));
                }
                why
            }
            Ok(LookupResult::Junction { .. }) => return Err(Reason::WrongShard.at(path)),
            Err(why) => why,
        };
        Err(access.failure(action, why))
    }
}

/// Continues a walk into a directory. Each component of every path costs this, so it decodes only the
/// start of the [`DirRecord`].
pub(super) fn enter(view: &dyn KeyspaceRead, ancestors: &mut Ancestors, dir: Inode) -> Result<()> {
    type Start<'a> = (Inode, Option<&'a str>, Attrs, DirOrigin, SettingsStart);
    let raw = view.get(&keys::dir(dir))?;
    let raw = raw.ok_or_else(|| corrupt_record(format!("directory {dir} has no record")))?;
    let ((.., attrs, _, settings), _) = codec::decode_start::<Start<'_>>(&raw)?;
    let settings = match settings.complete() {
        Some(settings) => settings,
        None => decode::<DirRecord>(&raw)?.settings,
    };
    ancestors.enter(Permissions::from(&attrs), &settings);
    Ok(())
}

/// Returns the ancestors of the entries of a directory, from its own.
pub(super) fn inside(ancestors: &Ancestors, dir: &DirRecord) -> Ancestors {
    let mut inside = ancestors.clone();
    inside.enter(Permissions::from(&dir.attrs), &dir.settings);
    inside
}

/// Returns the path of a directory. Returns `None` if it belongs to another shard or was removed,
/// alone or with this shard.
///
/// # Errors
/// `busy` while the shard is frozen; `usage` if renames have made the path too long; `corrupt` for
/// a corrupt record.
pub fn dir_path(view: &dyn KeyspaceRead, dir: Inode) -> Result<Option<DfsPath>> {
    path_by(view, dir, resolve::live_dir)
}

/// Like [`dir_path`], but the directory may be hidden.
pub(crate) fn history_path(view: &dyn KeyspaceRead, dir: Inode) -> Result<Option<DfsPath>> {
    path_by(view, dir, resolve::history_dir)
}

fn path_by(
    view: &dyn KeyspaceRead,
    dir: Inode,
    find: fn(&mut WriteBatch<'_>, Inode) -> Result<Option<Arc<ResolvedDir>>>,
) -> Result<Option<DfsPath>> {
    let mut batch = WriteBatch::new(view)?;
    if !resolve::is_own(&mut batch, dir)? || !has_path(view)? {
        return Ok(None);
    }
    let prefix = batch.prefix()?;
    let dir = find(&mut batch, dir)?;
    dir.map(|dir| DfsPath::parse(&format!("{prefix}/{}", dir.path)))
        .transpose()
}

/// Returns what the user may know about a directory whose record is from `shard`.
pub(super) fn dir_info(
    access: PathAccess<'_>,
    shard: GroupId,
    inode: Inode,
    record: DirRecord,
) -> Result<DirInfo> {
    let own = record.inherited();
    let may_list = access.may(Action::List, own.subject())?;
    let mut further = FurtherSettings {
        admin_fields: own.settings.admin_fields,
        schedules: Vec::new(),
    };
    // Only the root of a shard is its own parent, and can have schedules.
    if may_list && record.parent == inode {
        further.schedules = home::schedule_settings(access.view)?;
    }
    let tag = subtree_tag(shard, inode, &record, access.ancestors, &further.schedules);
    let documents = &own.settings.documents;
    let origin = record.origin;
    let has_ranges = record.division().ranges > 0;
    let has_markers = record.version_stats().markers > 0;
    let stats = record.shown_stats();
    let version = record.version;
    let mut dir = DirInfo::new(record.into_shown_attrs(), version, stats);
    if access.has_policy(own.subject()) {
        dir.attrs.extensions.set(&UnderPolicy);
    }
    if may_list {
        dir.set_subtree_tag(tag);
    } else {
        dir.withhold_stats();
    }
    dir.set_own_policy(own.settings.policy);
    for kind in documents.iter().flat_map(|it| it.by_kind().keys()) {
        dir.note_document(*kind);
    }
    dir.attrs.extensions.set_or_remove(&own.settings.quota);
    dir.attrs.extensions.set_or_remove(&further);
    dir.set_origin(origin);
    dir.set_has_markers(has_markers && dir.is_readable());
    dir.set_without_ranges(has_ranges.then_some(shard));
    Ok(dir)
}

/// Returns what a validator must cover of the buckets above it: their documents decide what a user sees.
pub(super) fn bucket_digests(ancestors: &Ancestors) -> BTreeSet<[u8; 32]> {
    ancestors.buckets.iter().map(Bucket::digest).collect()
}

/// Returns the validator of a subtree; `None` if it has junctions, behind which changes go unseen.
///
/// An inode and the revision of the newest change below it name one state: a split carries both
/// over, a merge or a move to another shard allocates a new inode, and a recovery skips the
/// revisions that it has lost. The subtree checksum would let a user test a guess of private data.
fn subtree_tag(
    shard: GroupId,
    inode: Inode,
    dir: &DirRecord,
    ancestors: &Ancestors,
    schedules: &[ScheduleSetting],
) -> Option<SubtreeTag> {
    if dir.stats.junctions > 0 {
        return None;
    }
    // A recovery can lose a split, after which two shards count revisions for the same inodes.
    let is_recovered = dir.newest.revision.0 >= ClusterIncarnation::COUNTER_GAP;
    // A rename sets the directory's own ctime without raising its revision.
    let state = (
        is_recovered.then_some(shard),
        inode,
        dir.newest.revision,
        dir.attrs.ctime,
        dir.stats.entries,
        bucket_digests(ancestors),
        // They are outside the tree, so a change of them takes no revision.
        schedules,
    );
    let hash = codec::with_encoded(&state, ChunkHash::of).0;
    Some(SubtreeTag(
        *hash.first_chunk().expect("a hash has 32 bytes"),
    ))
}
