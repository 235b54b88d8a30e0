//! Returns all delegations for a while, so that another process can take the client's place.

use super::api::Delegations;
use dfs_core::error::Result;

impl Delegations<'_> {
    /// Commits the queue, returns all delegations, and takes none until [`resume`](Self::resume).
    ///
    /// # Errors
    /// As for [`flush`](Self::flush).
    pub async fn suspend(self) -> Result<()> {
        let Some(holder) = self.0 else {
            return Ok(());
        };
        holder.update(|state, _| {
            state.is_closed = true;
            state.leases.end_all();
        });
        let returned = holder
            .wait_until(|state| state.leases.held.is_empty() && state.leases.requested.is_empty());
        holder.in_time(returned).await?;
        self.flush().await
    }

    /// Undoes [`suspend`](Self::suspend), whether or not that has completed.
    pub fn resume(self) {
        if let Some(holder) = self.0 {
            holder.update(|state, _| state.is_closed = false);
        }
    }
}
