//! Finds changes of a mirror's target that the mirror has not made. Only the entries that differ
//! from the target's base are read, and each must be a copy of that entry in a snapshot of the source.

use crate::snapshot::diff::attrs::{AttrMapper, SHARED_RIGHTS};
use crate::snapshot::diff::compare::{
    attrs_of, has_markers, is_dir, is_implicit, may_be_copy, own_policy,
};
use crate::snapshot::diff::tree::RemoteTree;
use crate::snapshot::diff::walk::{DiffStep, DiffWalk, EntryDiff};
use dfs_core::error::Result;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, Policy, SET_ID_BITS, Xattrs};
use dfs_proto::{AttrChanges, EntryInfo};
use futures::future::{BoxFuture, try_join};

/// The check of one state of the target.
pub(super) struct TargetCheck<'a> {
    /// The live tree or a snapshot.
    pub(super) target: &'a RemoteTree,
    /// The snapshots of the source from which its entries may come.
    pub(super) sources: &'a [RemoteTree],
    /// A run may have been interrupted, so entries may lack the attributes that are set last.
    pub(super) is_unfinished: bool,
    pub(super) mapper: &'a AttrMapper,
}

impl<'a> TargetCheck<'a> {
    /// Returns the relative path of an entry that another writer has changed since the target's
    /// snapshot `base`; without one, since the target was empty.
    ///
    /// # Errors
    /// Also those of listing any directory of the target that has changed.
    pub(super) fn find_foreign_change(
        self,
        base: Option<&'a RemoteTree>,
    ) -> BoxFuture<'a, Result<Option<DfsPath>>> {
        Box::pin(async move {
            let mut walk = DiffWalk::start(base, self.target).await?;
            let mut steps = walk.next_steps(BATCH_ITEMS_MAX).await?;
            while !steps.is_empty() {
                let (next, foreign) =
                    try_join(walk.next_steps(BATCH_ITEMS_MAX), self.find_in(steps)).await?;
                if foreign.is_some() {
                    return Ok(foreign);
                }
                steps = next;
            }
            Ok(None)
        })
    }

    async fn find_in(&self, steps: Vec<DiffStep>) -> Result<Option<DfsPath>> {
        let mut entries = Vec::new();
        for step in steps {
            match step {
                DiffStep::Entry(entry) if needs_check(&entry) => entries.push(*entry),
                DiffStep::Entry(_) | DiffStep::Leave(_) => {}
                DiffStep::Failed(error) => return Err(*error),
            }
        }
        for source in self.sources {
            entries = self.without_copies_of(source, entries).await?;
        }
        // Name the last one: the time of a directory changes with its entries, which follow it.
        Ok(entries.pop().map(|entry| entry.path))
    }

    /// Returns the entries that are not as `source` has them.
    async fn without_copies_of(
        &self,
        source: &RemoteTree,
        entries: Vec<EntryDiff>,
    ) -> Result<Vec<EntryDiff>> {
        let paths = Vec::from_iter(entries.iter().map(|entry| entry.path.clone()));
        let originals = source.find_all(&paths).await?;
        let mut in_source = Vec::new();
        let mut in_target = Vec::new();
        for (entry, original) in entries.iter().zip(&originals) {
            in_source.push((&entry.path, original.as_ref().ok().and_then(Option::as_ref)));
            in_target.push((&entry.path, entry.new.as_ref()));
        }
        let (wanted, found) = try_join(
            source.xattrs_of(in_source),
            self.target.xattrs_of(in_target),
        )
        .await?;
        let xattrs = wanted.into_iter().zip(found);
        let mut others = Vec::new();
        for ((entry, original), (wanted, found)) in entries.into_iter().zip(originals).zip(xattrs) {
            let is_copy = match (original, wanted) {
                (Ok(original), Ok(wanted)) => self.is_copy(&entry, found?, original, wanted),
                _ => false,
            };
            if !is_copy {
                others.push(entry);
            }
        }
        Ok(others)
    }

    /// Returns whether the new side of `entry` is what the mirror makes of `original`.
    fn is_copy(
        &self,
        entry: &EntryDiff,
        xattrs: Xattrs,
        original: Option<EntryInfo>,
        original_xattrs: Xattrs,
    ) -> bool {
        let original = original
            .filter(|it| is_dir(it) == is_dir(entry.info()) && self.mapper.keeps(it.kind()));
        let (Some(copy), Some(original)) = (&entry.new, &original) else {
            return match &entry.new {
                None => original.as_ref().is_none_or(is_implicit),
                // Delete markers keep it, perhaps in a child shard. Its entries have their own checks.
                Some(EntryInfo::Dir(dir)) => {
                    dir.has_markers() || dir.stats.junctions > 0 && entry.old.is_some()
                }
                Some(_) => false,
            };
        };
        let mut wanted = self.mapper.wanted(original, original_xattrs).changes;
        let mut temporary_bits = self.mapper.missing_rights(wanted.mode.set);
        let has_content = match (copy, original) {
            (EntryInfo::File(copy), EntryInfo::File(original)) => {
                // An edited file has no hash to compare, and the mirror writes only entire files.
                let is_edited = copy.generation().version != copy.content_etag().version;
                may_be_copy(copy, original) && (entry.is_same_version || !is_edited)
            }
            (EntryInfo::Dir(copy), EntryInfo::Dir(_)) => {
                temporary_bits |= SET_ID_BITS;
                // Pruning an implicit directory sets the time of its parent.
                let may_prune =
                    matches!(&entry.old, Some(EntryInfo::Dir(old)) if old.stats.implicit_dirs > 0);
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
                        own_policy(entry.new.as_ref()),
                        own_policy(Some(original)),
                        own_policy(entry.old.as_ref()),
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

/// Returns whether the mirror makes `copy` of `original`. A target that rejects a redundancy or a
/// compression keeps the one that it had `before`.
fn is_copied_policy(copy: Policy, mut original: Policy, before: Policy) -> bool {
    if copy.redundancy == before.redundancy {
        original.redundancy = before.redundancy;
    }
    if copy.compression == before.compression {
        original.compression = before.compression;
    }
    copy == original
}

/// Returns the relative path of an entry that has changed in `source` since `base`, and is missing
/// in `target`. Implicit directories do not count, because the target prunes the empty ones.
pub(super) async fn find_missing_entry(
    base: Option<&RemoteTree>,
    source: &RemoteTree,
    target: &RemoteTree,
) -> Result<Option<DfsPath>> {
    let mut walk = DiffWalk::start(base, source).await?;
    loop {
        let steps = walk.next_steps(BATCH_ITEMS_MAX).await?;
        if steps.is_empty() {
            return Ok(None);
        }
        let mut paths = Vec::new();
        for step in steps {
            match step {
                DiffStep::Entry(entry) if entry.new.is_some() && !is_implicit(entry.info()) => {
                    paths.push(entry.path);
                }
                DiffStep::Entry(_) | DiffStep::Leave(_) => {}
                DiffStep::Failed(error) => return Err(*error),
            }
        }
        let copies = target.find_all(&paths).await?;
        for (path, copy) in paths.into_iter().zip(copies) {
            if copy?.is_none() {
                return Ok(Some(path));
            }
        }
    }
}

/// Returns whether a live tree is versioned, or has delete markers in a versioned subdirectory.
pub(super) async fn may_have_markers(tree: &RemoteTree) -> Result<bool> {
    let is_versioned = tree.client.versioning().state(&tree.root).await?.is_some();
    Ok(is_versioned || has_markers(&tree.stat_dir(&DfsPath::root()).await?))
}

/// Returns false for the top of a new target, and for a directory that the walk only passes through.
fn needs_check(entry: &EntryDiff) -> bool {
    match (&entry.old, &entry.new) {
        (Some(EntryInfo::Dir(old)), Some(EntryInfo::Dir(new))) => {
            old.tag() != new.tag() || old.attrs.ctime != new.attrs.ctime
        }
        _ => !entry.path.is_root(),
    }
}
