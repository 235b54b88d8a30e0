//! Stops the long work of a client whose result is no longer wanted.

use dfs_core::error::{Error, Result};
use std::sync::Arc;
use tokio::sync::SetOnce;

/// The signal for [`Client::with_cancellation`](crate::Client::with_cancellation). Clones share it.
#[derive(Clone, Debug, Default)]
pub struct Cancellation(Arc<SetOnce<Error>>);

impl Cancellation {
    /// Makes the work fail with `cause`, which must not be an error that is retried.
    pub fn cancel(&self, cause: Error) {
        // The first cause stays.
        let _ = self.0.set(cause);
    }

    /// Checks that the work may go on.
    ///
    /// # Errors
    /// The cause of the cancellation.
    pub fn check(&self) -> Result<()> {
        self.0.get().cloned().map_or(Ok(()), Err)
    }

    /// Waits for the cancellation.
    pub async fn cancelled(&self) {
        self.0.wait().await;
    }
}
