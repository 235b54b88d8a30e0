//! Removes a tree that has directories of other users, entry by entry. Each subtree that the user
//! owns entirely still goes in one step.

use crate::client::{Client, Fs};
use crate::error::is_transient;
use crate::fs::walk::{TreeWalk, WalkOptions, WalkStep};
use crate::options::OpIds;
use crate::report::ChangeReport;
use crate::rpc::change::digest_of;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, Name, Precondition};
use dfs_proto::{Op, Removal};
use futures::future::BoxFuture;
use std::collections::BTreeSet;

/// Receives the error of each entry that stays.
type OnFailure<'a> = &'a (dyn Fn(&Error) + Sync);

/// Empties one directory.
struct Remover<'a> {
    client: &'a Client,
    purge: bool,
    on_failure: OnFailure<'a>,
    failed: u64,
}

impl<'a> Fs<'a> {
    /// Removes a file, or a directory with all that the user may remove below it: in one step if the
    /// shard accepts that, and otherwise entry by entry, which is not atomic. `on_failure` then gets
    /// the error of each entry that stays. With `purge`, nothing goes to the trash.
    ///
    /// # Errors
    /// As [`change`](Fs::change); `partial` if entries stay.
    pub async fn remove_tree(
        self,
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
    #[doc(hidden)]
    pub fn remove_by_entry(
        self,
        path: &'a DfsPath,
        purge: bool,
        ids: &'a OpIds,
        on_failure: &'a (dyn Fn(&Error) + Sync),
    ) -> BoxFuture<'a, Result<ChangeReport>> {
        Box::pin(async move {
            let ids = if ids.has_steps() {
                ids.part(digest_of(path))
            } else {
                OpIds::Automatic
            };
            let earlier = self
                .client
                .files()
                .earlier_reply(&ids, std::iter::once(path.clone()));
            if earlier.await?.is_none() {
                // Otherwise the walk would empty the tree, and only then fail.
                self.client.snapshots().ensure_none_in(path).await?;
                let mut remover = Remover {
                    client: self.client,
                    purge,
                    on_failure,
                    failed: 0,
                };
                remover.empty(path).await?;
                if remover.failed > 0 {
                    let why = format!("not removed (failures below it: {})", remover.failed);
                    let error = Error::new(Code::Partial, why).at(path);
                    return Err(
                        error.hint("ask their owners or an administrator to remove the rest")
                    );
                }
            }
            self.change(remove(path, Removal::EmptyDir, purge), &ids)
                .await
        })
    }
}

impl Remover<'_> {
    async fn empty(&mut self, top: &DfsPath) -> Result<()> {
        let options = WalkOptions {
            on_demand: true,
            ..WalkOptions::default()
        };
        let mut walk = self.client.fs().walk(top, options);
        // For each open subdirectory, the number of failures before the walk entered it.
        let mut failed_before = Vec::new();
        while let Some(step) = walk.next().await {
            match step {
                WalkStep::Page => self.remove_page(&mut walk).await?,
                WalkStep::Entry(entry) => {
                    // It is a directory now, even if it was listed as a file.
                    walk.enter(&entry.name, entry.path);
                    failed_before.push(self.failed);
                }
                WalkStep::Leave(dir) => {
                    let is_empty = failed_before.pop() == Some(self.failed);
                    if is_empty {
                        self.remove_all(&[dir], Removal::EmptyDir).await?;
                    }
                }
                WalkStep::Failed(error) if walk.dir() == top => return Err(*error),
                WalkStep::Failed(error) => self.fail(*error)?,
            }
        }
        Ok(())
    }

    /// Removes the entries of the current page, and keeps in it only the directories to empty.
    async fn remove_page(&mut self, walk: &mut TreeWalk) -> Result<()> {
        let dir = walk.dir().clone();
        let mut paths = Vec::new();
        for (name, _) in walk.page() {
            match dir.join(name) {
                Ok(path) => paths.push(path),
                Err(error) => self.fail(error)?,
            }
        }
        let subdirs = self.remove_all(&paths, Removal::Tree).await?;
        walk.page().retain(|(name, _)| subdirs.contains(name));
        Ok(())
    }

    /// Removes entries, and returns the names of the directories that must be emptied first.
    async fn remove_all(&mut self, paths: &[DfsPath], what: Removal) -> Result<BTreeSet<Name>> {
        let mut subdirs = BTreeSet::new();
        let purge = self.purge;
        for paths in paths.chunks(BATCH_ITEMS_MAX) {
            let ops = paths.iter().map(|path| remove(path, what, purge)).collect();
            let results = self.client.fs().change_many(ops, &OpIds::Automatic).await?;
            for (path, result) in paths.iter().zip(results) {
                match result {
                    Ok(_) => {}
                    Err(error) if error.is(Reason::NotOwnerOfTree) => subdirs.extend(path.name()),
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
