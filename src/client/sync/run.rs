//! The tasks of a sync, and what they share.

use crate::api::error::{has_versions, is_transient};
use crate::client::Client;
use crate::local::Dir;
use crate::sync::compare::{Paired, Period, Rules};
use crate::sync::item::Item;
use crate::sync::listing::Listings;
use crate::sync::options::{Direction, SyncOptions};
use crate::sync::report::{SyncChange, Tally};
use crate::sync::target::Target;
use crate::transfer::progress::Progress;
use crate::transfer::report::NotKept;
use dfs_core::error::{Code, Error, Result};
use dfs_proto::EntryInfo;
use std::slice;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

/// One sync. Its methods are in the files of their steps.
pub(super) struct Run<'a> {
    pub(super) client: &'a Client,
    pub(super) direction: Direction,
    pub(super) options: &'a SyncOptions,
    pub(super) rules: Rules,
    pub(super) started: Instant,
    pub(super) target: Target<'a>,
    pub(super) tally: &'a Tally<'a>,
    /// Held while a file is downloaded to be hashed, because each such download has a window and
    /// a bandwidth limit of its own.
    pub(super) hashing: tokio::sync::Mutex<()>,
}

/// A directory in progress. Its tasks and subdirectories refer to it, and it is finished when the
/// last of them ends.
pub(super) struct Directory {
    pub(super) parent: Scope,
    pub(super) item: Item,
    /// `None` if the local side has no such directory.
    pub(super) local: Option<Arc<Dir>>,
    /// The rules for its entries.
    pub(super) rules: Rules,
    /// Its entries were changed, and so was its modification time.
    pub(super) is_touched: AtomicBool,
    /// An entry stays, or may have stayed, so that the target cannot be removed.
    pub(super) is_occupied: AtomicBool,
    /// A subdirectory stays because of its delete markers.
    pub(super) has_markers: AtomicBool,
}

/// The directory in which a task works; `None` for the root.
pub(super) type Scope = Option<Arc<Directory>>;

pub(super) struct Task {
    pub(super) scope: Scope,
    pub(super) work: Work,
}

pub(super) enum Work {
    /// Start a subdirectory.
    Enter(Box<Item>),
    /// Take the next batch of names.
    List(Box<Listings>),
    /// Inspect these names and act on them. The period is that of their remote listing.
    Compare(Vec<Paired<EntryInfo>>, Period),
    /// Compare the contents of these files and act on them.
    Verify(Vec<Item>),
    Copy(Vec<Item>),
    /// End a subdirectory.
    Finish(Box<Directory>),
}

impl Work {
    pub(super) fn within(self, scope: &Scope) -> Task {
        let scope = scope.clone();
        Task { scope, work: self }
    }
}

/// Notes that an entry of the target stays in its directory.
pub(super) fn occupy(scope: &Scope) {
    if let Some(dir) = scope {
        dir.is_occupied.store(true, Ordering::Relaxed);
    }
}

impl Run<'_> {
    /// Reports the failure of one entry. Returns it instead if the next would fail too: the retries
    /// of a transient error are used up, or the target is full.
    pub(super) fn fail(&self, scope: &Scope, error: Error) -> Result<()> {
        if is_transient(&error) || error.code == Code::NoSpace {
            return Err(error);
        }
        occupy(scope);
        self.tally.failed(&error);
        Ok(())
    }

    /// Announces a change of each item, and prepares their directory for it. Returns false if there
    /// is nothing more to do, because there are no items or this is a dry run.
    pub(super) async fn begin(&self, scope: &Scope, change: SyncChange, items: &[Item]) -> bool {
        for item in items {
            self.tally.progress.planned(change, &item.relative);
            if self.options.dry_run {
                self.count(change, NotKept::default());
            }
        }
        if self.options.dry_run || items.is_empty() {
            return false;
        }
        if let Some(dir) = scope.as_ref().filter(|_| change != SyncChange::Update) {
            dir.is_touched.store(true, Ordering::Relaxed);
            let mode = dir.item.local.as_ref().map(|found| found.mode);
            let is_read_only = mode.is_some_and(|mode| mode & 0o700 != 0o700);
            if let (Direction::Pull, Some(local), true) =
                (self.direction, dir.local.clone(), is_read_only)
            {
                let env = self.client.env();
                env.run_blocking(move || local.make_writable()).await;
            }
            if let Target::Remote(push) = &self.target
                && let Err(error) = push.make_writable(slice::from_ref(&dir.item)).await
            {
                self.tally.failed(&error);
            }
        }
        true
    }

    pub(super) fn count(&self, change: SyncChange, not_kept: NotKept) {
        self.tally.report.lock().count(change, not_kept);
    }

    /// Removes files and empty directories from the target. Returns whether all are gone.
    /// Delete markers in a directory are an error for the caller to handle.
    pub(super) async fn remove(&self, scope: &Scope, items: &[Item]) -> Result<bool> {
        let mut are_gone = true;
        if self.begin(scope, SyncChange::Delete, items).await {
            for removed in self.target.remove(items).await? {
                are_gone &= removed.is_ok();
                match removed {
                    Ok(()) => self.count(SyncChange::Delete, NotKept::default()),
                    Err(error) if has_versions(&error) => return Err(error),
                    Err(error) => self.fail(scope, error)?,
                }
            }
        }
        Ok(are_gone)
    }
}
