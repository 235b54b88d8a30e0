//! Tests what keeps a version for its readers: the release delay and pins.

use crate::ops::pins::USER_PINS_MAX;
use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::testing::{TestShard, admin, ann, path, remove, rename};
use crate::tests::content_support::{CHUNK, chunks, data, keeping, replace};
use dfs_core::limits::{PIN_TTL_MS, RELEASE_DELAY_MIN_MS, RELEASE_DELAY_MS};
use dfs_core::types::{Extent, Pages, PinId, Precondition, Replacement, ShardTime, Uid};
use dfs_proto::{Edit, Removal, VersionRef};

/// Writes a file of three pages and opens it.
fn reading(shard: &mut TestShard) -> VersionRef {
    shard.op(replace("/f", data(chunks(0..600)), Precondition::Absent));
    open(shard)
}

fn open(shard: &TestShard) -> VersionRef {
    let resolved = read::resolve(&shard.keyspace, &path("/f"), None);
    resolved.unwrap().stored.unwrap()
}

/// Reads a version page by page, as a node does. `None`: it has expired.
fn read_all(shard: &TestShard, version: &VersionRef) -> Option<Vec<Extent>> {
    let list = match version.pages {
        Pages::One(page) => vec![page],
        Pages::Index { id, .. } => read::page_index(&shard.keyspace, id).unwrap()?.pages,
    };
    let mut extents = Vec::new();
    let mut offset = 0;
    while let Some((start, page)) = read::page_at(&list, offset + 1) {
        assert_eq!(start, offset);
        extents.extend(read::page_extents(&shard.keyspace, page.id).unwrap()?);
        offset += page.bytes;
    }
    Some(extents)
}

fn pin(version: &VersionRef, id: u128, user: Uid, release: bool) -> MaintenanceTask {
    MaintenanceTask::Pin {
        inode: version.inode,
        version: version.version,
        pin: PinId(id.to_be_bytes()),
        user,
        release,
    }
}

fn wait(shard: &mut TestShard, ms: u64) {
    shard.time += ms;
    shard.drop_released();
}

#[test]
fn purged_file_stays_readable_for_the_release_delay() {
    let mut shard = keeping(0);
    let version = reading(&mut shard);
    shard.op(rename("/f", "/g", Replacement::Never));
    shard.op(remove("/g", Removal::File));
    shard.purge_all();
    let due = read::released_due(&shard.keyspace, None, ShardTime(shard.time), 9).unwrap();
    assert_eq!(due.next_due, Some(ShardTime(shard.time + RELEASE_DELAY_MS)));
    wait(&mut shard, RELEASE_DELAY_MS - 1);
    assert_eq!(read_all(&shard, &version), Some(chunks(0..600)));
    assert!(shard.refers_to(599));
    wait(&mut shard, 1);
    assert_eq!(read_all(&shard, &version), None);
    assert_eq!(shard.header().content_checksum, 0);
}

#[test]
fn early_release_shortens_only_the_delay_of_earlier_rows() {
    let mut shard = keeping(0);
    let first = reading(&mut shard);
    shard.op(replace("/f", data(chunks(700..701)), shard.current("/f")));
    let second = open(&shard);
    shard.run_task(MaintenanceTask::ReleaseEarly);
    shard.time += 1;
    shard.overwrite("/f", "small");
    wait(&mut shard, RELEASE_DELAY_MIN_MS - 2);
    assert!(read_all(&shard, &first).is_some());
    wait(&mut shard, 1);
    assert!(read_all(&shard, &first).is_none());
    wait(&mut shard, RELEASE_DELAY_MIN_MS);
    assert!(read_all(&shard, &second).is_some());
}

#[test]
fn pin_keeps_the_pages_that_later_versions_inherited() {
    let mut shard = keeping(0);
    let first = reading(&mut shard);
    shard.op(shard.edit("/f", vec![Edit::Truncate(599 * CHUNK)]));
    let second = open(&shard);
    shard.op(shard.edit("/f", vec![Edit::Truncate(300 * CHUNK)]));
    shard.overwrite("/f", "small");
    for _ in 0..3 {
        assert!(!shard.run_task(pin(&second, 1, ann().uid, false)).more);
        wait(&mut shard, PIN_TTL_MS - 1);
    }
    assert_eq!(read_all(&shard, &second), Some(chunks(0..599)));
    assert_eq!(read_all(&shard, &first), None);
    // No other user can end the pin or take it over.
    shard.run_task(pin(&second, 1, admin().uid, true));
    assert!(shard.run_task(pin(&second, 1, admin().uid, false)).more);
    wait(&mut shard, 0);
    assert!(read_all(&shard, &second).is_some());
    shard.run_task(pin(&second, 1, ann().uid, true));
    wait(&mut shard, 0);
    assert!(shard.keys(keys::PAGES).is_empty() && shard.keys(keys::PINS).is_empty());
}

#[test]
fn pin_that_is_not_renewed_expires() {
    let mut shard = keeping(0);
    let version = reading(&mut shard);
    shard.overwrite("/f", "small");
    shard.time += RELEASE_DELAY_MS;
    shard.run_task(pin(&version, 1, ann().uid, false));
    let drop_all = MaintenanceTask::DropPins(shard.keys(keys::PINS));
    for (ms, expired) in [(PIN_TTL_MS - 1, 0), (1, 1)] {
        wait(&mut shard, ms);
        let time = ShardTime(shard.time);
        assert_eq!(read_all(&shard, &version).is_some(), expired == 0);
        assert_eq!(
            read::has_live_pins(&shard.keyspace, time).unwrap(),
            expired == 0
        );
        let due = read::pins_due(&shard.keyspace, None, time, 9).unwrap();
        assert_eq!(due.found.len() as u64, expired);
        assert_eq!(shard.run_task(drop_all.clone()).dropped, expired);
    }
    assert_eq!(shard.header().pins, 0);
}

#[test]
fn one_user_cannot_take_all_pins() {
    let mut shard = keeping(0);
    let version = reading(&mut shard);
    let all = (0..USER_PINS_MAX).map(|id| pin(&version, id.into(), ann().uid, false));
    let mut tasks: Vec<MaintenanceTask> = all.collect();
    tasks.extend([
        pin(&version, u128::MAX, ann().uid, false),
        pin(&version, 0, ann().uid, false),
        pin(&version, u128::MAX, admin().uid, false),
    ]);
    let progress = shard.command(&shard.proposal(Vec::new(), tasks)).tasks;
    let refused = progress.iter().enumerate().filter(|(_, done)| done.more);
    assert!(refused.map(|(at, _)| at as u64).eq([USER_PINS_MAX]));
}

#[test]
fn large_released_row_is_dropped_in_steps() {
    let mut shard = keeping(0);
    reading(&mut shard);
    shard.overwrite("/f", "small");
    shard.time += RELEASE_DELAY_MS;
    let task = MaintenanceTask::DropReleased {
        rows: shard.keys(keys::RELEASED),
        records: 1,
    };
    let steps = [(); 4].map(|()| {
        (
            shard.run_task(task.clone()).more,
            shard.keys(keys::PAGES).len(),
        )
    });
    assert_eq!(steps, [(true, 2), (true, 1), (false, 0), (false, 0)]);
}
