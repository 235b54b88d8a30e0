//! The rules of Object Lock.

use super::support::*;
use crate::schema::keys;
use crate::state::changelog::Stamp;
use crate::state::{entries, resolve, trash};
use crate::testing::*;
use crate::tests::access::chmod;
use crate::tests::content_support::{append, chunks, data, replace};
use crate::tests::objects::{delete, rename_object};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::{check, read};
use dfs_core::error::{Reason, VersioningReason as V};
use dfs_core::limits::RETENTION_MS_MAX;
use dfs_core::types::Precondition::{Absent, Any, Supersede};
use dfs_core::types::Replacement::{Exchange, Never};
use dfs_core::types::RetentionMode::{Compliance, Governance};
use dfs_core::types::Versioning::{Enabled, Locked};
use dfs_core::types::{ImportedFrom, Timestamp, UploadId, VersionId, Xattrs};
use dfs_proto::{
    Completion, MultipartOp, MultipartStep, NewLock, NewRetention, ObjectStep, Op, PartDigests,
    PosixOptions, Removal,
};

const F: &str = "/b/d/f";
const HELD: NewLock = NewLock {
    retention: None,
    legal_hold: true,
};

/// Asserts that an administrator can neither remove nor move an ancestor of `F`.
fn assert_ancestors_stay(set: &mut ShardSet) {
    set.client.user = admin();
    set.op(mkdir("/b/e"));
    set.collect_everything();
    for op in [
        purge("/b/d"),
        purge("/b"),
        remove("/b", Removal::Tree),
        rename("/b", "/c", Never),
        rename("/b/d", "/b/c", Never),
        rename("/b/e", "/b/d", Exchange),
    ] {
        set.rejects_as_retained(op);
    }
}

#[test]
fn no_operation_erases_or_moves_a_locked_version() {
    for shards in LAYOUTS {
        let mut set = tree(Locked(None), shards);
        set.add_version("/b/g", "");
        set.op(set_versioning("/b", retaining(Compliance)));
        let etag = set.op(replace(F, data(chunks(0..1)), Absent)).etag;
        assert_ancestors_stay(&mut set);
        for op in [
            erase(F, VersionId::ETag(etag), true),
            delete(F, Any, Some(etag)),
            purge(F),
            rewrite(F, etag, chunks(0..1)),
            rename(F, "/b/f", Never),
            rename("/b/g", F, Exchange),
            rename_object(F, "/b/x/f", Any, Absent),
        ] {
            set.rejects_as_retained(op);
        }
        set.client.time += PERIOD;
        set.op(purge("/b"));
        set.collect_everything();
        set.check();
    }
}

#[test]
fn a_lock_behind_a_marker_protects_its_ancestors() {
    for shards in LAYOUTS {
        let mut set = tree(Locked(None), shards);
        let id = set.add_version(F, "1");
        set.op(remove(F, Removal::File));
        set.op(hold(F, id, true));
        assert_ancestors_stay(&mut set);
        set.rejects(purge(F), V::LegalHold);
        set.op(hold(F, id, false));
        set.op(purge("/b"));
    }
}

#[test]
fn a_lock_in_a_name_range_protects_its_ancestors() {
    let mut set = tree(retaining(Governance), &[]);
    set.add_version(F, "1");
    set.op(remove(F, Removal::File));
    set.split_range(F).unwrap();
    assert_ancestors_stay(&mut set);
}

#[test]
fn a_retention_ends_only_by_both_clocks() {
    let mut set = tree(retaining(Compliance), &[]);
    let id = set.add_version(F, "1");
    set.client.time += PERIOD - 1;
    set.client.clock_error_ms = 1 << 40;
    assert_ancestors_stay(&mut set);
    set.rejects(erase(F, id, false), V::NotElapsed { remaining_ms: 1 });
    set.client.time += 1;
    set.client.clock_error_ms = -1;
    set.rejects_as_retained(erase(F, id, false));
    set.client.clock_error_ms = 0;
    set.op(erase(F, id, false));
}

#[test]
fn a_retention_is_only_extended() {
    let mut set = tree(retaining(Compliance), &[]);
    let id = set.add_version(F, "1");
    set.client.user = admin();
    for weaker in [
        None,
        Some((Compliance, PERIOD - 1)),
        Some((Governance, 2 * PERIOD)),
    ] {
        let weaker = weaker.map(|(mode, ms)| set.retention(mode, ms));
        set.rejects_as_retained(retain(F, id, weaker, true));
    }
    for ms in [0, RETENTION_MS_MAX + 1] {
        set.rejects(
            retain(F, id, Some(set.retention(Compliance, ms)), false),
            V::InvalidRetention,
        );
    }
    // A later date does not make up for a shorter duration.
    let forged = NewRetention {
        duration_ms: 1,
        ..set.retention(Compliance, PERIOD + 1)
    };
    set.op(retain(F, id, Some(forged), false));
    set.client.clock_error_ms = 1 << 40;
    set.rejects(
        erase(F, id, true),
        V::NotElapsed {
            remaining_ms: PERIOD,
        },
    );
}

