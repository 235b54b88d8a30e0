//! Pure: resolves paths and directory inodes inside a write batch.
//!
//! Every walk checks each name for an intent, and collects the policy in effect and the directories
//! that restrict searching. `ops::access` checks those for a user.

use crate::schema::keys;
use crate::schema::quotas::{self, DirQuota};
use crate::schema::records::{Entry, ParentLink, decode, encode};
use crate::schema::reject::{StepResult, WALK_MAX, corrupt_record, reject, unreachable_dir};
use crate::schema::versioning::hidden_dir;
use crate::state::intents::ensure_no_intent;
use crate::state::write_batch::meter::{DIR_COST, READ_COST};
use crate::state::write_batch::usage::Scope;
use crate::state::write_batch::{ResolvedDir, VersionedTree, WriteBatch};
use bytes::Bytes;
use dfs_access::{Ancestors, Permissions};
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{DEPTH_MAX, PATH_BYTES_MAX, SNAPSHOTS_NAME};
use dfs_core::types::{DfsPath, Inode, Name, Policy, Settings};
use dfs_proto::EntryRef;
use std::sync::Arc;

/// A name in a directory that has a path.
#[derive(Clone, Debug)]
pub(crate) struct EntryLocation {
    pub parent: Inode,
    pub name: Name,
    dir: Arc<ResolvedDir>,
}

impl EntryLocation {
    /// Returns the location of a name in a directory, without checking for an intent.
    pub fn new(dir: Arc<ResolvedDir>, name: Name) -> EntryLocation {
        let parent = dir.inode;
        EntryLocation { parent, name, dir }
    }

    /// Returns the location of another name in its directory, without checking for an intent.
    pub fn sibling(&self, name: Name) -> EntryLocation {
        EntryLocation::new(self.dir.clone(), name)
    }

    /// Returns the path below the shard's root, without a leading `/`.
    pub fn path(&self) -> String {
        match self.dir.path.as_str() {
            "" => self.name.to_string(),
            dir => [dir, "/", self.name.as_str()].concat(),
        }
    }

    /// Returns the path from `/`.
    pub fn absolute_path(&self) -> String {
        let dir = self.dir.path.as_str();
        let separator = if dir.is_empty() { "" } else { "/" };
        [&*self.dir.prefix, separator, dir, "/", self.name.as_str()].concat()
    }

    /// Returns the number of components of its absolute path.
    pub fn depth(&self) -> usize {
        self.dir.depth + 1
    }

    /// Returns the settings in effect in the directory that holds the name.
    pub fn settings(&self) -> Settings {
        self.dir.policy.settings()
    }

    /// Returns the versioned tree that the name is in.
    pub fn versioned_tree(&self) -> Option<VersionedTree> {
        self.dir.versioned
    }

    /// Returns the owner and mode of the directory that holds the name.
    pub fn parent_permissions(&self) -> &Permissions {
        &self.dir.ancestors.parent
    }

    /// Returns the policy that the name inherits.
    pub fn policy(&self) -> Policy {
        self.dir.policy
    }

    /// Returns what its ancestors contribute to an access decision.
    pub fn ancestors(&self) -> &Ancestors {
        &self.dir.ancestors
    }

    /// Returns the quotas of its ancestors, from `/` down.
    pub fn quotas(&self) -> &[DirQuota] {
        &self.dir.quotas
    }

    /// Returns where its rows count.
    pub fn scope(&self) -> Scope<'_> {
        Scope::Live(self.quotas())
    }

    /// Returns whether the name was in a hidden directory when it was resolved.
    pub fn is_hidden(&self) -> bool {
        self.dir.is_hidden
    }

    /// Like [`enter`](Self::enter), for the hidden directory at this location.
    pub fn enter_hidden(
        self,
        batch: &mut WriteBatch<'_>,
        inode: Inode,
    ) -> Result<Arc<ResolvedDir>> {
        let mut dir = self.enter(batch, inode)?;
        Arc::make_mut(&mut dir).is_hidden = true;
        Ok(dir)
    }

    /// Continues the walk into `inode`, the directory at this location.
    pub fn enter(mut self, batch: &mut WriteBatch<'_>, inode: Inode) -> Result<Arc<ResolvedDir>> {
        let record = batch.dir(inode)?;
        // Only a step from a cached directory makes a copy.
        let dir = Arc::make_mut(&mut self.dir);
        if !dir.path.is_empty() {
            dir.path.push('/');
        }
        dir.path.push_str(self.name.as_str());
        dir.inode = inode;
        dir.depth += 1;
        dir.policy = record.settings.policy.or(&dir.policy);
        dir.versioned = VersionedTree::of(dir.versioned, &dir.ancestors, &record.settings);
        dir.ancestors
            .enter(Permissions::from(&record.attrs), &record.settings);
        if record.settings.quota.is_set() {
            dir.quotas.push(DirQuota {
                inode,
                depth: dir.depth as u16,
                limits: record.settings.quota,
                local: inode,
            });
        }
        let acl = dir.ancestors.parent.acl.as_ref();
        batch.charge(acl.map_or(0, |acl| acl.entries().len() as u64))?;
        Ok(self.dir)
    }
}

