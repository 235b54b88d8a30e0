//! Pure: the waiters for the locks of one shard, in order of arrival.

use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::{LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN};
use dfs_core::types::{DfsPath, FileId, LeaseId, Uid};
use dfs_proto::{ByteRange, LeaseOp, LockScope, RangeMode};
use std::time::Duration;

/// Waiters in one shard. Each poll scans them.
const WAITERS_MAX: usize = 4_096;
/// Waiters of one user in one shard, so that other users can still wait.
const USER_WAITERS_MAX: usize = WAITERS_MAX / 4;

/// What a request wants to lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    Lock {
        dir: DfsPath,
        /// `None`: all entries of the directory.
        path: Option<DfsPath>,
    },
    Range(FileId, ByteRange, RangeMode),
}

impl Claim {
    pub(crate) fn lock(path: &DfsPath, scope: LockScope) -> Claim {
        Claim::Lock {
            dir: scope.dir_of(path),
            path: (scope == LockScope::Name).then(|| path.clone()),
        }
    }

    fn conflicts_with(&self, other: &Claim) -> bool {
        match (self, other) {
            (Claim::Lock { dir, path }, Claim::Lock { dir: d, path: p }) => {
                dir == d && (path == p || path.is_none() || p.is_none())
            }
            (Claim::Range(file, range, mode), Claim::Range(f, r, m)) => {
                file == f && range.overlaps(*r) && mode.conflicts_with(*m)
            }
            _ => false,
        }
    }

    /// Returns the rejection of this claim because of another holder.
    pub(crate) fn rejection(&self, holder: Uid, remaining_ms: u64) -> Reason {
        match self {
            Claim::Lock { .. } => Reason::Locked {
                holder,
                remaining_ms,
            },
            Claim::Range(..) => Reason::RangeLocked {
                holder,
                remaining_ms,
            },
        }
    }
}

/// One user's request for a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Contender {
    pub user: Uid,
    pub id: LeaseId,
    pub claim: Claim,
    pub ttl_ms: u64,
}

impl Contender {
    /// Returns `None` for an operation that cannot lock anything.
    pub(crate) fn new(user: Uid, op: &LeaseOp) -> Option<Contender> {
        let (id, claim, ttl_ms) = match *op {
            LeaseOp::Acquire {
                scope, id, ttl_ms, ..
            } => (id, Claim::lock(op.path(), scope), ttl_ms),
            LeaseOp::SetRange {
                file,
                id,
                range,
                mode,
                ttl_ms,
                ..
            } => (id, Claim::Range(file, range, mode?), ttl_ms),
            _ => return None,
        };
        let is_valid = (LEASE_TTL_MS_MIN..=LEASE_TTL_MS_MAX).contains(&ttl_ms);
        is_valid.then_some(Contender {
            user,
            id,
            claim,
            ttl_ms,
        })
    }
}

/// A contender in the queue. `W` wakes it.
pub(crate) struct Waiter<W> {
    pub contender: Contender,
    /// When it leaves the queue unless it asks again.
    pub expires: Duration,
    /// When it first asked any leader, in milliseconds of this node's clock. It may be negative.
    arrived_ms: i128,
    waker: W,
}

/// The waiters of one shard. All times are those of the node's monotonic clock.
#[derive(Default)]
pub(crate) struct Queue<W> {
    waiters: Vec<Waiter<W>>,
}

impl<W: Default> Queue<W> {
    /// Adds or keeps a waiter that has waited for `waited_ms`, also for other leaders. Returns its
    /// waker.
    ///
    /// # Errors
    /// `locked` if the shard or the user has too many waiters.
    pub(crate) fn enter(
        &mut self,
        contender: &Contender,
        waited_ms: u64,
        now: Duration,
        expires: Duration,
    ) -> Result<&W> {
        // A request takes time, so this is never too early, and the earliest estimate is the best.
        let arrived_ms = now.as_millis() as i128 - i128::from(waited_ms);
        let waker = match self.waiters.iter().position(|w| w.contender == *contender) {
            Some(index) if self.waiters[index].arrived_ms <= arrived_ms => {
                self.waiters[index].expires = expires;
                return Ok(&self.waiters[index].waker);
            }
            Some(index) => self.waiters.remove(index).waker,
            None => self
                .ensure_capacity(contender.user)
                .map(|()| W::default())?,
        };
        let index = self.waiters.partition_point(|w| w.arrived_ms <= arrived_ms);
        let waiter = Waiter {
            contender: contender.clone(),
            expires,
            arrived_ms,
            waker,
        };
        self.waiters.insert(index, waiter);
        Ok(&self.waiters[index].waker)
    }

    fn ensure_capacity(&self, user: Uid) -> Result<()> {
        let own = self.waiters.iter().filter(|w| w.contender.user == user);
        let (who, max) = match own.count() {
            USER_WAITERS_MAX.. => ("your requests", USER_WAITERS_MAX),
            _ if self.waiters.len() >= WAITERS_MAX => ("all users' requests", WAITERS_MAX),
            _ => return Ok(()),
        };
        let why = format!("it is locked, and {max} of {who} already wait for locks in its shard");
        Err(Error::new(Code::Locked, why).hint("try again later"))
    }

    /// Returns the first waiter that must be served before this contender. A contender that is not
    /// in the queue comes last.
    pub(crate) fn ahead_of(&self, contender: &Contender, now: Duration) -> Option<&Waiter<W>> {
        let earlier = self.waiters.iter();
        let mut earlier = earlier.take_while(|w| w.contender != *contender);
        earlier.find(|w| {
            let other = &w.contender;
            w.expires > now
                && (other.user, other.id) != (contender.user, contender.id)
                && other.claim.conflicts_with(&contender.claim)
        })
    }

