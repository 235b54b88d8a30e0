//! Passes the advisory locks of an owner to another process of the same user.
//!
//! A lease belongs to a user and an id, not to a connection, so the cluster takes no part. Both processes
//! must have the same clock.

use crate::client::Locks;
use crate::lock::expansion::Activity;
use crate::lock::lease::{self, Lease};
use crate::lock::ranges::{RangeLocks, State};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, FileId, LeaseId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A [`RangeLocks`] on its way to another process.
#[derive(Serialize, Deserialize)]
pub struct SavedLocks {
    file: FileId,
    ttl: Duration,
    path: DfsPath,
    id: LeaseId,
    /// `None`: the owner holds no range.
    lease: Option<lease::State>,
    is_in_doubt: bool,
}

impl RangeLocks {
    /// Returns what another process needs to continue. This one must then neither use nor drop the locks.
    ///
    /// # Errors
    /// The lock is expanded, which ends when the client's delegations are returned.
    #[doc(hidden)]
    pub async fn save(&self) -> Result<SavedLocks> {
        let RangeLocks {
            client: _,
            file,
            ttl,
            state,
            changing,
        } = self;
        let is_in_doubt = *changing.lock().await;
        let State {
            path,
            id,
            lease,
            activity: _,
            expansion,
        } = &*state.lock();
        if expansion.is_some() {
            return Err(Error::unavailable("its lock is still expanded").at(path));
        }
        Ok(SavedLocks {
            file: *file,
            ttl: *ttl,
            path: path.clone(),
            id: *id,
            lease: lease.as_ref().map(|(lease, _)| lease.state()),
            is_in_doubt,
        })
    }
}

impl Locks<'_> {
    /// Continues to hold and renew the locks of another process. Dropping the result releases them.
    #[doc(hidden)]
    pub fn restore(self, saved: SavedLocks) -> RangeLocks {
        let resume = |state| Lease::resume(self.client, state, saved.ttl);
        let state = State {
            path: saved.path,
            id: saved.id,
            lease: saved.lease.map(resume),
            activity: Activity::default(),
            expansion: None,
        };
        RangeLocks {
            client: self.client.clone(),
            file: saved.file,
            ttl: saved.ttl,
            state: state.into(),
            changing: saved.is_in_doubt.into(),
        }
    }
}