/// A decoded entry with its stored bytes.
#[derive(Clone, Debug)]
pub(crate) struct StoredEntry {
    pub raw: Bytes,
    pub entry: Entry,
}

impl StoredEntry {
    /// Returns an entry with the bytes that storing it would write.
    pub fn of(entry: Entry) -> StoredEntry {
        let raw = encode(&entry);
        StoredEntry { raw, entry }
    }
}

/// Looks up `name` in `parent`.
pub(crate) fn find(
    batch: &WriteBatch<'_>,
    parent: Inode,
    name: &Name,
) -> Result<Option<StoredEntry>> {
    let Some(raw) = batch.get(&keys::entry(parent, name))? else {
        return Ok(None);
    };
    let entry = decode(&raw)?;
    Ok(Some(StoredEntry { raw, entry }))
}

/// Resolves the location of a path's last component; `None` for `/`. The parent must exist. A child
/// shard's root is an entry of the parent shard. Rejects with `busy` while a name has an intent.
pub(crate) fn locate(
    batch: &mut WriteBatch<'_>,
    path: &DfsPath,
) -> StepResult<Option<EntryLocation>> {
    let Some(name) = path.name() else {
        return Ok(None);
    };
    let parent = parent_text(path, &name);
    let dir = match batch.cached_path(parent) {
        Some(dir) => dir,
        None => {
            let dir = resolve_parent(batch, path)?;
            batch.cache_path(parent, &dir);
            dir
        }
    };
    batch.ensure_owns(dir.inode, &name)?;
    ensure_no_intent(batch, dir.inode, &name)?;
    Ok(Some(EntryLocation::new(dir, name)))
}

/// Resolves a path's parent from the directory above it, which is cached for its other subdirectories.
fn resolve_parent(batch: &mut WriteBatch<'_>, path: &DfsPath) -> StepResult<Arc<ResolvedDir>> {
    let missing =
        |_: &mut WriteBatch<'_>, _: &EntryLocation, depth| reject(Reason::NoSuchAncestor { depth });
    let prefix_len = batch.prefix()?.len();
    let parent = path.parent().filter(|it| it.as_str().len() > prefix_len);
    let Some((name, parent)) = parent.and_then(|it| Some((it.name()?, it))) else {
        return walk_to_parent(batch, path, missing);
    };
    let above = parent_text(&parent, &name);
    let dir = match batch.cached_path(above) {
        Some(dir) => {
            // The step copies what all ancestors have contributed, and the cache keeps that.
            batch.charge(READ_COST * dir.depth as u64)?;
            dir
        }
        None => {
            let dir = walk_to_parent(batch, &parent, missing)?;
            batch.cache_path(above, &dir);
            dir
        }
    };
    step(batch, EntryLocation::new(dir, name), missing)
}

/// Returns a path without its last component `name`; empty for `/`.
fn parent_text<'p>(path: &'p DfsPath, name: &Name) -> &'p str {
    &path.as_str()[..path.as_str().len() - name.as_str().len() - 1]
}

/// Like [`locate`], in a directory that is named by its inode. Rejects `.snap`, and with
/// `WrongShard` if the shard does not have that directory, or `DirRemoved` if it is in the trash.
pub(crate) fn target_entry(
    batch: &mut WriteBatch<'_>,
    entry: &EntryRef,
) -> StepResult<EntryLocation> {
    let location = entry_in_history(batch, entry)?;
    if location.is_hidden() {
        return reject(Reason::DirRemoved);
    }
    Ok(location)
}