    pub(crate) fn leave(&mut self, contender: &Contender) {
        self.waiters.retain(|w| w.contender != *contender);
    }

    /// Returns the wakers of the waiters whose claims conflict with this one.
    pub(crate) fn affected_by<'a>(&'a self, claim: &'a Claim) -> impl Iterator<Item = &'a W> {
        let waiters = self.waiters.iter();
        let affected = waiters.filter(|w| w.contender.claim.conflicts_with(claim));
        affected.map(|w| &w.waker)
    }

    /// Drops the waiters that have stopped asking. Returns whether any is left.
    pub(crate) fn expire(&mut self, now: Duration) -> bool {
        self.waiters.retain(|w| w.expires > now);
        !self.waiters.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn contender(number: u8, claim: Claim) -> Contender {
        Contender {
            user: Uid(1),
            id: LeaseId([number; 16]),
            claim,
            ttl_ms: 1_000,
        }
    }

    fn lock(path: &str, scope: LockScope) -> Claim {
        Claim::lock(&DfsPath::parse(path).unwrap(), scope)
    }

    fn name(number: u8, path: &str) -> Contender {
        contender(number, lock(path, LockScope::Name))
    }

    /// Enters at second `at`, for three seconds.
    fn enter(queue: &mut Queue<()>, contender: &Contender, waited_ms: u64, at: u32) {
        let now = at * SECOND;
        queue
            .enter(contender, waited_ms, now, now + 3 * SECOND)
            .unwrap();
    }

    fn ahead(queue: &Queue<()>, contender: &Contender, at: u32) -> Option<u8> {
        let waiter = queue.ahead_of(contender, at * SECOND);
        waiter.map(|waiter| waiter.contender.id.0[0])
    }

    #[test]
    fn waiters_keep_their_order_and_a_newcomer_comes_last() {
        let [a, b, new] = [1, 2, 3].map(|n| name(n, "/f"));
        let mut queue = Queue::default();
        for (waiter, at) in [(&a, 0), (&b, 0), (&b, 1), (&a, 2)] {
            enter(&mut queue, waiter, 0, at);
        }
        let all = [&a, &b, &new].map(|one| ahead(&queue, one, 2));
        assert_eq!(all, [None, Some(1), Some(1)]);
        assert_eq!(ahead(&queue, &name(3, "/g"), 2), None);
        queue.leave(&a);
        let rest = [&b, &new].map(|one| ahead(&queue, one, 2));
        assert_eq!(rest, [None, Some(2)]);
    }

    #[test]
    fn a_waiter_that_stops_asking_blocks_no_other() {
        let [dead, b] = [1, 2].map(|n| name(n, "/f"));
        let mut queue = Queue::default();
        enter(&mut queue, &dead, 0, 0);
        enter(&mut queue, &b, 0, 2);
        assert_eq!([2, 3].map(|at| ahead(&queue, &b, at)), [Some(1), None]);
        assert!(queue.expire(3 * SECOND) && !queue.expire(5 * SECOND));
    }

    #[test]
    fn a_leader_that_has_just_started_restores_the_order() {
        let [a, b] = [1, 2].map(|n| name(n, "/f"));
        let mut queue = Queue::default();
        enter(&mut queue, &b, 50_000, 0);
        // The first request of `a` was retried for a long time.
        enter(&mut queue, &a, 40_000, 0);
        enter(&mut queue, &a, 60_000, 1);
        assert_eq!([&a, &b].map(|one| ahead(&queue, one, 1)), [None, Some(1)]);
    }

    #[test]
    fn only_conflicting_claims_wait_for_each_other() {
        let range =
            |file, start, end, mode| Claim::Range(FileId(file), ByteRange { start, end }, mode);
        let shared = RangeMode::Shared;
        let exclusive = RangeMode::Exclusive;
        let entries = || lock("/d", LockScope::Entries);
        for (first, second, conflict) in [
            (entries(), entries(), true),
            (entries(), lock("/d/x", LockScope::Name), true),
            (entries(), lock("/d", LockScope::Name), false),
            (entries(), lock("/d/x", LockScope::Entries), false),
            (entries(), range(1, 0, 9, exclusive), false),
            (range(1, 0, 9, shared), range(1, 8, 20, exclusive), true),
            (range(1, 0, 9, shared), range(1, 8, 20, shared), false),
            (range(1, 0, 9, exclusive), range(1, 9, 20, exclusive), false),
            (range(1, 0, 9, exclusive), range(2, 0, 9, exclusive), false),
        ] {
            assert_eq!(
                first.conflicts_with(&second),
                conflict,
                "{first:?} {second:?}"
            );
            assert_eq!(
                second.conflicts_with(&first),
                conflict,
                "{first:?} {second:?}"
            );
        }
    }

    #[test]
    fn waiters_are_bounded_per_user_and_per_shard() {
        let mut queue = Queue::<()>::default();
        let mut enter = |user, number: usize| {
            let mut waiter = name(0, "/f");
            waiter.user = Uid(user);
            waiter.id = LeaseId((number as u128).to_le_bytes());
            queue.enter(&waiter, 0, Duration::ZERO, SECOND).is_ok()
        };
        for user in 0..4 {
            assert!((0..USER_WAITERS_MAX).all(|number| enter(user, number)));
            assert!(!enter(user, USER_WAITERS_MAX) && enter(user, 0));
        }
        assert!(!enter(4, 0));
    }
}
