//! Per-user limits, across all of a user's connections: concurrent chunk writes, concurrent long
//! reads, and new session slots in a shard whose slot table is full. They leave capacity for other
//! users. `rates` adds the rates that an administrator has set for a user. Administrators are
//! exempt, except that they share one set of write permits. Called by the client request handlers.
//!
//! # More chunks than permits
//! If 128 clients of one user each put a large file, 384 chunks arrive at once and 64 get a permit.
//! A waiting chunk is not read, and a connection's flow-control window reopens only for data that
//! is read. Most of these connections have a small window, which two waiting chunks fill; a third
//! chunk that has a permit would then stall while holding it. A chunk therefore waits only briefly
//! and then gets `busy`, which frees its part of the window. The client retries for as long as
//! necessary, and withholds the data until another `busy` would have arrived. Nearly all traffic
//! then belongs to chunks with a permit, and 64 of them saturate any disk and any network. More
//! permits would come at other users' expense: see `SHARE_DIVISOR`.

pub(crate) mod rates;

use crate::caller::Caller;
use crate::replica::group::Group;
use crate::user_limits::rates::{Bill, Cost, Rates};
use dfs_core::error::{Code, Error, Reason, Result, WatchEnd};
use dfs_core::limits::{
    CHUNK_BYTES_MAX, CHUNK_WRITERS_MAX, CHUNKS_QUEUED_BYTES_MAX, NEW_SLOTS_PER_SECOND_MAX,
    SESSION_ROWS_MAX, SMALL_CHUNK_BYTES_MAX,
};
use dfs_core::token_bucket::TokenBucket;
use dfs_core::types::{GroupId, SessionId, SessionSlot};
use dfs_env::Env;
use dfs_proto::{ClientRequest, Mutation, RateLimits};
use dfs_shard::read;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};

/// A user gets 1/N of the chunk store's concurrency. Each chunk has three copies, so two more
/// shares go to copies that other nodes forward for the same user; the last share is left for other
/// users.
const SHARE_DIVISOR: usize = 4;
/// Memory for the parity of the chunks that a node encodes. A user's share fits the largest, which
/// is twice `CHUNK_BYTES_MAX` with 2+4.
pub(crate) const PARITY_BYTES_MAX: usize = SHARE_DIVISOR * 2 * CHUNK_BYTES_MAX as usize;
/// How long a chunk waits for a permit; enough for one client that puts many small files.
const PERMIT_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of concurrent long reads per user; fewer than a shard's read threads.
const LONG_READS_MAX: usize = 2;
/// Maximum number of a user's watch requests on this node. A waiting one takes a few KiB.
const WATCHES_MAX: usize = 10_000;
/// Changes that a user may make to the root group in a second. Each is an entry in its log.
const ROOT_CHANGES_PER_SECOND_MAX: u64 = 10;
/// Number of session slots cached per user; enough for several busy clients.
const CACHED_SLOTS: usize = 1_024;

/// One share of the chunk store's concurrency.
pub(crate) struct WritePermits {
    /// Counts large chunks.
    large: Semaphore,
    /// Counts the bytes of small chunks.
    small: Semaphore,
    /// Counts the bytes of parity.
    parity: Semaphore,
}

impl Default for WritePermits {
    fn default() -> Self {
        WritePermits {
            large: Semaphore::new(CHUNK_WRITERS_MAX / SHARE_DIVISOR),
            small: Semaphore::new(CHUNKS_QUEUED_BYTES_MAX as usize / SHARE_DIVISOR),
            parity: Semaphore::new(PARITY_BYTES_MAX / SHARE_DIVISOR),
        }
    }
}

/// The limits of one user.
struct UserLimits {
    writes: WritePermits,
    long_reads: Semaphore,
    watches: Semaphore,
    /// Direct-mapped cache of the keys of the user's recently used session slots.
    recent_slots: Box<[AtomicU64]>,
    /// Rate limit for new session slots in shards whose slot table is full.
    new_slots: Mutex<TokenBucket>,
    root_changes: Mutex<TokenBucket>,
    rates: Rates,
}

impl Default for UserLimits {
    fn default() -> Self {
        UserLimits {
            writes: WritePermits::default(),
            long_reads: Semaphore::new(LONG_READS_MAX),
            watches: Semaphore::new(WATCHES_MAX),
            recent_slots: (0..CACHED_SLOTS).map(|_| AtomicU64::new(0)).collect(),
            new_slots: Mutex::new(TokenBucket::per_second(NEW_SLOTS_PER_SECOND_MAX)),
            root_changes: Mutex::new(TokenBucket::per_second(ROOT_CHANGES_PER_SECOND_MAX)),
            rates: Rates::default(),
        }
    }
}