/// Like [`target_entry`], but the directory may be hidden.
pub(crate) fn entry_in_history(
    batch: &mut WriteBatch<'_>,
    entry: &EntryRef,
) -> StepResult<EntryLocation> {
    if !is_own(batch, entry.dir)? {
        return reject(Reason::WrongShard);
    }
    let (steps, is_hidden) = match steps_to(batch, entry.dir)? {
        Ok(steps) => (Ok(steps), false),
        Err(_) => (history_steps_to(batch, entry.dir)?, true),
    };
    let steps = steps.map_err(|_| Reason::DirRemoved)?;
    let mut dir = root_dir(batch)?;
    for (name, inode) in steps {
        ensure_no_intent(batch, dir.inode, &name)?;
        dir = EntryLocation::new(dir, name).enter(batch, inode)?;
    }
    if is_hidden {
        Arc::make_mut(&mut dir).is_hidden = true;
    }
    batch.ensure_owns(dir.inode, &entry.name)?;
    ensure_no_intent(batch, dir.inode, &entry.name)?;
    check_name(&entry.name)?;
    let location = EntryLocation::new(dir, entry.name.clone());
    // The path goes into a change row, and here no request bounds it.
    if batch.prefix()?.len() + location.path().len() < PATH_BYTES_MAX {
        Ok(location)
    } else {
        reject(Reason::PathTooLong)
    }
}

