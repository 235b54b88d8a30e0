//! Returns all delegations for a while, so that another process can take the client's place.

use super::api::Delegations;
use super::losses::UnreportedLosses;
use dfs_core::error::Result;
use serde::{Deserialize, Serialize};

/// What the next process must still report of the changes that this one has lost.
#[derive(Default, Serialize, Deserialize)]
pub struct SavedLosses {
    unreported: UnreportedLosses,
    lost_changes: u64,
}

impl SavedLosses {
    /// Returns whether a call must still fail for one of them.
    pub fn are_unreported(&self) -> bool {
        let it = &self.unreported;
        !(it.paths.is_empty() && it.ids.is_empty() && it.incomplete.is_empty())
    }
}

impl Delegations<'_> {
    /// Commits the queue, returns all delegations, and takes none until [`resume`](Self::resume).
    ///
    /// # Errors
    /// As for [`drain`](Self::drain).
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
        self.drain().await
    }

    /// Undoes [`suspend`](Self::suspend), whether or not that has completed.
    pub fn resume(self) {
        if let Some(holder) = self.0 {
            holder.update(|state, _| state.is_closed = false);
        }
    }

    /// Completes once [`take_lost`](Self::take_lost) has nothing to return.
    pub async fn losses_taken(self) {
        if let Some(holder) = self.0 {
            holder.wait_until(|it| it.losses.new.is_empty()).await;
        }
    }

    /// Returns `None` while [`take_lost`](Self::take_lost) has something to return.
    pub fn save_losses(self) -> Option<SavedLosses> {
        let Some(holder) = self.0 else {
            return Some(SavedLosses::default());
        };
        holder.locked(|state, _| {
            state.losses.new.is_empty().then(|| SavedLosses {
                unreported: state.losses.save(),
                lost_changes: state.stats.lost_changes,
            })
        })
    }

    /// Continues with the losses of another process.
    pub fn restore_losses(self, saved: SavedLosses) {
        if let Some(holder) = self.0 {
            holder.locked(|state, _| {
                state.losses.restore(saved.unreported);
                state.stats.lost_changes += saved.lost_changes;
            });
        }
    }
}
