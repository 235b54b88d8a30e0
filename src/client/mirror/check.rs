//! Finds changes of a mirror's target that the mirror has not made. Only the entries that differ
//! from the target's base are read, and each must be a copy of that entry in a snapshot of the source.

use crate::download::GetOptions;
use crate::transfer::owners::mode_without_group;
use crate::transfer::settings::DirSettings;
use crate::tree::attrs::{AttrMapper, SHARED_RIGHTS};
use crate::tree::compare::{
    attrs_of, have_verified_hashes, is_dir, is_implicit, may_be_copy, own_policy,
};
use crate::tree::remote::{RemoteTree, download_hash};
use crate::tree::run::{Base, EarlierSource};
use crate::tree::walk::{DiffWalk, EntryDiff, RenameMap, find_renames};
use dfs_access::{Acls, PolicyFields};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, DirTag, FileId, Kind, Policy, SET_ID_BITS, Xattrs};
use dfs_proto::{AttrChanges, EntryInfo};
use futures::future::{BoxFuture, try_join};
use std::collections::HashSet;
use std::sync::Arc;

/// The most new directories that a check records: about 40 MiB.
const CHECKED_DIRS_MAX: usize = 1 << 18;

/// The check of one state of the target.
#[derive(Clone, Copy)]
pub(super) struct TargetCheck<'a> {
    /// The live tree or a snapshot.
    pub(super) target: &'a RemoteTree,
    /// The snapshots of the source from which its entries may come.
    pub(super) sources: &'a [RemoteTree],
    /// A run may have been interrupted, so entries may lack the attributes that are set last.
    pub(super) is_unfinished: bool,
    /// A directory with one of these tags has only the files that this run has written.
    pub(super) new_dirs: &'a Arc<HashSet<DirTag>>,
    pub(super) mapper: &'a AttrMapper,
}

/// The result of a [`TargetCheck`].
pub(super) struct TargetState {
    /// The relative path of an entry that another writer has changed.
    pub(super) foreign_change: Option<DfsPath>,
    /// The mirror has renamed entries since the base.
    pub(super) has_renames: bool,
    /// The directories that the base lacks at their relative paths; `None`: they are too many.
    pub(super) checked_dirs: Option<HashSet<(DfsPath, FileId)>>,
}

impl TargetState {
    fn record_dirs(&mut self, entries: &[Result<EntryDiff>]) {
        for entry in entries.iter().flatten() {
            if let Some(dirs) = &mut self.checked_dirs
                && let Some(EntryInfo::Dir(new)) = entry.new_info()
                && entry.old_info().map(EntryInfo::id) != Some(new.attrs.id)
            {
                dirs.insert((entry.path.clone(), new.attrs.id));
            }
        }
        self.checked_dirs
            .take_if(|dirs| dirs.len() > CHECKED_DIRS_MAX);
    }
}

