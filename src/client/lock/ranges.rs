//! Advisory locks on byte ranges, as `fcntl` and `flock` need them.

use crate::client::{Client, Locks};
use crate::error::is_transient;
use crate::lock::lease::{Lease, Renewer, renew};
use crate::lock::send::millis;
use crate::rpc::call::Destination;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, FileId, LeaseId};
use dfs_proto::call::client as call;
use dfs_proto::{ByteRange, LeaseOp, LockInfo, LockToken, RangeMode};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The advisory locks of one owner on one file, such as those of a process.
///
/// As in POSIX, a new lock replaces the owner's locks on the same bytes, and the locks stop only
/// other advisory locks, never a read or a change. They follow the file when it is renamed.
/// Deadlocks are not detected.
///
/// All ranges share one lease, which is renewed in the background and ends with the last range.
/// [`FileHandle::commit_under`](crate::FileHandle::commit_under) commits only while it lasts. Once
/// it is lost, every call fails until [`reclaim`](RangeLocks::reclaim) or
/// [`unlock_all`](RangeLocks::unlock_all). Dropping the value releases all ranges in the background.
///
/// A change has an unknown outcome if it fails with `may_have_happened`, or if its future is dropped.
/// It may then take effect later. Such an unlock or shared lock therefore loses the lease.
pub struct RangeLocks {
    client: Client,
    file: FileId,
    ttl: Duration,
    state: Mutex<State>,
    /// Held while a change is in flight, but not while it waits for another owner. True if
    /// there is no lease, but a change of unknown outcome may have started one.
    changing: tokio::sync::Mutex<bool>,
}

/// Loses a lease when it is dropped, unless the change that might weaken its ranges has an outcome.
struct InDoubt<'a>(Option<&'a Lease>);

impl Drop for InDoubt<'_> {
    fn drop(&mut self) {
        if let Some(lease) = self.0 {
            let why = "the outcome of a change of its ranges is unknown";
            lease.lose(&Error::unavailable(why));
        }
    }
}

struct State {
    /// The path of the file while there is no lease, which knows its own.
    path: DfsPath,
    /// The id of the lease, or of the next one.
    id: LeaseId,
    lease: Option<(Arc<Lease>, Renewer)>,
}

impl Locks<'_> {
    /// Returns a new owner of advisory locks on the file with this id, which is at `path`. Sends no
    /// request. `ttl` is as in [`LockOptions`](crate::LockOptions).
    pub fn ranges(self, path: &DfsPath, file: FileId, ttl: Duration) -> RangeLocks {
        RangeLocks {
            client: self.client.clone(),
            file,
            ttl,
            state: Mutex::new(State {
                path: path.clone(),
                id: LeaseId(self.client.env().rng.bytes16()),
                lease: None,
            }),
            changing: tokio::sync::Mutex::default(),
        }
    }
}

impl RangeLocks {
    /// Locks a range if no other owner holds or awaits a conflicting one (`F_SETLK`).
    ///
    /// # Errors
    /// `locked` with `Reason::RangeLocked` if one does, and with `Reason::LeaseLost` once the lease
    /// is lost; `not_found` or `conflict` if the file is not at its path. After `unavailable` the
    /// range may or may not be locked; repeat the call, or unlock all.
    pub async fn try_lock(&self, range: ByteRange, mode: RangeMode) -> Result<()> {
        self.set(range, Some(mode)).await
    }

    /// Locks a range, and waits for its turn until `give_up` completes (`F_SETLKW`). An owner that
    /// already holds a range waits only for holders, not for other waiters. Fails like
    /// [`try_lock`](RangeLocks::try_lock).
    pub async fn lock(
        &self,
        range: ByteRange,
        mode: RangeMode,
        give_up: impl Future<Output = ()>,
    ) -> Result<()> {
        let op = || self.op(self.token(), range, Some(mode));
        let attempt = || self.try_lock(range, mode);
        self.locks().in_turn(op, attempt, give_up).await
    }

    /// Unlocks a range, whether or not it is locked. Fails like [`try_lock`](RangeLocks::try_lock).
    pub async fn unlock(&self, range: ByteRange) -> Result<()> {
        self.set(range, None).await
    }

    /// Unlocks all ranges, as closing a file does. The owner can lock again afterwards, even if this
    /// fails.
    ///
    /// # Errors
    /// `not_found` if the lease had already ended. After any other error it ends with its TTL.
    pub async fn unlock_all(&self) -> Result<()> {
        let mut is_in_doubt = self.changing.lock().await;
        match self.end_lease() {
            Some(lease) => lease.release().await,
            None => self.settle(&mut is_in_doubt).await,
        }
    }

    /// Returns another owner's lock that conflicts with this one, if any (`F_GETLK`).
    pub async fn query(&self, range: ByteRange, mode: RangeMode) -> Result<Option<LockInfo>> {
        let op = self.op(self.token(), range, Some(mode));

        let path = op.path().clone();
        let query = call::BlockingLock(op.clone());
        let lock = self
            .locks()
            .query_lock(Destination::Path(op.route_key()), query)
            .await;
        lock.map_err(|error| error.at(&path))
    }

    /// Tells the owner that its file has been renamed. An owner that holds a range also finds out by
    /// itself, with its next change or renewal.
    pub fn set_path(&self, path: DfsPath) {
        let mut state = self.state.lock();
        if let Some((lease, _)) = &state.lease {
            let mut grant = lease.grant();
            grant.token.path = path.clone();
            lease.confirm(grant);
        }
        state.path = path;
    }

