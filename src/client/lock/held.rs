//! The leases that make up one lock of the command line or the HTTP API.
//!
//! The name is locked first, so two locks on one path exclude each other even if a directory appears
//! there in between. If the path is a directory, its entries are locked next. Only they are locked
//! for `/`, and for a user who may not write to the parent directory.

use crate::client::Client;
use crate::lock::guard::{LockGuard, LockOptions};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{DfsPath, ReadLevel, WallTime};
use dfs_proto::{EntryInfo, Held, LockScope, LockToken};
use futures::future::{join_all, select_all};
use std::pin::pin;
use std::time::Duration;

/// How long a failing caller tries to release its lock.
const ABANDON_TIMEOUT: Duration = Duration::from_secs(2);

/// Interval between checks of a lock for which the user may not queue.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// A lock on a path: on its name and, for a directory, on its entries. Its leases, of which there is
/// at least one, are being renewed.
pub struct HeldLock(Vec<LockGuard>);

impl HeldLock {
    /// Locks a path, and waits for it until `give_up` completes.
    pub async fn acquire(
        client: &Client,
        path: &DfsPath,
        ttl: Duration,
        give_up: impl Future<Output = ()>,
    ) -> Result<HeldLock> {
        let give_up = futures::FutureExt::shared(give_up);
        let lock = async |scope| {
            let wait = Duration::MAX;
            let options = LockOptions { scope, ttl, wait };
            client
                .locks()
                .acquire_unless(path, &options, give_up.clone())
                .await
        };
        let is_dir = async || match client.fs().stat(path, ReadLevel::Linearizable).await {
            Err(error) if error.code == Code::NotFound => Ok(false),
            info => info.map(|info| matches!(info, EntryInfo::Dir(_))),
        };
        let mut held = HeldLock(Vec::new());
        if !path.is_root() {
            match lock(LockScope::Name).await {
                Ok(name) => held.0.push(name),
                Err(error) if error.is(Reason::NoParentWritePermission) && is_dir().await? => {
                    await_lock_on_name(client, path, give_up.clone()).await?;
                }
                Err(error) => return Err(error),
            }
        }
        let needs_entries = if held.0.is_empty() {
            Ok(true)
        } else {
            is_dir().await
        };
        let entries = match needs_entries {
            Ok(true) => lock(LockScope::Entries).await,
            Ok(false) => return Ok(held),
            Err(error) => Err(error),
        };
        match entries {
            Ok(entries) => held.0.push(entries),
            Err(error) => return Err(held.abandon(error).await),
        }
        match held.remaining() {
            Ok(_) => Ok(held),
            Err(error) => Err(held.abandon(error).await),
        }
    }

    /// Renews the lock that these tokens name. There must be at least one.
    pub async fn renew(client: &Client, tokens: &[LockToken], ttl: Duration) -> Result<HeldLock> {
        let mut held = HeldLock(Vec::new());
        for token in tokens {
            match client.locks().renew(token, ttl).await {
                Ok(guard) => held.0.push(guard),
                Err(error) => {
                    // The token's owner may try again.
                    held.detach();
                    return Err(error);
                }
            }
        }
        Ok(held)
    }

    /// Returns the token of each lease.
    pub fn tokens(&self) -> Vec<LockToken> {
        self.0.iter().map(LockGuard::token).collect()
    }

    /// For a directory, returns the fence of its entries, which every holder locks.
    pub fn fence(&self) -> u64 {
        self.0.last().expect("a lock has a lease").fence()
    }

    /// See [`LockGuard::expires`].
    pub fn expires(&self) -> WallTime {
        let all = self.0.iter().map(LockGuard::expires);
        all.min().expect("a lock has a lease")
    }

    /// See [`LockGuard::remaining`].
    pub fn remaining(&self) -> Result<Duration> {
        let mut all = self.0.iter().map(LockGuard::remaining);
        all.try_fold(Duration::MAX, |least, one| Ok(least.min(one?)))
    }

    /// Returns a future that completes when a lease is renewed after this call, or is lost.
    pub fn renewed(&self) -> impl Future<Output = ()> {
        let any = select_all(self.0.iter().map(|guard| Box::pin(guard.renewed())));
        async { drop(any.await) }
    }

    /// Stops renewing, and keeps the lock.
    pub fn detach(self) {
        self.0.into_iter().for_each(|guard| drop(guard.detach()));
    }

    /// Releases all leases.
    pub async fn release(self) -> Result<()> {
        let released = join_all(self.0.into_iter().map(LockGuard::release)).await;
        released.into_iter().collect()
    }

    /// Releases the lock that these tokens name. Fails like [`Locks::release`](crate::Locks::release).
    pub async fn unlock(client: &Client, tokens: &[LockToken]) -> Result<()> {
        let mut released = Ok(());
        for token in tokens.iter().rev() {
            // One lease that has ended must not keep the other from being released.
            released = released.and(client.locks().release(token).await);
        }
        released
    }

    /// Tries briefly to release the lock of a caller that fails with `error`, and returns that.
    pub async fn abandon<E>(self, error: E) -> E {
        let released = tokio::time::timeout(ABANDON_TIMEOUT, self.release()).await;
        if !matches!(released, Ok(Ok(()))) {
            tracing::debug!("cannot release the lock; it will expire");
        }
        error
    }
}

/// Waits while only the name of a directory is locked. Its holder took the lock before the directory
/// existed, so a lock on the entries would not exclude it.
async fn await_lock_on_name(
    client: &Client,
    path: &DfsPath,
    give_up: impl Future<Output = ()>,
) -> Result<()> {
    let both = [LockScope::Name, LockScope::Entries].map(|scope| (path.clone(), scope));
    let mut give_up = pin!(give_up);
    loop {
        let lock = match client
            .locks()
            .holders(&both, ReadLevel::Linearizable)
            .await?[..]
        {
            [Some(lock), None] if lock.held == Held::Lock(LockScope::Name) => lock,
            _ => return Ok(()),
        };
        if tokio::time::timeout(POLL_INTERVAL, &mut give_up)
            .await
            .is_ok()
        {
            let holder = lock.holder;
            let remaining_ms = lock.remaining_ms;
            return Err(Reason::Locked {
                holder,
                remaining_ms,
            }
            .at(path));
        }
    }
}