impl UserLimits {
    fn cache_entry(&self, slot: u64) -> &AtomicU64 {
        &self.recent_slots[slot as usize % CACHED_SLOTS]
    }
}

impl Caller {
    fn limits(&self) -> Option<&UserLimits> {
        self.account.as_ref().map(|account| account.service_state())
    }

    /// Admits a request under the user's rate limits. Pay the bill before responding.
    ///
    /// # Errors
    /// `Reason::RateLimited`; the request must not be executed.
    pub(crate) fn admit(&self, request: &ClientRequest) -> Result<Bill<'_>> {
        let Some(UserLimits { rates, .. }) = self.limits() else {
            return Ok(Bill::default());
        };
        if self.limits == RateLimits::default() {
            rates.lift();
            return Ok(Bill::default());
        }
        rates.admit(self.limits, Cost::of(request))
    }

    /// Waits briefly for a permit to write a chunk of `len` bytes. Hold it until the chunk is
    /// written. An administrator gets one of `admin_permits`.
    ///
    /// # Errors
    /// `busy` if the user's other chunks hold all permits.
    pub async fn acquire_write_permit<'a>(
        &'a self,
        len: u32,
        admin_permits: &'a WritePermits,
    ) -> Result<SemaphorePermit<'a>> {
        let permits = self.limits().map_or(admin_permits, |limits| &limits.writes);
        let permit = async {
            if u64::from(len) < SMALL_CHUNK_BYTES_MAX {
                permits.small.acquire_many(len).await
            } else {
                permits.large.acquire().await
            }
        };
        match tokio::time::timeout(PERMIT_TIMEOUT, permit).await {
            Ok(permit) => Ok(permit.expect("never closed")),
            Err(_) => {
                let why = format!("too many concurrent chunk writes by {}", self.user);
                Err(Error::new(Code::Busy, why).hint("try again"))
            }
        }
    }

    /// Waits briefly for `bytes` of memory to encode a chunk, from the user's share and from the
    /// node's `total`.
    ///
    /// # Errors
    /// `busy` if other chunks hold it.
    pub(crate) async fn acquire_parity_memory<'a>(
        &'a self,
        bytes: u32,
        admin_permits: &'a WritePermits,
        total: &'a Semaphore,
    ) -> Result<[SemaphorePermit<'a>; 2]> {
        let permits = self.limits().map_or(admin_permits, |limits| &limits.writes);
        let both = async {
            [
                permits.parity.acquire_many(bytes).await,
                total.acquire_many(bytes).await,
            ]
        };
        match tokio::time::timeout(PERMIT_TIMEOUT, both).await {
            Ok(both) => Ok(both.map(|permit| permit.expect("never closed"))),
            Err(_) => Err(
                Error::new(Code::Busy, "the node is encoding too many chunks").hint("try again"),
            ),
        }
    }

    /// Takes a permit for one request of a watcher, which no other limit of the user covers.
    pub fn acquire_watch_permit(&self) -> Result<Option<SemaphorePermit<'_>>> {
        let permit = self.limits().map(|limits| limits.watches.try_acquire());
        (permit.transpose()).map_err(|_| Reason::Watch(WatchEnd::TooMany).into())
    }

    /// Admits a change of the user's access keys, identities or bucket notifications.
    ///
    /// # Errors
    /// `busy` if the user has made too many within a second.
    pub(crate) fn admit_root_change(&self, env: &Env) -> Result<()> {
        let admits = |limits: &UserLimits| limits.root_changes.lock().try_take(env.clock.now());
        if self.limits().is_none_or(admits) {
            return Ok(());
        }
        let why = format!(
            "too many changes of keys or notifications by {} at once",
            self.user
        );
        Err(Error::new(Code::Busy, why).hint("try again"))
    }

    /// Waits for a permit for one long read.
    pub async fn acquire_read_permit(&self) -> Option<SemaphorePermit<'_>> {
        let permit = self.limits()?.long_reads.acquire().await;
        Some(permit.expect("never closed"))
    }

    /// Rate-limits a user's new session slots in a shard whose slot table is full. Each new slot
    /// evicts another, and the summary of evicted slots can mistake an unused slot for an evicted
    /// one.
    ///
    /// # Errors
    /// `busy` if the user opened too many within a second; the request was not executed.
    pub(crate) async fn check_session_slot_limit(
        &self,
        env: &Env,
        shard: &Group,
        mutation: &Mutation,
    ) -> Result<()> {
        let Some(limits) = self.limits() else {
            return Ok(());
        };
        let session = mutation.session;
        let slot = mutation.slot;
        let key = slot_key(shard.id, session, slot);
        let entry = limits.cache_entry(key);
        if entry.load(Ordering::Relaxed) == key {
            return Ok(());
        }
        let machine = shard.machine.clone();
        let header = machine.view().and_then(|view| read::header(&view));
        let header = header.map_err(|error| shard.handle_read_error(error))?;
        if header.session_slots >= SESSION_ROWS_MAX {
            let lookup = move || read::session_slot(&machine.view()?, session, slot);
            let row = env.run_blocking(lookup).await;
            let is_new = row
                .map_err(|error| shard.handle_read_error(error))?
                .is_none();
            if is_new && !limits.new_slots.lock().try_take(env.clock.now()) {
                let why = format!("too many new sessions by {} at once", self.user);
                let error = Error::new(Code::Busy, why);
                return Err(error.hint("try again, or reuse sessions"));
            }
        }
        entry.store(key, Ordering::Relaxed);
        Ok(())
    }
}

