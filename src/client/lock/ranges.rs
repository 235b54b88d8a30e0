//! Advisory locks on byte ranges, as `fcntl` and `flock` need them.

use crate::api::error::is_transient;
use crate::client::{Client, Locks};
use crate::lock::expansion::{Activity, Expansion, PAUSE_MAX, span_of};
use crate::lock::lease::{Lease, Renewer, renew};
use crate::lock::send::millis;
use crate::rpc::call::Destination;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, FileId, LeaseId};
use dfs_proto::call::client as call;
use dfs_proto::{ByteRange, LeaseOp, LockInfo, LockToken, RangeMode};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::{sleep, timeout};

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
    pub(super) client: Client,
    pub(super) file: FileId,
    pub(super) ttl: Duration,
    pub(super) state: Mutex<State>,
    /// Held while a change is in flight, but not while it waits for another owner. True if
    /// there is no lease, but a change of unknown outcome may have started one.
    pub(super) changing: tokio::sync::Mutex<bool>,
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

pub(super) struct State {
    /// The path of the file while there is no lease, which knows its own.
    pub(super) path: DfsPath,
    /// The id of the lease, or of the next one.
    pub(super) id: LeaseId,
    pub(super) lease: Option<(Arc<Lease>, Renewer)>,
    pub(super) activity: Activity,
    /// Set while the shard may have the lease as `ByteRange::EXPANDED`.
    pub(super) expansion: Option<Expansion>,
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
                activity: Activity::default(),
                expansion: None,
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
        // Its delegation is returned only after the release.
        let _expansion = self.state.lock().expansion.take();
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

    /// Returns the lease of the owner's ranges, if it holds any.
    fn lease(&self) -> Option<Arc<Lease>> {
        let state = self.state.lock();
        if state.expansion.as_ref().is_some_and(Expansion::is_unused) {
            return None;
        }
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

    async fn start_lease(
        &self,
        is_in_doubt: &mut bool,
        range: ByteRange,
        mode: Option<RangeMode>,
    ) -> Result<()> {
        self.settle(is_in_doubt).await?;
        *is_in_doubt = true;
        let op = self.op(None, range, mode);
        let sent = self.locks().send_lease_op(op).await;
        if let Some(grant) = sent.inspect_err(|error| *is_in_doubt = error.may_have_happened)? {
            let lease = Lease::start(&self.client, grant, self.ttl).await?;
            self.state.lock().lease = Some(lease);
        }
        *is_in_doubt = false;
        Ok(())
    }

    async fn set(&self, range: ByteRange, mode: Option<RangeMode>) -> Result<()> {
        let mut is_in_doubt = self.changing.lock().await;
        if self.state.lock().expansion.is_some() {
            // As before a request. `Shrink` then need not wait for the queue.
            self.client.delegations().drain().await?;
        }
        if self.set_locally(range, mode) {
            return Ok(());
        }
        self.send_shrink().await?;
        let Some(lease) = self.lease() else {
            return self.start_lease(&mut is_in_doubt, range, mode).await;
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

/// Expanded locks, for a client with delegations.
impl RangeLocks {
    /// Locks the entire file if the owner keeps locking it, holds no range now, and the file is delegated.
    /// Its changes then need no request until it pauses or another owner asks. A failure changes nothing.
    #[doc(hidden)]
    pub fn expand_if_busy(self: &Arc<Self>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut is_in_doubt = self.changing.lock().await;
            let due = match &mut *self.state.lock() {
                state if state.lease.is_some() => return,
                state => state
                    .activity
                    .take_due(self.now())
                    .map(|mode| (mode, state.path.clone())),
            };
            let guarded =
                due.and_then(|(mode, path)| Some((mode, self.client.delegations().guard(&path)?)));
            let Some((mode, delegation)) = guarded else {
                return;
            };
            let started = self.start_lease(&mut is_in_doubt, ByteRange::EXPANDED, Some(mode));
            if let Err(error) = started.await {
                return tracing::debug!(%error, "cannot expand a lock");
            }
            let mut state = self.state.lock();
            let task = shrink_when_due(Arc::downgrade(self), state.id, delegation.ending());
            state.expansion = Some(Expansion::new(mode, delegation));
            self.client
                .env()
                .spawn
                .spawn("expanded lock", Box::pin(task));
        })
    }

    /// Reduces an expanded lock to the ranges that the owner holds. Fails only if the shard is unavailable.
    #[doc(hidden)]
    pub async fn shrink(&self) -> Result<()> {
        if self.state.lock().expansion.is_none() {
            return Ok(());
        }
        let _changing = self.changing.lock().await;
        self.send_shrink().await
    }

    /// Counts a change, and makes it if an expanded lock permits that.
    fn set_locally(&self, range: ByteRange, mode: Option<RangeMode>) -> bool {
        let state = &mut *self.state.lock();
        state.activity.count(mode, self.now());
        let (Some((lease, _)), Some(expansion)) = (&state.lease, &mut state.expansion) else {
            return false;
        };
        lease.remaining().is_ok() && expansion.try_set(&lease.grant().token.path, range, mode)
    }

    /// The caller holds `changing`.
    async fn send_shrink(&self) -> Result<()> {
        let (lease, ranges) = match &mut *self.state.lock() {
            State {
                lease: Some((lease, _)),
                expansion: Some(expansion),
                ..
            } => (lease.clone(), expansion.start_shrinking()),
            _ => return Ok(()),
        };
        let grant = lease.grant();
        let send = |ranges: Vec<_>| {
            let op = move |token| LeaseOp::Shrink {
                token,
                ranges: ranges.clone(),
            };
            Box::pin(self.locks().send_for_lease(&grant, op))
        };
        let sent = match send(ranges.clone()).await {
            // No limit rejects one range in place of one.
            Err(Error {
                reason: Some(Reason::TooManyLeases { .. }),
                ..
            }) => send(Vec::from_iter(span_of(&ranges))).await,
            sent => sent,
        };
        match sent {
            Err(error) if error.may_have_happened || is_transient(&error) => return Err(error),
            _ if ranges.is_empty() => drop(self.end_lease()),
            Err(error) => lease.lose(&error),
            Ok(_) => {}
        }
        self.state.lock().expansion = None;
        Ok(())
    }

    fn now(&self) -> Duration {
        self.client.env().clock.now()
    }
}

/// Shrinks the expanded lease `id` once its owner pauses or its delegation is `ending`.
async fn shrink_when_due(owner: Weak<RangeLocks>, id: LeaseId, ending: impl Future<Output = ()>) {
    let owner = || owner.upgrade().filter(|it| it.state.lock().id == id);
    let until_idle =
        |it: Arc<RangeLocks>| it.state.lock().activity.idle_at.saturating_sub(it.now());
    let mut ending = std::pin::pin!(ending);
    let mut wait = PAUSE_MAX;
    while !wait.is_zero() && timeout(wait, &mut ending).await.is_err() {
        wait = owner().map_or(Duration::ZERO, until_idle);
    }
    while let Some(owner) = owner()
        && let Err(error) = owner.shrink().await
    {
        tracing::debug!(%error, "cannot shrink an expanded lock");
        sleep(PAUSE_MAX).await;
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