impl<'a> TargetCheck<'a> {
    /// Compares the target with its snapshot in `base`; without one, with an empty directory.
    ///
    /// # Errors
    /// Also those of listing any directory of the target that has changed.
    pub(super) fn run(self, base: Option<&'a Base>) -> BoxFuture<'a, Result<TargetState>> {
        Box::pin(async move {
            let renames = match base {
                Some(base) => self.own_renames(base).await?,
                None => RenameMap::default(),
            };
            let mut state = TargetState {
                foreign_change: None,
                has_renames: !renames.is_empty(),
                checked_dirs: Some(HashSet::new()),
            };
            let renames = Arc::new(renames);
            let old = base.map(|base| &base.target);
            let mut walk = DiffWalk::start(old, self.target, renames.clone()).await?;
            walk.skip_files_of(self.new_dirs.clone());
            let mut next = walk.next_entries().await?;
            while let Some(entries) = next.take_if(|_| state.foreign_change.is_none()) {
                state.record_dirs(&entries);
                (next, state.foreign_change) =
                    try_join(walk.next_entries(), self.find_in(entries, base, &renames)).await?;
            }
            Ok(state)
        })
    }

    /// Returns the renames in the target that the source explains. Any other counts as a removal and a
    /// creation.
    async fn own_renames(&self, base: &Base) -> Result<RenameMap> {
        let mut map = RenameMap::default();
        let sources = Vec::from_iter(self.sources.iter().filter(|it| it.root != base.source.root));
        if sources.is_empty() {
            return Ok(map);
        }
        let renames = find_renames(&base.target, self.target, base.time).await?;
        let froms = Vec::from_iter(renames.iter().map(|it| it.from.clone()));
        let tos = Vec::from_iter(renames.iter().map(|it| it.to.clone()));
        let id = |found: &Result<Option<EntryInfo>>| Some(found.as_ref().ok()?.as_ref()?.id());
        let originals = base.source.find_all(&froms).await?;
        for source in sources {
            // On its way, an entry may have the old name of another.
            let found = source
                .find_all(if self.is_unfinished { &froms } else { &tos })
                .await?;
            for ((rename, original), found) in renames.iter().zip(&originals).zip(&found) {
                if id(original).is_some() && (id(original) == id(found)) != self.is_unfinished {
                    map.insert(rename.from.clone(), rename.to.clone());
                }
            }
        }
        Ok(map)
    }

    async fn find_in(
        &self,
        entries: Vec<Result<EntryDiff>>,
        base: Option<&Base>,
        renames: &RenameMap,
    ) -> Result<Option<DfsPath>> {
        let mut entries = entries.into_iter().collect::<Result<Vec<_>>>()?;
        entries.retain(|it| needs_check(it) && !(self.is_unfinished && is_as_in_base(it)));
        for source in self.sources {
            entries = self
                .without_copies_of(source, &RenameMap::default(), entries)
                .await?;
        }
        // An entry that was renamed, and not yet updated, is as the base has it under its old name.
        if let Some(base) = base.filter(|_| self.is_unfinished && !renames.is_empty()) {
            entries = self
                .without_copies_of(&base.source, renames, entries)
                .await?;
        }
        // Name the last one: the time of a directory changes with its entries, which follow it.
        Ok(entries.pop().map(|entry| entry.path))
    }

    /// Returns the entries that are not as `source` has them, after `renames`.
    async fn without_copies_of(
        &self,
        source: &RemoteTree,
        renames: &RenameMap,
        entries: Vec<EntryDiff>,
    ) -> Result<Vec<EntryDiff>> {
        let former = |entry: &EntryDiff| {
            renames
                .former_path(&entry.path)
                .unwrap_or(entry.path.clone())
        };
        let paths = Vec::from_iter(entries.iter().map(former));
        let originals = source.find_all(&paths).await?;
        let paths = Vec::from_iter(paths.iter().map(|path| source.path(path).ok()));
        let in_source = paths.iter().zip(&originals);
        let in_source = in_source.map(|(path, it)| path.as_ref().zip(it.as_ref().ok()?.as_ref()));
        let in_source = in_source.collect();
        let in_target = entries.iter().map(EntryDiff::new_entry).collect();
        let (wanted, found) = try_join(
            source.xattrs_of(in_source),
            self.target.xattrs_of(in_target),
        )
        .await?;
        let xattrs = wanted.into_iter().zip(found);
        let originals = paths.into_iter().zip(originals);
        let mut others = Vec::new();
        for ((entry, (path, original)), (wanted, found)) in
            entries.into_iter().zip(originals).zip(xattrs)
        {
            let is_copy = match (original, wanted) {
                (Ok(original), Ok(wanted)) => {
                    self.is_copy(&entry, found?, original.as_ref(), wanted)
                        && !self
                            .is_forged(&entry, source, path.as_ref().zip(original.as_ref()))
                            .await?
                }
                _ => false,
            };
            if !is_copy {
                others.push(entry);
            }
        }
        Ok(others)
    }

    /// Returns whether a file that looks like a copy has other bytes. The writer of a version chooses its
    /// time and its hash, but not its author. So only a new version of another user is read.
    async fn is_forged(
        &self,
        entry: &EntryDiff,
        source: &RemoteTree,
        original: Option<(&DfsPath, &EntryInfo)>,
    ) -> Result<bool> {
        let (Some((copy_path, EntryInfo::File(copy))), Some((path, EntryInfo::File(original)))) =
            (entry.new_entry(), original)
        else {
            return Ok(false);
        };
        if copy.author == self.mapper.caller
            || entry.is_same_version()
            || copy.kind() != Kind::File
            || copy.size == 0
            || have_verified_hashes(copy, original)
        {
            return Ok(false);
        }
        let options = GetOptions::default();
        let wanted = match original.hash() {
            None => Box::pin(download_hash(&source.client, path, original, &options)).await?,
            known => known,
        };
        let found = Box::pin(download_hash(
            &self.target.client,
            copy_path,
            copy,
            &options,
        ))
        .await?;
        Ok(found.is_none() || found != wanted)
    }

    /// Returns whether the new side of `entry` is what the mirror makes of `original`.
    fn is_copy(
        &self,
        entry: &EntryDiff,
        xattrs: Xattrs,
        original: Option<&EntryInfo>,
        original_xattrs: Xattrs,
    ) -> bool {
        let original = original
            .filter(|it| is_dir(it) == is_dir(entry.info()) && self.mapper.keeps(it.kind()));
        let (Some(copy), Some(original)) = (entry.new_info(), original) else {
            return match entry.new_info() {
                None => original.is_none_or(is_implicit),
                // Delete markers keep it if it cannot be hidden. Its entries have their own checks.
                Some(EntryInfo::Dir(dir)) => {
                    dir.has_markers() || dir.stats.junctions > 0 && entry.old.is_some()
                }
                Some(_) => false,
            };
        };
        let mut wanted = self
            .mapper
            .wanted(attrs_of(original), original.kind(), original_xattrs)
            .changes;
        // A copy that is not certain to get its group has fewer rights.
        let narrowed = mode_without_group(wanted.mode.set);
        if !self.mapper.is_admin && (narrowed ^ attrs_of(copy).mode) & SHARED_RIGHTS == 0 {
            wanted.mode.set = narrowed;
        }
        let mut temporary_bits = self.mapper.missing_rights(wanted.mode.set);
        let has_content = match (copy, original) {
            (EntryInfo::File(copy), EntryInfo::File(original)) => {
                // An edited file has no hash to compare, and the mirror writes only entire files.
                let is_edited = copy.generation().version != copy.content_etag().version;
                may_be_copy(copy, original) && (entry.is_same_version() || !is_edited)
            }
            // It was created for a renamed entry, and has none of its attributes yet.
            (EntryInfo::Dir(copy), EntryInfo::Dir(_))
                if self.is_unfinished
                    && copy.attrs.mode & SHARED_RIGHTS == 0
                    && copy.attrs.uid == self.mapper.caller =>
            {
                return true;
            }
            (EntryInfo::Dir(copy), EntryInfo::Dir(_)) => {
                temporary_bits |= SET_ID_BITS;
                // Pruning an implicit directory sets the time of its parent.
                let may_prune = matches!(entry.old_info(), Some(EntryInfo::Dir(old)) if old.stats.implicit_dirs > 0);
                if self.is_unfinished || may_prune || !self.mapper.controls(&copy.attrs) {
                    wanted.mtime = None;
                }
                if self.is_unfinished {
                    wanted.mode.set &= copy.attrs.mode | !SHARED_RIGHTS;
                }
                let mut trees = self.sources.iter().chain([self.target]);
                self.is_unfinished
                    || trees.any(|tree| tree.has_cluster_defaults(&entry.path))
                    || is_copied_policy(
                        own_policy(entry.new_info()),
                        own_policy(Some(original)),
                        own_policy(entry.old_info()),
                    )
            }
            _ => false,
        };
        if self.is_unfinished {
            wanted.mode.clear &= !temporary_bits;
        }
        has_content
            && self.mapper.lacking(&wanted, attrs_of(copy), xattrs) == AttrChanges::default()
    }
}

/// Returns whether the mirror makes `copy` of `original`. A target keeps the fields that it had
/// `before`, if the source sets none or the target rejects them.
fn is_copied_policy(copy: Policy, original: Policy, before: Policy) -> bool {
    let changed = PolicyFields::that_differ(&before, &copy);
    changed.without(PolicyFields::that_differ(&original, &copy)) == changed
}

/// Returns the relative path of an entry that `source` has created or removed since `base`, and `target`
/// has not. Directories count only if they are missing and not implicit: the target prunes empty ones,
/// and keeps those with delete markers that it cannot hide.
pub(super) async fn find_unapplied(
    base: Option<&RemoteTree>,
    source: &RemoteTree,
    target: &RemoteTree,
    mapper: &AttrMapper,
) -> Result<Option<DfsPath>> {
    let mut walk = DiffWalk::start(base, source, Arc::default()).await?;
    while let Some(entries) = walk.next_entries().await? {
        let mut entries = entries.into_iter().collect::<Result<Vec<_>>>()?;
        entries.retain(|it| mapper.keeps(it.info().kind()) && !is_implicit(it.info()));
        let paths = Vec::from_iter(entries.iter().map(|entry| entry.path.clone()));
        for (entry, copy) in entries.into_iter().zip(target.find_all(&paths).await?) {
            let is_unapplied = match copy? {
                None => entry.new.is_some(),
                Some(copy) => entry.new.is_none() && !is_dir(&copy) && !is_dir(entry.info()),
            };
            if is_unapplied {
                return Ok(Some(entry.path));
            }
        }
    }
    Ok(None)
}

/// Returns whether a directory has a setting in `old` that it lacks in `new`, and one in `target` too.
pub(super) async fn has_stale_setting(
    old: EarlierSource,
    new: &RemoteTree,
    target: &RemoteTree,
) -> Result<bool> {
    let mut walk = DiffWalk::start(Some(&old.tree), new, old.renames.into()).await?;
    while let Some(entries) = walk.next_entries().await? {
        // What the mirror cannot read, it has not copied.
        for entry in entries.into_iter().flatten() {
            let before = old.tree.settings_of(entry.old_entry()).await?;
            if before == DirSettings::default() {
                continue;
            }
            let wanted = new.settings_of(entry.new_entry()).await?;
            if !wanted.lacks_any_of(before) {
                continue;
            }
            let paths = [entry.path];
            if let Ok(Some(copy)) = target.find_all(&paths).await?.remove(0) {
                let path = target.path(&paths[0])?;
                if wanted.lacks_any_of(target.settings_of(Some((&path, &copy))).await?) {
                    return Ok(true);
                }
            }
        }
    }
    Ok(false)
}

/// Returns whether an entry has at most been renamed, or has other entries. Runs that have failed may
/// have left it as no source has it under its present name.
fn is_as_in_base(entry: &EntryDiff) -> bool {
    let state = |info: &EntryInfo| {
        let attrs = attrs_of(info);
        let mtime = (!is_dir(info)).then_some(attrs.mtime);
        let access = (attrs.uid, attrs.gid, attrs.mode, Acls::of(attrs));
        (
            attrs.id,
            access,
            mtime,
            attrs.xattrs,
            own_policy(Some(info)),
        )
    };
    let both = entry.old_info().zip(entry.new_info());
    both.is_some_and(|(old, new)| {
        (is_dir(new) || entry.is_same_version()) && state(old) == state(new)
    })
}

/// Returns false for the top of a new target, and for a directory that the walk only passes through.
fn needs_check(entry: &EntryDiff) -> bool {
    match (entry.old_info(), entry.new_info()) {
        (Some(EntryInfo::Dir(old)), Some(EntryInfo::Dir(new))) => {
            old.tag() != new.tag() || old.attrs.ctime != new.attrs.ctime
        }
        _ => !entry.path.is_root(),
    }
}