    /// Returns the token of the lease, even if it is lost. `None`: the owner holds no range.
    pub fn token(&self) -> Option<LockToken> {
        self.lease().map(|lease| lease.grant().token)
    }

    /// Checks, without a request, that the owner may still rely on its ranges.
    ///
    /// # Errors
    /// `locked`, with the cause, once the lease is lost.
    pub fn ensure_held(&self) -> Result<()> {
        (self.lease()).map_or(Ok(()), |lease| lease.remaining().map(drop))
    }

    /// Returns whether the lease is lost only because it was not renewed in time, as in an outage.
    pub fn is_expired(&self) -> bool {
        self.lease().is_some_and(|lease| lease.is_expired())
    }

    /// Takes an [expired](RangeLocks::is_expired) lease again, with its ranges and its token. The shard
    /// grants that only if no other owner has had a conflicting lock in between.
    ///
    /// # Errors
    /// `unavailable` if it may succeed later. After a rejection the lease stays lost.
    pub async fn reclaim(&self) -> Result<()> {
        let _changing = self.changing.lock().await;
        let Some(expired) = self.lease().filter(|lease| lease.is_expired()) else {
            return self.ensure_held();
        };
        let reclaimed = async {
            let grant = renew(&self.client, &expired.grant(), self.ttl).await?;
            Lease::start(&self.client, grant, self.ttl).await
        };
        let reclaimed = reclaimed.await.inspect_err(|error| {
            if !is_transient(error) {
                expired.lose(error);
            }
        })?;
        if let Some((_, renewer)) = self.state.lock().lease.replace(reclaimed) {
            renewer.stop();
        }
        Ok(())
    }

    /// Makes an expired lease stay lost.
    pub fn abandon(&self) {
        if let Some(lease) = self.lease().filter(|lease| lease.is_expired()) {
            lease.lose(&Reason::LeaseLost.into());
        }
    }

    fn locks(&self) -> Locks<'_> {
        self.client.locks()
    }

    fn lease(&self) -> Option<Arc<Lease>> {
        let state = self.state.lock();
        state.lease.as_ref().map(|(lease, _)| lease.clone())
    }

    /// Stops renewing the lease and returns it. The next one gets another id, so that no delayed
    /// request can affect it.
    fn end_lease(&self) -> Option<Arc<Lease>> {
        let mut state = self.state.lock();
        let (lease, renewer) = state.lease.take()?;
        renewer.stop();
        state.path = lease.grant().token.path;
        state.id = LeaseId(self.client.env().rng.bytes16());
        Some(lease)
    }

    fn op(&self, held: Option<LockToken>, range: ByteRange, mode: Option<RangeMode>) -> LeaseOp {
        let state = self.state.lock();
        LeaseOp::SetRange {
            fence: held.as_ref().map(|token| token.fence),
            path: held.map_or_else(|| state.path.clone(), |token| token.path),
            file: self.file,
            id: state.id,
            range,
            mode,
            ttl_ms: millis(self.ttl),
        }
    }

    /// Ends the lease that a change of unknown outcome may have started. The next one gets another
    /// id, so that it does not inherit that range. If this fails, the range ends with its TTL.
    async fn settle(&self, is_in_doubt: &mut bool) -> Result<()> {
        if !std::mem::take(is_in_doubt) {
            return Ok(());
        }
        let unlock = self.op(None, ByteRange::ALL, None);
        self.state.lock().id = LeaseId(self.client.env().rng.bytes16());
        match self.locks().send_lease_op(unlock).await {
            Err(error) if !matches!(error.code, Code::NotFound | Code::Conflict) => Err(error),
            _ => Ok(()),
        }
    }

    async fn set(&self, range: ByteRange, mode: Option<RangeMode>) -> Result<()> {
        let mut is_in_doubt = self.changing.lock().await;
        let Some(lease) = self.lease() else {
            self.settle(&mut is_in_doubt).await?;
            *is_in_doubt = true;
            let op = self.op(None, range, mode);
            let sent = self.locks().send_lease_op(op).await;
            if let Some(grant) = sent.inspect_err(|error| *is_in_doubt = error.may_have_happened)? {
                let lease = Lease::start(&self.client, grant, self.ttl).await?;
                self.state.lock().lease = Some(lease);
            }
            *is_in_doubt = false;
            return Ok(());
        };
        lease.remaining()?;
        let grant = lease.grant();
        let op = |token| self.op(Some(token), range, mode);
        let note_loss = |error: &Error| {
            if error.is(Reason::LeaseLost) {
                lease.lose(error);
            }
        };
        let mut in_doubt = InDoubt((mode != Some(RangeMode::Exclusive)).then_some(&*lease));
        let sent = self.locks().send_for_lease(&grant, op).await;
        if !sent.as_ref().is_err_and(|error| error.may_have_happened) {
            in_doubt.0 = None;
        }
        match sent.inspect_err(note_loss)? {
            Some(grant) => lease.confirm(grant),
            None => drop(self.end_lease()),
        }
        Ok(())
    }
}

impl std::fmt::Debug for RangeLocks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RangeLocks")
            .field("file", &self.file)
            .field("token", &self.token())
            .finish_non_exhaustive()
    }
}
