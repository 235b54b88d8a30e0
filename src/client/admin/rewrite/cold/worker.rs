//! The worker that takes turns with the directories whose run is due, one at a time.

use crate::admin::rewrite::cold::host::ConverterHost;
use crate::admin::rewrite::cold::metrics;
use crate::admin::rewrite::cold::schedule::is_due;
use crate::admin::rewrite::cold::turn::{Turn, TurnContext};
use dfs_core::error::{Code, Result};
use dfs_core::types::DfsPath;
use dfs_env::Env;
use dfs_env::worker::{Errors, Runner, Worker};
use dfs_proto::ConversionCounts;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use std::sync::Arc;
use std::time::Duration;

/// How often the worker looks for a directory that is due. That reads only memory.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The wait after a record could not be read or stored, which leaves its directory due.
const FAILURE_PAUSE: Duration = Duration::from_secs(5);

/// Converts the cold files below the directories of one node's shards.
pub struct ColdConverter {
    env: Env,
    host: Arc<dyn ConverterHost>,
    totals: Mutex<ConversionCounts>,
}

impl ColdConverter {
    /// Creates the converter of a node.
    pub fn new(env: Env, host: Arc<dyn ConverterHost>) -> Arc<ColdConverter> {
        let totals = Mutex::default();
        Arc::new(ColdConverter { env, host, totals })
    }

    /// Converts until the future is dropped, which is safe at any time.
    pub fn run(self: &Arc<Self>, runner: &Runner) -> BoxFuture<'static, ()> {
        runner.run::<ConversionWorker>(self)
    }

    /// Adds its metrics to a scrape.
    pub fn register(&self, registry: &mut Registry) {
        let totals = *self.totals.lock();
        metrics::register(registry, totals, &self.host.cold_dirs());
    }

    fn due_dirs(&self) -> Vec<DfsPath> {
        let now = self.env.clock.wall();
        let dirs = self.host.cold_dirs().into_iter();
        let due = dirs.filter(|dir| is_due(dir, now));
        due.map(|dir| dir.path).collect()
    }

    async fn take_turn(&self, path: &DfsPath, errors: &Errors) -> Result<()> {
        let client = self.host.client().await?;
        // The node's list may not have the newest record yet.
        let dir = client.fs().conversion(path).await?;
        let Some(dir) = dir.filter(|dir| is_due(dir, self.env.clock.wall())) else {
            return Ok(());
        };
        let cx = TurnContext {
            host: &self.host,
            client: &client,
            errors,
            totals: &self.totals,
        };
        Turn::new(&cx, dir).take().await
    }
}

#[derive(Default)]
struct ConversionWorker {
    has_failed: bool,
}

impl Worker for ConversionWorker {
    type Component = ColdConverter;
    const NAME: &'static str = "conversion";

    async fn wait(&mut self, converter: &Arc<ColdConverter>) {
        if std::mem::take(&mut self.has_failed) {
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
        converter.env.wait_for_tick(POLL_INTERVAL).await;
    }

    async fn work(&mut self, converter: &Arc<ColdConverter>, errors: &Errors) {
        for path in converter.due_dirs() {
            match converter.take_turn(&path, errors).boxed().await {
                // The directory was removed or renamed meanwhile.
                Err(error) if error.code == Code::NotFound => {}
                Err(error) => {
                    tracing::warn!(dir = %path, %error, "cannot convert cold files");
                    errors.record(&format!("{path}: {}", error.message));
                    self.has_failed = true;
                }
                Ok(()) => {}
            }
        }
    }

    fn queue_length(converter: &ColdConverter) -> Option<u64> {
        Some(converter.due_dirs().len() as u64)
    }
}
