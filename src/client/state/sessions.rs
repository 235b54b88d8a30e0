//! Allocates session slots, which provide the ids of changes (see "Exactly once" in the `dfs_shard`
//! documentation). Performs no I/O.
//!
//! Invariants of [`Sessions`]:
//! 1. A (session, slot) is held by at most one request at a time.
//! 2. Its sequence numbers start at 1 and grow by one; none is issued twice.
//! 3. A slot whose request got no response is never leased again.
//! 4. A slot is leased only while its session is younger than half the session horizon, by the
//!    client's clock, so that no request is sent whose records the shard may have expired.

use crate::state::opid::OpId;
use dfs_core::limits::{SESSION_HORIZON_MS, SESSION_SLOTS_MAX};
use dfs_core::types::{GroupId, OpSeq, SessionId, SessionSlot, ShardTime};
use dfs_env::Rng;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a session is used, by the client's clock.
const SESSION_LIFETIME: Duration = Duration::from_millis(SESSION_HORIZON_MS / 2);

/// The right to send one request on a session slot. Return it with [`Sessions::release`] after the
/// response; if it is dropped instead, the slot is never used again.
#[derive(Debug)]
#[must_use]
pub(crate) struct SlotLease {
    shard: GroupId,
    session: SessionId,
    slot: SessionSlot,
    seq: OpSeq,
    session_start: ShardTime,
    /// When the session was created, by the client's clock.
    created_at: Duration,
}

impl SlotLease {
    pub(crate) fn id(&self) -> OpId {
        OpId {
            session: self.session,
            slot: self.slot,
            seq: self.seq,
        }
    }

    /// Returns the shard time at which the session started.
    pub(crate) fn session_start(&self) -> ShardTime {
        self.session_start
    }
}

#[derive(Debug, Default)]
struct ShardSlots {
    idle: Vec<SlotLease>,
    /// The newest session: its id, start in shard time, creation time and first unused slot.
    newest: Option<(SessionId, ShardTime, Duration, u16)>,
}

/// All session slots of a client.
#[derive(Debug, Default)]
pub(crate) struct Sessions {
    shards: Mutex<BTreeMap<GroupId, ShardSlots>>,
}

impl Sessions {
    /// Leases a slot for one request to `shard`. `time` is a recent lower bound of the shard's
    /// time, needed only to start a new session.
    ///
    /// Returns `None` if a new session is needed and `time` is unknown.
    pub(crate) fn lease(
        &self,
        shard: GroupId,
        time: Option<ShardTime>,
        now: Duration,
        rng: &dyn Rng,
    ) -> Option<SlotLease> {
        let young = |created_at: Duration| now.saturating_sub(created_at) < SESSION_LIFETIME;
        let mut shards = self.shards.lock();
        let slots = shards.entry(shard).or_default();
        while let Some(slot) = slots.idle.pop() {
            if young(slot.created_at) {
                return Some(slot);
            }
        }
        let (session, session_start, created_at, slot) = match slots.newest {
            Some(newest) if young(newest.2) && newest.3 < SESSION_SLOTS_MAX => newest,
            _ => (SessionId(rng.bytes16()), time?, now, 0),
        };
        slots.newest = Some((session, session_start, created_at, slot + 1));
        Some(SlotLease {
            shard,
            session,
            slot: SessionSlot(slot),
            seq: OpSeq(1),
            session_start,
            created_at,
        })
    }

    /// Returns a slot after its request got a response, so that it can be used for the next one.
    pub(crate) fn release(&self, mut lease: SlotLease) {
        lease.seq = lease.seq.next();
        let mut shards = self.shards.lock();
        shards.entry(lease.shard).or_default().idle.push(lease);
    }

    /// Discards all sessions of a shard after it has reported one as expired.
    pub(crate) fn discard(&self, shard: GroupId) {
        self.shards.lock().remove(&shard);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::sim::SeededRng;
    use proptest::prelude::*;
    use std::collections::{BTreeSet, HashMap};

    const SHARD: GroupId = GroupId(1);

    #[derive(Clone, Debug)]
    enum Step {
        Lease,
        Done(usize),
        Lose(usize),
        Wait(u64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            4 => Just(Step::Lease),
            3 => (0usize..100).prop_map(Step::Done),
            1 => (0usize..100).prop_map(Step::Lose),
            1 => (0u64..20).prop_map(Step::Wait),
        ];
        prop::collection::vec(step, 1..400)
    }

    proptest! {
        /// Checks invariants 1 to 4 against a record of all leases.
        #[test]
        fn slots_are_never_shared_reused_or_stale(steps in steps()) {
            let rng = SeededRng::new(3);
            let sessions = Sessions::default();
            let mut now = Duration::ZERO;
            let mut held: Vec<SlotLease> = Vec::new();
            let mut given = BTreeSet::new();
            let mut next: HashMap<(SessionId, SessionSlot), u64> = HashMap::new();
            let mut lost = BTreeSet::new();
            for step in steps {
                match step {
                    Step::Lease => {
                        let time = ShardTime(now.as_millis() as u64);
                        let lease = sessions.lease(SHARD, Some(time), now, &rng).unwrap();
                        let key = (lease.session, lease.slot);
                        prop_assert!(lease.slot.0 < SESSION_SLOTS_MAX);
                        prop_assert!(held.iter().all(|l| (l.session, l.slot) != key), "1");
                        let seq = next.entry(key).or_insert(1);
                        prop_assert_eq!(lease.seq.0, *seq, "2");
                        *seq += 1;
                        prop_assert!(given.insert((key, lease.seq)), "2");
                        prop_assert!(!lost.contains(&key), "3");
                        prop_assert!(now - Duration::from_millis(lease.session_start.0) < SESSION_LIFETIME, "4");
                        held.push(lease);
                    }
                    Step::Done(at) if !held.is_empty() => {
                        let lease = held.swap_remove(at % held.len());
                        sessions.release(lease);
                    }
                    Step::Lose(at) if !held.is_empty() => {
                        let lease = held.swap_remove(at % held.len());
                        lost.insert((lease.session, lease.slot));
                    }
                    Step::Wait(minutes) => now += Duration::from_secs(60 * minutes),
                    Step::Done(_) | Step::Lose(_) => {}
                }
            }
        }
    }

    #[test]
    fn more_concurrent_requests_than_slots_start_a_second_session() {
        let rng = SeededRng::new(1);
        let sessions = Sessions::default();
        let leases: Vec<_> = (0..SESSION_SLOTS_MAX + 1)
            .map(|_| {
                let time = Some(ShardTime(7));
                sessions.lease(SHARD, time, Duration::ZERO, &rng).unwrap()
            })
            .collect();
        let names: BTreeSet<_> = leases.iter().map(|lease| lease.session).collect();
        assert_eq!(names.len(), 2);
    }

    #[test]
    fn a_new_session_needs_the_shards_time() {
        let rng = SeededRng::new(1);
        let sessions = Sessions::default();
        assert!(sessions.lease(SHARD, None, Duration::ZERO, &rng).is_none());
        let time = Some(ShardTime(7));
        let lease = sessions.lease(SHARD, time, Duration::ZERO, &rng).unwrap();
        sessions.release(lease);
        let again = sessions.lease(SHARD, None, Duration::ZERO, &rng).unwrap();
        assert_eq!((again.seq, again.session_start), (OpSeq(2), ShardTime(7)));
    }
}
