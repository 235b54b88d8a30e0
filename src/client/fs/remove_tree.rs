//! Removes a tree that has directories of other users, entry by entry. Each subtree that the user
//! owns entirely still goes in one step.

use crate::client::Client;
use crate::error::is_transient;
use crate::fs::list::Pages;
use crate::options::{ListOptions, OpIds};
use crate::report::ChangeReport;
use crate::rpc::change::digest_of;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, Precondition};
use dfs_proto::{Op, Removal};

/// Receives the error of each entry that stays.
type OnFailure<'a> = &'a (dyn Fn(&Error) + Sync);

/// A depth-first walk, which holds one page for each level.
struct Remover<'a> {
    client: &'a Client,
    purge: bool,
    on_failure: OnFailure<'a>,
    failed: u64,
}

/// A directory that is being emptied.
struct Level {
    dir: DfsPath,
    pages: Pages,
    /// The directories of the last page that must be emptied too.
    subdirs: Vec<DfsPath>,
    /// The number of failures before the walk entered it.
    failed_before: u64,
}

impl Client {
    /// Removes a file, or a directory with all that the user may remove below it: in one step if the
    /// shard accepts that, and otherwise as [`remove_by_entry`](Client::remove_by_entry) does. With
    /// `purge`, nothing goes to the trash.
    ///
    /// # Errors
    /// As [`change`](Client::change) and [`remove_by_entry`](Client::remove_by_entry).
    pub async fn remove_tree(
        &self,
        path: &DfsPath,
        purge: bool,
        ids: &OpIds,
        on_failure: &(dyn Fn(&Error) + Sync),
    ) -> Result<ChangeReport> {
        match self.change(remove(path, Removal::Tree, purge), ids).await {
            Err(error) if error.is(Reason::NotOwnerOfTree) => {
                self.remove_by_entry(path, purge, ids, on_failure).await
            }
            removed => removed,
        }
    }

    /// Empties a directory as far as permissions allow, and then removes it. This is not atomic, and
    /// each entry goes to the trash of its own directory. `on_failure` gets the error of each entry
    /// that stays. Once the directory is removed, repeating the call under its id changes nothing.
    ///
    /// # Errors
    /// `partial` if entries stay; the error of listing or removing `path` itself; `unavailable`.
    pub async fn remove_by_entry(
        &self,
        path: &DfsPath,
        purge: bool,
        ids: &OpIds,
        on_failure: &(dyn Fn(&Error) + Sync),
    ) -> Result<ChangeReport> {
        let ids = match ids.has_steps() {
            true => ids.part(digest_of(path)),
            false => OpIds::Automatic,
        };
        let earlier = self.earlier_reply(&ids, std::iter::once(path.clone()));
        if earlier.await?.is_none() {
            let mut remover = Remover {
                client: self,
                purge,
                on_failure,
                failed: 0,
            };
            remover.empty(path).await?;
            if remover.failed > 0 {
                let why = format!("not removed (failures below it: {})", remover.failed);
                let error = Error::new(Code::Partial, why).at(path);
                return Err(error.hint("ask their owners or an administrator to remove the rest"));
            }
        }
        self.change(remove(path, Removal::EmptyDir, purge), &ids)
            .await
    }
}

impl Remover<'_> {
    async fn empty(&mut self, top: &DfsPath) -> Result<()> {
        let mut levels = vec![self.enter(top.clone())];
        while let Some(mut level) = levels.pop() {
            if let Some(subdir) = level.subdirs.pop() {
                levels.extend([level, self.enter(subdir)]);
                continue;
            }
            match level.pages.next_page().await {
                Ok(Some(page)) => {
                    let mut paths = Vec::new();
                    for (name, _) in &page.entries {
                        match level.dir.join(name) {
                            Ok(path) => paths.push(path),
                            Err(error) => self.fail(error)?,
                        }
                    }
                    level.subdirs = self.remove_all(&paths, Removal::Tree).await?;
                    levels.push(level);
                }
                Ok(None) if levels.is_empty() || self.failed > level.failed_before => {}
                Ok(None) => drop(self.remove_all(&[level.dir], Removal::EmptyDir).await?),
                Err(error) if levels.is_empty() => return Err(error),
                Err(error) => self.fail(error)?,
            }
        }
        Ok(())
    }

    fn enter(&self, dir: DfsPath) -> Level {
        Level {
            pages: self.client.list(&dir, ListOptions::default()),
            dir,
            subdirs: Vec::new(),
            failed_before: self.failed,
        }
    }

    /// Removes entries, and returns the directories that must be emptied first.
    async fn remove_all(&mut self, paths: &[DfsPath], what: Removal) -> Result<Vec<DfsPath>> {
        let (mut subdirs, purge) = (Vec::new(), self.purge);
        for paths in paths.chunks(BATCH_ITEMS_MAX) {
            let ops = paths.iter().map(|path| remove(path, what, purge)).collect();
            let results = self.client.change_many(ops, &OpIds::Automatic).await?;
            for (path, result) in paths.iter().zip(results) {
                match result {
                    Ok(_) => {}
                    Err(error) if error.is(Reason::NotOwnerOfTree) => subdirs.push(path.clone()),
                    Err(error) => self.fail(error)?,
                }
            }
        }
        Ok(subdirs)
    }

    /// Reports an entry that stays. A transient error ends the walk, because each further entry
    /// would wait for the same timeout.
    fn fail(&mut self, error: Error) -> Result<()> {
        if is_transient(&error) {
            return Err(error);
        }
        if error.code != Code::NotFound {
            self.failed += 1;
            (self.on_failure)(&error);
        }
        Ok(())
    }
}

fn remove(path: &DfsPath, what: Removal, purge: bool) -> Op {
    Op::Remove {
        path: path.clone(),
        what,
        precondition: Precondition::Any,
        purge,
    }
}
