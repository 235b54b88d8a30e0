//! Starts and ends a directory that one side has, or both.
//!
//! A directory of the source is created before its entries, and gets its attributes after them,
//! because each change in it sets its modification time. A directory that only the target has is
//! emptied entry by entry, and then removed if nothing stayed, not even a delete marker.

use crate::api::error::{has_versions, markers_in_the_way};
use crate::local::Dir;
use crate::sync::compare::Rules;
use crate::sync::item::{Item, is_dir};
use crate::sync::listing::Listings;
use crate::sync::options::Direction;
use crate::sync::report::SyncChange;
use crate::sync::run::{Directory, Run, Scope, Task, Work, occupy};
use crate::transfer::report::NotKept;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::Kind;
use dfs_proto::EntryInfo;
use std::ffi::OsString;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// An open local directory, with its names and the precision of its times in nanoseconds.
type LocalListing = (Arc<Dir>, Vec<OsString>, u32);

impl Run<'_> {
    /// Lists the sides that are directories, and only then changes the target. So a source that
    /// cannot be read changes nothing.
    pub(super) async fn enter(&self, scope: &Scope, mut item: Item) -> Result<Vec<Task>> {
        let (listed, mut listings) =
            tokio::try_join!(self.list_local(&item), self.list_remote(&item))?;
        let mut local = None;
        let mut rules = self.rules;
        if let Some((dir, names, time_step_ns)) = listed {
            local = Some(dir);
            listings.local = names.into();
            rules.time_step_ns = time_step_ns;
        }
        let (source, target) = item.states(self.direction);
        let is_new = !is_dir(target);
        if let Some(mode) = source.filter(|_| is_new).map(|source| source.plain_mode) {
            if target.is_some() && !self.remove(scope, slice::from_ref(&item)).await? {
                return Ok(Vec::new());
            }
            if (self.begin(scope, SyncChange::Mkdir, slice::from_ref(&item))).await {
                local = self.target.make_dir(&mut item, mode).await?.or(local);
                self.count(SyncChange::Mkdir, NotKept::default());
            }
        }
        let dir = Directory {
            parent: scope.clone(),
            item,
            local,
            rules,
            is_touched: is_new.into(),
            is_occupied: false.into(),
            has_markers: false.into(),
        };
        let scope = Some(Arc::new(dir));
        Ok(vec![Work::List(Box::new(listings)).within(&scope)])
    }

    async fn list_local(&self, item: &Item) -> Result<Option<LocalListing>> {
        if !is_dir(item.local.as_ref()) {
            return Ok(None);
        }
        let entry = item.entry().clone();
        let may_unlock = self.direction == Direction::Pull && !self.options.dry_run;
        let list = move || {
            let read = |dir: Arc<Dir>| {
                let names = dir.names()?;
                let time_step_ns = dir.child(".".into()).time_step_ns();
                Ok(Some((dir, names, time_step_ns)))
            };
            match entry.open_dir().and_then(read) {
                // An earlier sync may have given the directory a mode that locks its owner out.
                Err(error) if may_unlock => entry.open_locked_dir().ok_or(error).and_then(read),
                listed => listed,
            }
        };
        self.client.env().run_blocking(list).await
    }

    async fn list_remote(&self, item: &Item) -> Result<Listings> {
        match item.info.as_ref().filter(|_| is_dir(item.remote.as_ref())) {
            Some(info) => {
                Listings::of_remote(self.client, item.path.clone()?, info.id(), self.started).await
            }
            None => Ok(Listings::default()),
        }
    }

    /// Ends a directory, after all its entries.
    pub(super) async fn finish(&self, scope: &Scope, dir: Directory) -> Result<Vec<Task>> {
        let source = dir.item.states(self.direction).0;
        let has_source = source.is_some();
        if is_dir(source) {
            return self.set_dir_attrs(scope, dir).await.map(|()| Vec::new());
        }
        if dir.is_occupied.into_inner() {
            occupy(scope);
            return if has_source {
                Err(self.in_the_way(&dir.item))
            } else {
                Ok(Vec::new())
            };
        }
        let had_markers =
            matches!(&dir.item.info, Some(EntryInfo::Dir(info)) if info.has_markers());
        if !had_markers && !dir.has_markers.into_inner() {
            match self.remove(scope, slice::from_ref(&dir.item)).await {
                Err(error) if has_versions(&error) => {}
                is_gone => {
                    let copy =
                        (is_gone? && has_source).then(|| Work::Copy(vec![dir.item]).within(scope));
                    return Ok(copy.into_iter().collect());
                }
            }
        }
        if let Some(parent) = scope {
            parent.has_markers.store(true, Ordering::Relaxed);
        }
        if has_source {
            return Err(markers_in_the_way().at(dir.item.target_name(self.direction)));
        }
        Ok(Vec::new())
    }

    async fn set_dir_attrs(&self, scope: &Scope, dir: Directory) -> Result<()> {
        let rules = &dir.rules;
        let remote = dir.item.remote.as_ref().filter(|it| it.kind == Kind::Dir);
        let is_foreign = remote.is_some_and(|it| it.owner.0 != rules.user.0);
        if self.direction == Direction::Push && is_foreign && !rules.is_privileged && !rules.archive
        {
            // A shared directory keeps the attributes that its owner has chosen.
            return Ok(());
        }
        let differs = has_other_attrs(&dir.item, self.direction, rules);
        if differs {
            (self.begin(scope, SyncChange::Update, slice::from_ref(&dir.item))).await;
        }
        let is_due = !self.options.dry_run && (differs || dir.is_touched.into_inner());
        if let Some(local) = dir.local.filter(|_| is_due) {
            let not_kept = self.target.finish_dir(dir.item, local).await?;
            let mut report = self.tally.report.lock();
            report.updated += u64::from(differs);
            report.not_kept += not_kept;
        }
        Ok(())
    }

    /// Returns the error for a target that stays, although only one side is a directory.
    pub(super) fn in_the_way(&self, item: &Item) -> Error {
        let message = if is_dir(item.states(self.direction).0) {
            "it is not a directory, but the source is one"
        } else {
            "it is a directory, but the source is not"
        };
        let error = Error::new(Code::Conflict, message).hint(if self.options.delete {
            "remove what is left in it"
        } else {
            "use --delete to replace it"
        });
        error.at(item.target_name(self.direction))
    }
}

/// Returns whether the target was a directory already, with other attributes than its source.
fn has_other_attrs(item: &Item, direction: Direction, rules: &Rules) -> bool {
    match item.states(direction) {
        (Some(source), target @ Some(found)) if is_dir(target) => {
            !rules.has_same_attrs(source, found)
        }
        _ => false,
    }
}
