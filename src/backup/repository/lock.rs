//! Lock files, which keep a prune apart from backups. A process first writes its lock and then lists
//! the others, so of two that conflict, at least one sees the other. A lock never expires by time.
//!
//! A lock is an empty file whose name says everything, so that a prune can take one on a full disk.

use crate::repository::files::{LOCKS, Repository};
use crate::repository::process::{Liveness, ProcessIdentity, host_name};
use dfs_core::config::units::human_duration;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::WallTime;
use futures::future::BoxFuture;
use std::fmt;
use std::time::Duration;

/// How often and how long a shared lock waits for a conflicting one to go. A prune does not wait, so
/// a backup wins if both start together.
const SHARED_RETRIES: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// One lock file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepositoryLock {
    /// A prune's lock, which tolerates no other.
    pub is_exclusive: bool,
    pub host: String,
    pub created: WallTime,
    pub(super) process: ProcessIdentity,
    /// The id of the holder's key; 0: none. Different ones conflict, so that only one key can
    /// initialize a repository.
    key_id: u64,
    unique: u64,
}

impl RepositoryLock {
    /// Parses the name of a file in `locks/`.
    pub fn parse(name: &str) -> Option<RepositoryLock> {
        let mut fields = name.split('_');
        let is_exclusive = fields.next()? == "exclusive";
        let host = fields.next()?.to_owned();
        let mut number = || u64::from_str_radix(fields.next()?, 16).ok();
        let lock = RepositoryLock {
            is_exclusive,
            host,
            created: WallTime(number()? as i64),
            process: ProcessIdentity {
                machine: number()?,
                boot: number()?,
                namespace: number()?,
                pid: number()?,
                start_ticks: number()?,
            },
            key_id: number()?,
            unique: number()?,
        };
        (lock.name() == format!("{LOCKS}/{name}")).then_some(lock)
    }

    /// Returns the holder's process id on its host.
    pub fn pid(&self) -> u64 {
        self.process.pid
    }

    /// Returns whether the holder still runs, as far as this machine can tell.
    pub fn liveness(&self) -> Liveness {
        self.process.liveness(self.created)
    }

    /// Returns the name within the repository.
    pub(super) fn name(&self) -> String {
        let mode = if self.is_exclusive {
            "exclusive"
        } else {
            "shared"
        };
        let numbers = [
            self.created.0 as u64,
            self.process.machine,
            self.process.boot,
            self.process.namespace,
            self.process.pid,
            self.process.start_ticks,
            self.key_id,
            self.unique,
        ];
        let numbers = numbers.map(|number| format!("{number:x}")).join("_");
        format!("{LOCKS}/{mode}_{}_{numbers}", self.host)
    }

    fn conflicts_with(&self, other: &RepositoryLock) -> bool {
        self != other && (self.is_exclusive || other.is_exclusive || self.key_id != other.key_id)
    }
}

impl fmt::Display for RepositoryLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let work = if self.is_exclusive {
            "a prune"
        } else {
            "a backup or verification"
        };
        write!(f, "{work} (process {} on {})", self.pid(), self.host)
    }
}

impl Repository {
    /// Returns all locks.
    pub fn locks(&self) -> BoxFuture<'_, Result<Vec<RepositoryLock>>> {
        Box::pin(async move {
            // A first backup may have died before it wrote the config.
            if self.exists().await.is_ok() {
                let locks = self.list_locks().await?;
                if !locks.is_empty() {
                    return Ok(locks);
                }
            }
            self.open().await.map(|()| Vec::new())
        })
    }

    /// Removes a lock. If its holder still runs, it fails before it commits or deletes more.
    pub async fn remove_lock(&self, lock: &RepositoryLock) -> Result<()> {
        self.storage.delete(&lock.name()).await
    }

    /// Removes the locks of this handle's operations whose futures were dropped.
    pub async fn release_locks(&self) {
        let names = self.held_locks.lock().clone();
        for name in names {
            self.release(&name).await;
        }
    }

    /// Takes a lock, and removes those of processes that have provably ended.
    ///
    /// # Errors
    /// `locked`, naming the holder of a conflicting lock.
    pub(super) async fn lock(&self, is_exclusive: bool) -> Result<RepositoryLock> {
        let lock = RepositoryLock {
            is_exclusive,
            host: host_name(),
            created: self.env.clock.wall(),
            process: ProcessIdentity::current(),
            key_id: self.key().map_or(0, |key| u64::from_be_bytes(key.id().0)),
            unique: self.env.rng.u64(),
        };
        self.held_locks.lock().push(lock.name());
        if let Err(error) = self.acquire(&lock).await {
            // Read-only storage rejects this too, and the first error says why.
            let _ = self.remove_lock(&lock).await;
            self.held_locks.lock().retain(|name| *name != lock.name());
            return Err(error);
        }
        Ok(lock)
    }

    /// Removes an own lock. A failure is only logged, because the work under the lock is done.
    pub(super) async fn release(&self, name: &str) {
        if let Err(error) = self.storage.delete(name).await {
            tracing::warn!("the repository stays locked: {error}");
        }
        self.held_locks.lock().retain(|held| held != name);
    }

    /// Fails with `locked` if the lock was removed.
    pub(super) async fn ensure_held(&self, lock: &RepositoryLock) -> Result<()> {
        if self.list_locks().await?.contains(lock) {
            return Ok(());
        }
        let error = Error::new(Code::Locked, "this command's lock was removed while it ran");
        Err(error.at(self.location()).hint("run it again"))
    }

    async fn acquire(&self, lock: &RepositoryLock) -> Result<()> {
        self.put(&lock.name(), Vec::new()).await?;
        let mut retries = if lock.is_exclusive { 0 } else { SHARED_RETRIES };
        while let Some(holder) = self.find_conflict(lock).await? {
            if retries == 0 {
                return Err(self.locked_by(&holder));
            }
            retries -= 1;
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Ok(())
    }

    async fn find_conflict(&self, lock: &RepositoryLock) -> Result<Option<RepositoryLock>> {
        for other in self.list_locks().await? {
            if other.liveness() == Liveness::Ended {
                let removed = self.remove_lock(&other).await;
                // A key that may not delete can still back up.
                if lock.conflicts_with(&other) {
                    removed?;
                }
            } else if lock.conflicts_with(&other) {
                return Ok(Some(other));
            }
        }
        Ok(None)
    }

    async fn list_locks(&self) -> Result<Vec<RepositoryLock>> {
        let files = self.storage.list(LOCKS).await?;
        Ok(files
            .iter()
            .filter_map(|(name, _)| RepositoryLock::parse(name))
            .collect())
    }

    fn locked_by(&self, holder: &RepositoryLock) -> Error {
        let age_ms = self.env.clock.wall().0.saturating_sub(holder.created.0);
        let age = human_duration(Duration::from_millis(age_ms.max(0) as u64));
        let hint = match holder.liveness() {
            Liveness::Unknown => "wait until it ends, or run `dfs backup unlock` if it has died",
            _ => "wait until it ends",
        };
        let message = format!("the repository was locked {age} ago by {holder}");
        Error::new(Code::Locked, message)
            .at(self.location())
            .hint(hint)
    }
}
