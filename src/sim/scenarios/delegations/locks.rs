//! Other clients meet exactly the ranges that the owner of an expanded lock holds.

use super::fixture::{Process, Setup, create, rename};
use crate::workload::cross_shard_rename::path;
use dfs_client::RangeMode::{Exclusive, Shared};
use dfs_client::{ByteRange, Held, RangeLocks, RangeMode};
use dfs_core::error::{Reason, Result};
use dfs_core::types::ReadLevel;
use std::sync::Arc;
use std::time::Duration;

const FILE: &str = "/top/d/f";
const TTL: Duration = Duration::from_secs(15);

struct Owner {
    process: Process,
    locks: Arc<RangeLocks>,
}

fn byte(start: u64) -> ByteRange {
    ByteRange {
        start,
        end: start + 1,
    }
}

impl Owner {
    fn new(process: Process) -> Owner {
        let file = path(FILE);
        let info = process.run(process.client.fs().stat(&file, ReadLevel::Stale));
        let id = info.unwrap().attrs().unwrap().id;
        let locks = Arc::new(process.client.locks().ranges(&file, id, TTL));
        Owner { process, locks }
    }

    fn lock(&self, at: u64, mode: RangeMode) -> Result<()> {
        self.process.run(self.locks.try_lock(byte(at), mode))
    }

    fn unlock(&self, at: u64) {
        self.process.run(self.locks.unlock(byte(at))).unwrap();
    }

    fn is_blocked(&self, at: u64, mode: RangeMode) -> bool {
        let rejected = self.lock(at, mode).err();
        rejected
            .inspect(|it| {
                assert!(
                    matches!(it.reason, Some(Reason::RangeLocked { .. })),
                    "{it}"
                )
            })
            .is_some()
    }

    fn lock_often(&self, mode: RangeMode) {
        for _ in 0..9 {
            self.process.run(self.locks.expand_if_busy());
            self.lock(0, mode).unwrap();
            self.unlock(0);
        }
    }
}

/// Returns an owner that has locked byte 1 without a request, and another client's owner.
fn expanded(setup: Setup, mode: RangeMode) -> (Owner, Owner) {
    let (holder, other) = setup.delegated();
    let [holder, other] = [holder, other].map(Owner::new);
    holder.lock_often(mode);
    let locked = holder.process.poll(holder.locks.try_lock(byte(1), mode));
    locked.expect("it needs no request").unwrap();
    (holder, other)
}

#[test]
fn a_conflicting_request_shrinks_the_lock_to_what_is_held() {
    let (holder, other) = expanded(Setup::READER, Exclusive);
    holder.lock(2, Shared).unwrap();
    // The holder then needs several round trips to shrink its lock.
    holder.process.change(rename(FILE, "/top/d/g"));
    other.locks.set_path(path("/top/d/g"));
    holder.process.move_away(20);
    assert!(!other.is_blocked(0, Exclusive) && !other.is_blocked(2, Shared));
    assert!(other.is_blocked(1, Shared) && other.is_blocked(2, Exclusive));
    assert!(holder.is_blocked(0, Shared));
}

#[test]
fn a_query_sees_only_what_is_held() {
    let (_holder, other) = expanded(Setup::READER, Exclusive);
    let found = other.process.run(other.locks.query(ByteRange::ALL, Shared));
    assert_eq!(
        found.unwrap().unwrap().held,
        Held::Range(byte(1), Exclusive)
    );
}

#[test]
fn a_shared_expansion_admits_readers_and_grants_nothing_exclusive() {
    let (holder, other) = expanded(Setup::READER, Shared);
    assert!(!other.is_blocked(1, Shared));
    assert_eq!(holder.process.stats().recalls, 0);
    assert!(holder.is_blocked(1, Exclusive));
}

#[test]
fn a_reader_that_fills_the_file_with_ranges_takes_none_from_the_holder() {
    let (holder, other) = expanded(Setup::READER, Shared);
    for number in 1..dfs_core::limits::FILE_RANGES_MAX as u64 {
        holder.lock(3, Shared).unwrap();
        other.lock(10 + 2 * number, Shared).unwrap();
    }
    holder.process.run(holder.locks.shrink()).unwrap();
    holder
        .process
        .run(async { holder.locks.ensure_held() })
        .unwrap();
    let found = other.process.run(other.locks.query(byte(3), Exclusive));
    let span = ByteRange { start: 1, end: 4 };
    assert_eq!(found.unwrap().unwrap().held, Held::Range(span, Shared));
}

#[test]
fn the_next_owner_finds_what_was_queued_under_the_lock() {
    let (holder, other) = expanded(Setup::WRITER, Exclusive);
    holder.process.move_away(20);
    holder.process.change(create("/top/d/result"));
    holder.unlock(1);
    assert!(!other.is_blocked(1, Exclusive));
    assert!(other.process.is_committed("/top/d/result"));
}

#[test]
fn a_holder_that_dies_after_a_pause_leaves_only_what_it_holds() {
    let (holder, other) = expanded(Setup::READER, Exclusive);
    holder.process.pass_ms(600);
    holder.process.kill();
    assert!(!other.is_blocked(0, Exclusive) && other.is_blocked(1, Shared));
}

#[test]
fn a_frozen_holder_keeps_its_lock_beyond_its_delegation_but_not_beyond_its_lease() {
    let (holder, other) = expanded(Setup::READER, Exclusive);
    holder.process.freeze(true);
    assert!(other.is_blocked(1, Shared));
    other.process.pass_ms(TTL.as_millis() as u64);
    assert!(!other.is_blocked(2, Exclusive));
    holder.process.freeze(false);
    holder.process.pass_ms(1);
    assert!(holder.lock(2, Shared).unwrap_err().is(Reason::LeaseLost));
}

#[test]
fn nothing_is_granted_while_the_outcome_of_a_shrink_is_unknown() {
    let (holder, other) = expanded(Setup::READER, Exclusive);
    drop(holder.process.begin(holder.locks.shrink()));
    assert!(!other.is_blocked(2, Exclusive));
    assert!(holder.is_blocked(2, Exclusive) && other.is_blocked(1, Shared));
}

#[test]
fn an_outage_costs_the_owner_of_an_expanded_lock_nothing() {
    for is_unused in [true, false] {
        let (holder, other) = expanded(Setup::READER, Exclusive);
        if is_unused {
            holder.unlock(1);
        }
        holder.process.cut_off();
        holder.process.pass_ms(2 * TTL.as_millis() as u64);
        holder.process.reconnect();
        if !is_unused {
            holder.process.run(holder.locks.reclaim()).unwrap();
        }
        holder.lock(2, Exclusive).unwrap();
        let blocked = [0, 1, 2].map(|at| other.is_blocked(at, Shared));
        assert_eq!(blocked, [false, !is_unused, true]);
    }
}