/// Resolves one of the shard's own directories, ignoring intents. Returns `None` if it or an
/// ancestor was removed.
pub(crate) fn live_dir(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<Option<Arc<ResolvedDir>>> {
    let steps = steps_to(batch, dir)?.ok();
    steps.map(|steps| walk_down(batch, steps)).transpose()
}

/// Like [`live_dir`], but it may be hidden.
pub(crate) fn history_dir(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
) -> Result<Option<Arc<ResolvedDir>>> {
    let steps = history_steps_to(batch, dir)?.ok();
    steps.map(|steps| walk_down(batch, steps)).transpose()
}

/// Resolves the directory at the end of these steps.
pub(crate) fn walk_down(batch: &mut WriteBatch<'_>, steps: Steps) -> Result<Arc<ResolvedDir>> {
    let mut dir = root_dir(batch)?;
    for (name, inode) in steps {
        dir = EntryLocation::new(dir, name).enter(batch, inode)?;
    }
    Ok(dir)
}

/// Walks to the directory that holds the last component of a path other than `/`. For an ancestor
/// that does not exist, `missing` gets its location and depth, and either creates it or rejects.
pub(crate) fn walk_to_parent(
    batch: &mut WriteBatch<'_>,
    path: &DfsPath,
    mut missing: impl FnMut(&mut WriteBatch<'_>, &EntryLocation, u16) -> StepResult<Inode>,
) -> StepResult<Arc<ResolvedDir>> {
    let prefix = batch.prefix()?;
    if strip_shard_prefix(path.as_str(), &prefix).is_none_or(str::is_empty) {
        return reject(Reason::WrongShard);
    }
    let mut ancestors = path.names();
    ancestors.next_back();
    let mut dir = root_dir(batch)?;
    for name in ancestors.skip(dir.depth) {
        dir = step(batch, EntryLocation::new(dir, name), &mut missing)?;
    }
    Ok(dir)
}

/// Enters the directory at a location. `missing` is as for [`walk_to_parent`].
fn step(
    batch: &mut WriteBatch<'_>,
    location: EntryLocation,
    missing: impl FnOnce(&mut WriteBatch<'_>, &EntryLocation, u16) -> StepResult<Inode>,
) -> StepResult<Arc<ResolvedDir>> {
    batch.ensure_owns(location.parent, &location.name)?;
    ensure_no_intent(batch, location.parent, &location.name)?;
    let depth = location.depth() as u16;
    let inode = match find(batch, location.parent, &location.name)?.map(|found| found.entry) {
        Some(Entry::Dir { inode, .. }) => inode,
        Some(Entry::Junction { .. }) => return reject(Reason::WrongShard),
        Some(Entry::File { file, .. }) => {
            let kind = file.kind();
            return reject(Reason::AncestorNotDir { depth, kind });
        }
        None => missing(batch, &location, depth)?,
    };
    Ok(location.enter(batch, inode)?)
}

/// Resolves the shard's root, whose ancestors' attributes are in the parent link.
pub(crate) fn root_dir(batch: &mut WriteBatch<'_>) -> Result<Arc<ResolvedDir>> {
    let inode = batch.header().root;
    let prefix = batch.prefix()?;
    let link = batch.parent_link()?;
    let record = batch.dir(inode)?;
    let above = link.as_ref().map_or(&[][..], |link| &link.dirs);
    let own = record.inherited();
    let mut ancestors = Ancestors::default();
    let mut versioned = None;
    for dir in above.iter().map(|step| &step.within).chain([&own]) {
        versioned = VersionedTree::of(versioned, &ancestors, &dir.settings);
        ancestors.enter(dir.permissions.clone(), &dir.settings);
    }
    Ok(Arc::new(ResolvedDir {
        inode,
        prefix,
        is_hidden: false,
        versioned,
        quotas: quotas::of_root(link.as_ref(), inode, record.settings.quota),
        path: String::new(),
        policy: record.settings.policy.or(&inherited_policy(link.as_ref())),
        depth: above.len(),
        ancestors,
    }))
}

/// Returns the policy that a shard's root inherits from its ancestors.
pub(crate) fn inherited_policy(link: Option<&ParentLink>) -> Policy {
    let steps = link.iter().flat_map(|link| &link.dirs);
    steps.fold(Policy::default(), |above, step| {
        step.within.settings.policy.or(&above)
    })
}

/// Returns an entry that refers to the shard's root, which has none in this shard.
pub(crate) fn root_entry(batch: &mut WriteBatch<'_>) -> Result<Entry> {
    let inode = batch.header().root;
    let id = batch.dir(inode)?.attrs.id;
    Ok(Entry::Dir { inode, id })
}

/// Returns the rest of a path after the shard's prefix, or `None` if the path is not at or below
/// that prefix.
pub fn strip_shard_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    let rest = path.strip_prefix(prefix)?;
    (rest.is_empty() || rest.starts_with('/')).then_some(rest)
}

/// Returns whether a path is the shard's own root. A range has only a copy of its attributes.
pub(crate) fn is_own_root(batch: &mut WriteBatch<'_>, path: &DfsPath) -> Result<bool> {
    let prefix = batch.prefix()?;
    let rest = strip_shard_prefix(path.as_str(), &prefix);
    Ok(matches!(rest, Some("" | "/")) && batch.header().names.is_none())
}

/// Returns whether a directory is reachable from the shard's root, deleted or not. An inode from a
/// request may belong to another shard, whose records share the keyspace on only some replicas.
pub(crate) fn is_own(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<bool> {
    let is_own = batch.uncharged(|batch| leads_to_root(batch, dir))?;
    // The caller walks to an own directory again. For any other, charge the longest walk.
    if !is_own {
        batch.charge(DIR_COST * DEPTH_MAX as u64)?;
    }
    Ok(is_own)
}

fn leads_to_root(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<bool> {
    let root = batch.header().root;
    let mut at = dir;
    for _ in 0..WALK_MAX {
        if at == root {
            return Ok(true);
        }
        match batch.find_dir(at)?.map(|record| record.parent) {
            // The root of another shard.
            Some(parent) if parent == at => return Ok(false),
            Some(parent) => at = parent,
            None => return Ok(false),
        }
    }
    Err(unreachable_dir(dir))
}

/// Returns the nearest directory at or above one of the shard's own that is in the trash. Recursive
/// stats stop there.
pub(crate) fn removed_ancestor(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<Option<Inode>> {
    Ok(history_steps_to(batch, dir)?.err())
}

/// Returns where the rows of one of the shard's own directories count, for a change that no quota
/// rejects.
pub(crate) fn scope_of(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<Scope<'static>> {
    Ok(removed_ancestor(batch, dir)?.map_or(Scope::Live(&[]), Scope::Removed))
}

/// The names and inodes on the way from the shard's root (exclusive) down to a directory.
pub(crate) type Steps = Vec<(Name, Inode)>;

/// Returns the way to one of the shard's own directories, or else the nearest directory on it that
/// its parent's entry no longer refers to.
pub(crate) fn steps_to(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<Result<Steps, Inode>> {
    walk_up(batch, dir, false)
}

/// Like [`steps_to`], but also passes hidden directories.
pub(crate) fn history_steps_to(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
) -> Result<Result<Steps, Inode>> {
    walk_up(batch, dir, true)
}

fn walk_up(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    passes_hidden: bool,
) -> Result<Result<Steps, Inode>> {
    let root = batch.header().root;
    let mut steps = Vec::new();
    let mut at = dir;
    while at != root {
        let record = batch.dir(at)?;
        let parent = record.parent;
        let name = record.name.clone();
        let name = name.ok_or_else(|| corrupt_record(format!("directory {at} has no name")))?;
        let is_linked = |entry| matches!(entry, Some(Entry::Dir { inode, .. }) if inode == at);
        if !(is_linked(find(batch, parent, &name)?.map(|found| found.entry))
            || passes_hidden && is_linked(hidden_dir(batch, parent, &name)?))
        {
            return Ok(Err(at));
        }
        steps.push((name, at));
        if steps.len() > WALK_MAX {
            return Err(unreachable_dir(dir));
        }
        at = parent;
    }
    steps.reverse();
    Ok(Ok(steps))
}

/// Rejects reserved names.
pub(crate) fn check_name(name: &Name) -> StepResult<()> {
    match name.as_str() {
        SNAPSHOTS_NAME => reject(Reason::ReservedName),
        _ => Ok(()),
    }
}
