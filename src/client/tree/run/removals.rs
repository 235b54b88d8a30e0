//! Removes what only the target has, and ends directories.
//!
//! A directory is emptied entry by entry, and then removed if nothing stayed.

use crate::api::error::{has_versions, left_alone, markers_in_the_way};
use crate::transfer::report::TreeChange;
use crate::tree::directory::{Directory, Item, Scope, note_stale_entry, update};
use crate::tree::entry::Pair;
use crate::tree::keep::Verb;
use crate::tree::plan::Removals;
use crate::tree::run::copier::{Copier, Work};
use crate::tree::run::planner::Pass;
use crate::tree::walk::{Side, Step};
use dfs_core::error::Result;

impl Copier<'_> {
    /// Returns an entry that the source lacks, if it is to be removed now.
    pub(super) fn admit_removal(&self, item: Item, pass: Pass) -> Result<Option<Item>> {
        let Some(target) = &item.pair.target else {
            return Ok(None);
        };
        let stays = match self.rules.removals {
            Removals::Never => true,
            Removals::AtOnce => false,
            // A device stays, because the user could not create it again.
            Removals::Last if !self.mapper.keeps(target.kind) => true,
            Removals::Last if pass == Pass::Main => {
                self.deferred.lock().removals.push(item);
                return Ok(None);
            }
            Removals::Last => self.must_stay(&item.scope, &item.pair),
        };
        if stays {
            update(&item.scope, |dir| dir.is_occupied = true);
        } else if target.is_recent {
            let name = self.target_side.name(&item.pair.path);
            self.tally.fail(&item.scope, left_alone().at(name))?;
        } else {
            return Ok(Some(item));
        }
        Ok(None)
    }

    /// Returns whether an entry must stay, because the source may have it under a path that has failed.
    pub(super) fn must_stay(&self, scope: &Scope, pair: &Pair) -> bool {
        let must_stay = self.may_lack_replacement(scope, pair);
        if must_stay {
            note_stale_entry(scope);
        }
        must_stay
    }

    fn may_lack_replacement(&self, scope: &Scope, pair: &Pair) -> bool {
        let (Some(base), Some(target)) = (self.base, &pair.target) else {
            return false;
        };
        if !base.is_complete && pair.base.is_none() && self.tally.may_be_missing(None) {
            // An earlier run has left it, and no search for renames can find its source.
            return true;
        }
        let former = self.renamed.map.former_path(&pair.path);
        match former.and_then(|it| self.source_renames.present_path(&it)) {
            Some(path) if path != pair.path => self.tally.may_be_missing(Some(&path)),
            // The search for renames leaves out hard links, and what it cannot read.
            _ if target.link.is_some() => scope
                .as_ref()
                .is_some_and(|it| it.state.lock().has_failures),
            _ => {
                let was_moved = target.attrs.created.wall_time() <= base.time;
                self.rules.keep.verb == Verb::Rollback
                    && was_moved
                    && self.tally.may_be_missing(None)
            }
        }
    }

    /// Tells [`must_stay`](Self::must_stay) what a base that the target does not match has at these paths.
    pub(super) async fn look_up_in_base(&self, steps: &mut [Step]) -> Result<()> {
        let base = self.base.filter(|it| !it.is_complete);
        let Some(base) = base.filter(|_| self.tally.may_be_missing(None)) else {
            return Ok(());
        };
        let mut pairs = Vec::new();
        let mut paths = Vec::new();
        for step in steps {
            if let Step::Enter(pair) | Step::Leaf(pair) = step
                && let Some(former) = self.renamed.map.former_path(&pair.path)
            {
                pairs.push(pair);
                paths.push(former);
            }
        }
        let found = Side::cluster(&base.source).look_up(paths).await?;
        for (pair, found) in pairs.into_iter().zip(found) {
            pair.base = found.ok().flatten().map(Box::new);
        }
        Ok(())
    }

    /// Removes files and empty directories from the target. Returns whether each is gone.
    pub(super) async fn remove(&self, items: &[Item]) -> Result<Vec<bool>> {
        for item in items {
            self.tally.announce(TreeChange::Delete, &item.pair.path);
        }
        self.touch(items.iter().map(|item| &item.scope).collect())
            .await?;
        if self.rules.dry_run || items.is_empty() {
            return Ok(vec![true; items.len()]);
        }
        let mut are_gone = Vec::with_capacity(items.len());
        for (item, result) in items.iter().zip(self.target.remove(items).await?) {
            are_gone.push(result.is_ok());
            match result {
                Ok(()) => self.tally.count(TreeChange::Delete),
                Err(error) if has_versions(&error) => self.keep_for_markers(item)?,
                Err(error) => self.tally.fail(&item.scope, error)?,
            }
        }
        Ok(are_gone)
    }

    /// Leaves a directory with delete markers that cannot be hidden, which is no failure unless a file needs its name.
    fn keep_for_markers(&self, dir: &Item) -> Result<()> {
        update(&dir.scope, |parent| parent.has_markers = true);
        if dir.pair.source.is_none() {
            return Ok(());
        }
        let name = self.target_side.name(&dir.pair.path);
        self.tally.fail_item(dir, markers_in_the_way().at(name))
    }

    /// Ends directories, after all their entries. Returns the copies of files that take their names.
    pub(super) async fn finish(&self, dirs: Vec<Directory>) -> Result<Vec<Work>> {
        let (copies, others): (Vec<_>, _) = dirs
            .into_iter()
            .partition(|it| it.pair.source_dir().is_some());
        if !self.rules.dry_run && !copies.is_empty() {
            self.target.finish(&copies).await?;
        }
        let mut empty = Vec::new();
        let mut files = Vec::new();
        for Directory {
            parent,
            pair,
            state,
            ..
        } in others
        {
            let state = state.into_inner();
            let item = Item::new(parent, pair);
            if item.pair.target_dir().is_none() {
                // An interrupted run has removed it.
                files.extend(item.pair.source.is_some().then_some(item));
                continue;
            }
            if state.is_occupied && item.pair.source.is_some() {
                self.tally.fail_item(&item, self.in_the_way(&item.pair))?;
            } else if state.is_occupied {
                update(&item.scope, |dir| dir.is_occupied = true);
            } else if state.has_markers {
                self.keep_for_markers(&item)?;
            } else {
                empty.push(item);
            }
        }
        let are_gone = self.remove(&empty).await?;
        for (mut item, is_gone) in empty.into_iter().zip(are_gone) {
            if is_gone && item.pair.source.is_some() {
                item.pair.target = None;
                item.pair.base = None;
                files.push(item);
            }
        }
        let mut admitted = Vec::new();
        for item in files {
            admitted.extend(self.admit_file(item)?);
        }
        Ok(self.work_for(admitted))
    }
}