/// Returns the cache key of a session slot in a shard. The slots of one session get adjacent keys,
/// so that they do not evict each other from the cache.
fn slot_key(shard: GroupId, session: SessionId, slot: SessionSlot) -> u64 {
    // The node derives session ids by hashing, so any 64 bits are well distributed.
    let session = u128::from_le_bytes(session.0) as u64;
    let slot = u64::from(slot.0).wrapping_add(shard.0.wrapping_mul(64));
    session.wrapping_add(slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::SESSION_SLOTS_MAX;
    use futures::FutureExt;
    use std::collections::BTreeSet;
    use std::sync::Arc;

    fn user() -> Caller {
        Caller {
            user: "bob".into(),
            admin: false,
            account: Some(Arc::default()),
            ..Caller::first_admin()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_gets_only_a_share_of_the_write_and_read_permits() {
        let bob = user();
        let eve = user();
        let large = SMALL_CHUNK_BYTES_MAX as u32;
        let small_at_once = (CHUNKS_QUEUED_BYTES_MAX / SMALL_CHUNK_BYTES_MAX) as usize;
        let admin = Caller::first_admin();
        let shared = WritePermits::default();
        let sizes = [(large, CHUNK_WRITERS_MAX), (large - 1, small_at_once)];
        for (bob, (len, all)) in sizes.into_iter().flat_map(|it| [(&bob, it), (&admin, it)]) {
            let begin = |caller| {
                let permit = Caller::acquire_write_permit(caller, len, &shared).now_or_never();
                permit.and_then(Result::ok)
            };
            let mut held = Vec::new();
            while let Some(permit) = begin(bob) {
                held.push(permit);
            }
            assert_eq!(held.len(), all / SHARE_DIVISOR);
            assert!(begin(&eve).is_some());
            // The wait is short, because the chunk's bytes fill the window that other chunks need.
            let rejected = bob.acquire_write_permit(len, &shared).await.unwrap_err();
            assert_eq!(rejected.code, Code::Busy);
            held.pop();
            assert!(begin(bob).is_some());
        }
        let read = |caller| Caller::acquire_read_permit(caller).now_or_never().flatten();
        let held: Vec<_> = (0..LONG_READS_MAX).map(|_| read(&bob)).collect();
        assert!(held.iter().all(Option::is_some));
        assert!(read(&bob).is_none() && read(&eve).is_some());
    }

    #[test]
    fn slots_of_one_session_do_not_collide_in_the_cache() {
        let limits = UserLimits::default();
        let mut entries = BTreeSet::new();
        for shard in [GroupId(1), GroupId(2)] {
            for slot in 0..SESSION_SLOTS_MAX {
                let key = slot_key(shard, SessionId([7; 16]), SessionSlot(slot));
                entries.insert(std::ptr::from_ref(limits.cache_entry(key)));
            }
        }
        assert_eq!(entries.len(), 2 * usize::from(SESSION_SLOTS_MAX));
    }
}