#[test]
fn a_merge_converts_the_time_of_a_retention() {
    let mut set = tree(retaining(Compliance), &["/b/d"]);
    let id = set.add_version(F, "1");
    set.op(remove(F, Removal::File));
    set.client.time += 1;
    set.edit_header(FIRST, |header| header.time.0 += 100 * PERIOD);
    set.merge("/b/d").unwrap();
    set.client.clock_error_ms = 1 << 40;
    set.rejects(
        erase(F, id, false),
        V::NotElapsed {
            remaining_ms: PERIOD - 1,
        },
    );
    assert_ancestors_stay(&mut set);
    assert_eq!(set.tags(F), "1-");
}

#[test]
fn the_copy_of_an_aborted_merge_is_purged_despite_its_locks() {
    let mut set = tree(Locked(None), &["/b/d"]);
    set.op(put_locked(F, "1", HELD));
    set.op(remove(F, Removal::File));
    set.merge_with("/b/d", |_| Err(Reason::NotExecuted.into()))
        .unwrap_err();
    assert_eq!(read::has_retentions(&set.state(FIRST)), Ok(false));
    set.client.time += 1 << 30;
    set.run_maintenance(false);
    assert!(
        set.records(FIRST)
            .0
            .keys()
            .all(|key| key[0] != keys::VERSIONS)
    );
    assert_eq!(set.tags(F), "1-");
}

#[test]
fn only_the_owner_of_the_tree_weakens_a_lock() {
    for owner in [ann(), admin()] {
        let mut set = tree(Locked(None), &["/b/d"]);
        // A stricter setting below it does not make Bob the owner.
        set.client.user = bob();
        set.op(mkdir("/b/d/bob"));
        set.op(chmod("/b/d/bob", 0o777));
        set.op(set_versioning("/b/d/bob", retaining(Governance)));
        let at = "/b/d/bob/f";
        let retained = set.add_version(at, "1");
        let held = VersionId::ETag(set.op(put_locked(at, "2", HELD)).etag);
        let brief = NewLock {
            retention: Some(set.retention(Governance, 1)),
            legal_hold: false,
        };
        let ops = [
            erase(at, retained, true),
            retain(at, held, None, true),
            hold(at, held, false),
            put_locked(at, "3", brief),
        ];
        for op in ops.clone() {
            set.rejects(op, V::OnlyTreeOwner);
        }
        set.client.user = owner;
        set.rejects_as_retained(erase(at, retained, false));
        set.rejects(erase(at, held, true), V::LegalHold);
        for op in ops {
            set.op(op);
        }
        assert_eq!(set.tags(at), "23");
    }
}

#[test]
fn a_mount_is_read_only_below_a_default_retention() {
    let mut set = tree(Enabled, &[]);
    set.add_version(F, "1");
    set.op(set_versioning("/b", retaining(Governance)));
    for op in [
        put(F, "", Supersede),
        put("/b/g", "", Absent),
        mkdir("/b/e"),
        chmod(F, 0o600),
        rename(F, "/b/g", Never),
        remove(F, Removal::File),
    ] {
        set.rejects(op.posix(PosixOptions::default()), V::ReadOnlyMount);
    }
}

#[test]
fn a_mount_discards_its_intermediate_version_unless_it_is_locked() {
    for (is_held, expected) in [(false, "?"), (true, "??")] {
        let mut set = tree(Locked(None), &[]);
        let etag = set.op(append(F, data(chunks(0..1)))).etag;
        set.op(hold(F, VersionId::ETag(etag), is_held));
        let options = PosixOptions {
            discards: Some(etag),
            ..PosixOptions::default()
        };
        set.op(append(F, data(chunks(1..2))).posix(options));
        assert_eq!(set.tags(F), expected);
        assert!(!set.stat_version(F, None).unwrap().has_legal_hold());
    }
}

#[test]
fn equal_content_is_written_again_unless_it_is_retained() {
    let mut set = tree(retaining(Compliance), &[]);
    let Op::Write(mut write) = put(F, "same", Supersede) else {
        unreachable!()
    };
    write.skip_if_equal = true;
    for (wait, expected) in [(0, 1), (1, 1), (PERIOD, 2)] {
        set.client.time += wait;
        assert_eq!(set.op(Op::Write(write.clone())).etag.version.0, expected);
    }
}

