//! Waits until the cluster view is saved, for a change that must not outlast it in a crash.

use crate::cluster::view::ViewCache;
use dfs_core::error::{Error, Result};
use dfs_env::Env;
use std::time::Duration;

/// About one sync of a hard disk.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Five seconds, after which the disk counts as hung.
const POLLS_MAX: u32 = 500;

impl ViewCache {
    /// Returns once the current view or a newer one is durable.
    ///
    /// # Errors
    /// `unavailable` if the disk is full, failing or hung. The log has the cause.
    pub async fn save_now(&self, env: &Env) -> Result<()> {
        let version = self.current().cluster.version;
        let is_saved = || self.pending_save.lock().saved >= version;
        if !is_saved() {
            self.save_in_background(env);
        }
        for _ in 0..POLLS_MAX {
            if is_saved() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(Error::unavailable(format!(
            "cannot write {}",
            self.path.display()
        )))
    }
}
