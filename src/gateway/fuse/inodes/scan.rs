//! Scans an exported directory for the ids that have no known path. All handles share one scan, which
//! also fills the index.

use super::export::Export;
use super::paths::is_stale;
use super::state::Inodes;
use dfs_client::types::{DfsPath, FileId, Kind, ReadLevel};
use dfs_client::{
    Cursor, EntryInfo, Error, EventKind, Reason, Result, WalkOptions, WalkStep, Watch, WatchOptions,
};
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// A pause lasts this many times as long as the scan before it, so invented handles add little load.
const PAUSE_FACTOR: u32 = 4;
/// Interval between writes to the index, and the pause after a failed scan.
const TICK: Duration = Duration::from_secs(1);
/// How long the renames after a walk may take. The scan then fails, and shows no file to be missing.
const CATCH_UP_MAX: Duration = Duration::from_secs(300);
/// A watch that is silent for this long has no more events, even if its cursor cannot be compared, as
/// after a merge of shards. It outlasts an election.
const SILENCE_MAX: Duration = Duration::from_secs(10);
const CURSOR_CHECK_INTERVAL: Duration = Duration::from_millis(10);

impl Inodes {
    /// Starts the background tasks of an exported mount. They end with it.
    pub(super) fn start_export(self: &Arc<Self>) {
        if let Some(export) = &self.export {
            let scans = run_scans(Arc::downgrade(self), export.searches.is_wanted.clone());
            self.env.spawn.spawn("export scan", Box::pin(scans));
            let flushes = run_flushes(Arc::downgrade(export));
            self.env.spawn.spawn("export index", Box::pin(flushes));
        }
    }

    /// Visits every entry that is below the mounted directory for the whole time. A walk misses those that
    /// move from a part that it has not reached to one that it has passed, so the renames are visited too.
    async fn scan(&self, export: &Export) -> Result<()> {
        self.fetch(self.root).await?;
        let root = self.path(self.root)?;
        let mut watch = self.watch(&root).await?;
        self.walk(export, &root).await?;
        let catch_up = async {
            loop {
                let end = self.watch(&root).await?.cursor();
                if self.visit_renames(export, &mut watch, &end).await? {
                    return Ok(());
                }
            }
        };
        let caught_up = timeout(CATCH_UP_MAX, catch_up).await;
        caught_up.unwrap_or_else(|_| Err(Error::unavailable("directories keep being renamed")))
    }

    async fn walk(&self, export: &Export, dir: &DfsPath) -> Result<()> {
        let mut walk = self.client.fs().walk(dir, WalkOptions::default());
        while let Some(step) = walk.try_next().await? {
            if let WalkStep::Entry(entry) = step {
                self.visit(export, entry.info.id(), entry.path).await;
            }
        }
        Ok(())
    }

    async fn watch(&self, root: &DfsPath) -> Result<Watch> {
        let options = WatchOptions {
            from: None,
            recursive: true,
        };
        self.client.fs().watch(root, options).await
    }

    /// Visits what was renamed before `end`. Returns false if an entry may have moved on, so that only a later
    /// event names it.
    async fn visit_renames(
        &self,
        export: &Export,
        watch: &mut Watch,
        end: &Cursor,
    ) -> Result<bool> {
        let mut moved_on = BTreeSet::new();
        let mut has_exchange = false;
        let mut silence = Duration::ZERO;
        while !has_reached(&watch.cursor(), end) && silence < SILENCE_MAX {
            // The cursor also advances without an event.
            let Ok(event) = timeout(CURSOR_CHECK_INTERVAL, watch.next()).await else {
                silence += CURSOR_CHECK_INTERVAL;
                continue;
            };
            silence = Duration::ZERO;
            let event = event?;
            let EventKind::Rename {
                from,
                kind,
                exchange,
            } = event.kind
            else {
                continue;
            };
            if exchange {
                // The event lacks the id of the other entry.
                has_exchange = true;
                match self.visit_tree(export, from).await {
                    Err(error) if is_stale(&error) => {}
                    visited => visited?,
                }
            }
            self.visit(export, event.id, event.path.clone()).await;
            if kind == Kind::Dir {
                moved_on.remove(&event.id);
                match self.walk(export, &event.path).await {
                    Err(error) if is_stale(&error) => _ = moved_on.insert(event.id),
                    walked => walked?,
                }
            }
        }
        Ok(moved_on.is_empty() && !has_exchange)
    }

    async fn visit_tree(&self, export: &Export, path: DfsPath) -> Result<()> {
        let info = self
            .client
            .fs()
            .stat(&path, ReadLevel::Linearizable)
            .await?;
        self.visit(export, info.id(), path.clone()).await;
        if let EntryInfo::Dir(_) = info {
            self.walk(export, &path).await?;
        }
        Ok(())
    }

    async fn visit(&self, export: &Export, id: FileId, path: DfsPath) {
        export.searches.saw(id, &path, self.start());
        if export.index.record(id, path) {
            export.index.flush().await;
        }
    }
}

fn has_reached(cursor: &Cursor, end: &Cursor) -> bool {
    let reached = cursor.revisions();
    (end.revisions().iter()).all(|(shard, end)| reached.get(shard).is_some_and(|at| at >= end))
}

async fn run_scans(inodes: Weak<Inodes>, is_wanted: Arc<Notify>) {
    loop {
        is_wanted.notified().await;
        let Some(inodes) = inodes.upgrade() else {
            return;
        };
        let export = inodes.export.as_ref().expect("only an export has the task");
        let mut wanted = export.searches.wanted();
        if wanted.is_empty() {
            continue;
        }
        let started = inodes.start();
        let scanned = inodes.scan(export).await;
        let took = inodes.start().saturating_sub(started);
        let mut pause = took * PAUSE_FACTOR;
        match scanned {
            Ok(()) => tracing::info!(?took, "scanned the export for unknown file handles"),
            Err(error) => {
                tracing::warn!(%error, "cannot scan the export for unknown file handles");
                pause = TICK;
                // Otherwise the mounted directory is gone, and all files with it.
                if !error.is(Reason::DirRemoved) && !error.is(Reason::OpenFileLost) {
                    wanted.clear();
                }
            }
        }
        inodes.counters.export_scans.inc();
        export.searches.finish(&wanted, inodes.start());
        drop(inodes);
        sleep(pause).await;
    }
}

async fn run_flushes(export: Weak<Export>) {
    loop {
        sleep(TICK).await;
        let Some(export) = export.upgrade() else {
            return;
        };
        export.index.flush().await;
    }
}