#[test]
fn an_import_is_retained_from_now_and_not_from_the_time_of_its_source() {
    let mut import = put_locked(F, "x", HELD);
    let modified = Timestamp::new(0, 1).unwrap();
    if let Op::Object(op) = &mut import
        && let ObjectStep::Put(put) = &mut op.step
    {
        put.imported_from = Some(ImportedFrom {
            modified,
            etag_hash: 1,
        });
    }
    let mut set = tree(Enabled, &[]);
    set.rejects(import.clone(), V::NoObjectLock);
    set.op(set_versioning("/b", retaining(Compliance)));
    set.op(import);
    let file = set.stat_version(F, None).unwrap();
    assert_eq!(file.attrs.mtime, modified);
    assert!(file.has_legal_hold());
    assert!(file.retention().unwrap().until > file.attrs.ctime);
}

#[test]
fn a_multipart_upload_gets_its_lock_and_the_default_retention() {
    let mut set = tree(Enabled, &[]);
    let op = |step| {
        Op::Multipart(Box::new(MultipartOp {
            path: path(F),
            upload: UploadId([1; 16]),
            step,
        }))
    };
    set.op(op(MultipartStep::Create {
        bucket_depth: 1,
        xattrs: Xattrs::default(),
    }));
    set.op(op(MultipartStep::PutPart {
        number: 1,
        data: data(chunks(0..1)),
        digests: PartDigests::default(),
    }));
    let completion = Completion {
        parts: vec![(1, [0; 16])],
        md5: [0; 16],
        precondition: Supersede,
        xattrs: Xattrs::default(),
        acl: None,
    };
    let complete = op(MultipartStep::Complete(completion, HELD));
    set.rejects(complete.clone(), V::NoObjectLock);
    set.op(set_versioning("/b", retaining(Compliance)));
    set.op(complete);
    let file = set.stat_version(F, None).unwrap();
    assert!(file.has_legal_hold() && file.retention().is_some());
}

/// The commit must not fail, so nothing may lock what it erases.
#[test]
fn a_prepared_erasure_excludes_a_new_lock_and_survives_a_clock_that_goes_back() {
    let mut set = tree(retaining(Compliance), &["/b/d"]);
    let id = set.add_version(F, "1");
    set.op(remove(F, Removal::File));
    set.client.time += PERIOD;
    let pending = set.prepare(vec![mkdir("/b/e"), purge(F)], true).unwrap();
    set.rejects(hold(F, id, true), Reason::NameLocked);
    set.client.clock_error_ms = -5;
    assert!(set.complete(&pending).iter().all(Result::is_ok));
    assert_eq!(set.tags(F), "");
}

/// Moves an entry to the trash, as an operation would that ignores Object Lock.
fn discard_unchecked(set: &mut ShardSet, at: &str) {
    let wall = set.client.wall();
    set.edit(FIRST, |batch| {
        let revision = batch.header().revision;
        let discarded = batch.attempt(|batch| {
            let location = resolve::locate(batch, &path(at))?.unwrap();
            let found = resolve::find(batch, location.parent, &location.name)?.unwrap();
            entries::set(
                batch,
                Stamp { revision, wall },
                &location,
                Some(&found),
                None,
            )?;
            Ok(trash::discard(batch, &location, found.entry, ann().uid, 0)?)
        });
        assert_eq!(discarded, Ok(Ok(())));
    });
}

#[test]
fn fsck_reports_a_locked_version_in_the_trash() {
    for (removed, has_marker) in [(F, false), ("/b", false), ("/b", true)] {
        let mut set = tree(retaining(Governance), &[]);
        set.op(put_locked(F, "held", HELD));
        set.add_version(F, "no longer retained");
        set.client.time += PERIOD;
        set.add_version(F, "retained");
        if has_marker {
            set.op(delete(F, Any, None));
        }
        set.check();
        let file = set.stat_version(F, None).unwrap().attrs.id;
        discard_unchecked(&mut set, removed);
        let problem =
            |number| format!("version {number} of file {file} is locked, but in the trash");
        assert_eq!(
            check::check(&set.state(FIRST)).unwrap().problems,
            [3, 1].map(problem)
        );
    }
}

#[test]
#[cfg(debug_assertions)]
#[should_panic(expected = "a locked version")]
fn purging_a_locked_version_fails_an_assertion() {
    let mut set = tree(retaining(Governance), &[]);
    set.add_version(F, "retained");
    discard_unchecked(&mut set, "/b");
    set.run_maintenance(true);
}

#[test]
fn an_aborted_merge_drops_its_copy_of_a_locked_version() {
    let mut set = tree(retaining(Compliance), &["/b/d"]);
    set.op(put_locked(F, "a", HELD));
    let give_up = |_: &mut ShardSet| Err(Reason::ShardFrozen.into());
    assert!(set.merge_with("/b/d", give_up).is_err());
    let deletions = |set: &ShardSet| read::header(&set.state(FIRST)).unwrap().deletions;
    assert_eq!(deletions(&set), 1);
    set.client.time += RETENTION_MS_MAX;
    set.collect_everything();
    assert_eq!(deletions(&set), 0);
    assert_eq!(set.tags(F), "a");
}
