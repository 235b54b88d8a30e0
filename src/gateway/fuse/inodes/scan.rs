//! Scans an exported directory for the ids that have no known path. All handles share one scan, which
//! also fills the index.

use super::export::Export;
use super::state::Inodes;
use dfs_client::types::{DfsPath, FileId, Kind};
use dfs_client::{Code, EventKind, Reason, Result, WalkOptions, WalkStep, Watch, WatchOptions};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// A pause lasts this many times as long as the scan before it, so invented handles add little load.
const PAUSE_FACTOR: u32 = 4;
/// Interval between writes to the index, and the pause after a failed scan.
const TICK: Duration = Duration::from_secs(1);
/// The changes of the tree that are examined after a walk, and the silence that ends them.
const EVENTS_MAX: usize = 100_000;
const QUIET_AFTER: Duration = Duration::from_millis(200);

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
        let options = WatchOptions {
            from: None,
            recursive: true,
        };
        let mut watch = self.client.fs().watch(&root, options).await?;
        self.walk(export, &root).await?;
        self.visit_renames(export, &mut watch).await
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

    async fn visit_renames(&self, export: &Export, watch: &mut Watch) -> Result<()> {
        let mut until = self.now();
        for _ in 0..EVENTS_MAX {
            let Ok(event) = timeout(QUIET_AFTER, watch.next()).await else {
                break;
            };
            let event = match event {
                Err(error) if error.code == Code::HistoryGone => break,
                event => event?,
            };
            if let EventKind::Rename { kind, .. } = event.kind {
                self.visit(export, event.id, event.path.clone()).await;
                if kind == Kind::Dir {
                    match self.walk(export, &event.path).await {
                        // It has moved on, so a later event names it.
                        Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => {
                            until = self.now();
                        }
                        walked => walked?,
                    }
                }
            }
            if event.time > until {
                break;
            }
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
        let mut pause = took.saturating_sub(QUIET_AFTER) * PAUSE_FACTOR;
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
