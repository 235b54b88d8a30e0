//! The settings of the directories into which one command copies. A copy by reference reserves no
//! upload, so it must ask for them.

use crate::api::error::is_transient;
use crate::client::Client;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, Policy, ReadLevel, Redundancy, Settings};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// Directories in one cache: those of eight concurrent batches.
const DIRS_MAX: usize = 4_096;
/// How long a running command may miss the change of a policy.
const TTL: Duration = Duration::from_secs(10);

/// Caches the settings of directories. Concurrent lookups of one directory share a request.
#[derive(Default)]
pub(crate) struct PolicyCache(Mutex<BTreeMap<DfsPath, Arc<CachedSettings>>>);

struct CachedSettings {
    requested: Instant,
    settings: OnceCell<Settings>,
}

impl PolicyCache {
    /// Returns the settings in effect in a directory. Fails like `Fs::stat`.
    pub(crate) fn settings_in<'a>(
        &'a self,
        client: &'a Client,
        dir: &'a DfsPath,
    ) -> BoxFuture<'a, Result<Settings>> {
        Box::pin(async move {
            let read = || async {
                let policies = client.fs().policies(dir, ReadLevel::Linearizable).await;
                policies
                    .map(|all| Policy::inherited(all.into_iter().map(|(_, own)| own)).settings())
            };
            let entry = self.entry(dir);
            entry.settings.get_or_try_init(read).await.copied()
        })
    }

    /// Returns how many lost owners each chunk of a new file at `path` must survive. The nearest
    /// directory that exists decides, because the write may create the others. A caller who may write under
    /// a grant, but not see that directory, gets `usize::MAX`, and so shares no chunk.
    ///
    /// # Errors
    /// Only transient ones. The write reports what else is wrong with the path.
    pub(crate) async fn tolerance_at(&self, client: &Client, path: &DfsPath) -> Result<usize> {
        let mut next = path.parent();
        while let Some(dir) = next {
            match self.settings_in(client, &dir).await {
                Ok(settings) => return Ok(settings.redundancy.tolerance()),
                Err(error) if is_transient(&error) => return Err(error),
                Err(error) if error.code == Code::Denied => return Ok(usize::MAX),
                Err(_) => next = dir.parent(),
            }
        }
        Ok(Redundancy::DEFAULT.tolerance())
    }

    fn entry(&self, dir: &DfsPath) -> Arc<CachedSettings> {
        let mut dirs = self.0.lock();
        if let Some(entry) = dirs.get(dir).filter(|it| it.requested.elapsed() < TTL) {
            return entry.clone();
        }
        if dirs.len() == DIRS_MAX {
            dirs.clear();
        }
        let entry = Arc::new(CachedSettings {
            requested: Instant::now(),
            settings: OnceCell::new(),
        });
        dirs.insert(dir.clone(), entry.clone());
        entry
    }
}
