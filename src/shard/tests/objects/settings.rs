//! What keeps the settings of a directory, and what its ceilings reject. Ann owns the bucket.

use super::{bucket, delete, on_key, put_marker, put_object};
use crate::read;
use crate::testing::{
    TestShard, admin, ann, create_snapshot, path, remove, rename, set_policy, set_quota,
};
use crate::tests::access::chmod;
use crate::tests::lease_support::{acquire, lease};
use dfs_access::{DocumentKind, KeyActions, Scope, User};
use dfs_core::error::{AccessReason, Reason};
use dfs_core::types::Precondition::{Absent, Any};
use dfs_core::types::RetentionMode::{Compliance, Governance};
use dfs_core::types::{
    Ceilings, DefaultRetention, DirOrigin, Gid, KeyAction, Policy, Quota, Replacement,
    RetentionMode, Versioning,
};
use dfs_proto::{
    AdminStep, Effect, LifecycleRecord, LockScope, NewRetention, ObjectStep, Op, OpOutput, Removal,
    VersionStep,
};

const SET_BY_ADMIN: Reason = Reason::Access(AccessReason::SetByAdmin);
const RULES: &str = r#"{"Rules":[{"Status":"Enabled","Filter":{},"Expiration":{"Days":1}}]}"#;
const HOUR_MS: u64 = 3_600_000;

fn as_admin(shard: &mut TestShard, op: Op) -> OpOutput {
    shard.user = admin();
    let output = shard.op(op);
    shard.user = ann();
    output
}

fn administer(at: &str, step: AdminStep) -> Op {
    Op::Administer {
        path: path(at),
        step: Box::new(step),
    }
}

fn set_ceilings(at: &str) -> Op {
    let set = Ceilings {
        trash_ms_max: Some(HOUR_MS),
        retention_ms_max: Some(HOUR_MS),
        forbids_compliance: true,
        forbids_public_access: true,
        forbids_snapshots: true,
    };
    administer(at, AdminStep::SetCeilings { set, reset: false })
}

fn set_trash(at: &str, ms: u64) -> Op {
    set_policy(
        at,
        Policy {
            trash_ms: Some(ms),
            ..Policy::default()
        },
    )
}

fn set_default_retention(mode: RetentionMode, duration_ms: u64) -> Op {
    let default = DefaultRetention {
        mode,
        duration_ms,
        in_years: false,
    };
    set_policy(
        "/b",
        Policy {
            versioning: Some(Versioning::Locked(Some(default))),
            ..Policy::default()
        },
    )
}

fn reset(at: &str) -> Op {
    Op::SetPolicy {
        path: path(at),
        set: Box::default(),
        reset: true,
    }
}

fn one_of_each_setting(at: &str) -> [Op; 3] {
    let quota = Quota {
        bytes: Some(1_000),
        ..Quota::default()
    };
    [set_quota(at, quota), set_ceilings(at), set_trash(at, 1)]
}

#[test]
fn deleting_its_key_keeps_a_directory_with_settings_or_permissions() {
    let delete_key = on_key("/b/d", ObjectStep::DeleteDirMarker);
    for op in one_of_each_setting("/b/d")
        .into_iter()
        .chain([chmod("/b/d", 0o700)])
    {
        let mut shard = bucket();
        shard.op(put_marker("/b/d", Absent));
        as_admin(&mut shard, op);
        shard.rejected_with(delete_key.clone(), AccessReason::HasOwnSettings.into());
        shard.op(put_object("/b/d/k", "x", Absent));
        shard.op(delete_key.clone());
        shard.op(delete("/b/d/k", Any, None));
        assert_eq!(shard.origin("/b/d"), Some(DirOrigin::Plain));
        shard.rejected_with(put_object("/b/d", "x", Absent), Reason::IsDir);
    }
}

#[test]
fn only_the_bits_of_users_who_reach_a_directory_are_its_own() {
    for (parent, mode, is_own) in [
        (0o770, 0o770, false),
        (0o770, 0o775, false),
        (0o770, 0o750, true),
        (0o711, 0o711, true),
    ] {
        let mut shard = bucket();
        shard.op(put_object("/b/d/k", "x", Absent));
        shard.op(chmod("/b", parent));
        shard.op(chmod("/b/d", mode));
        shard.op(on_key("/b/d", ObjectStep::DeleteDirMarker));
        assert_eq!(
            shard.origin("/b/d") == Some(DirOrigin::Plain),
            is_own,
            "{mode:o}"
        );
        shard.op(on_key("/b/d", ObjectStep::MakeImplicit(None)));
        assert_eq!(shard.origin("/b/d"), Some(DirOrigin::Implicit));
    }
}

#[test]
fn no_user_takes_its_path_from_an_administrators_setting() {
    let settings = one_of_each_setting("/b/d").map(Some);
    for setting in settings.into_iter().chain([None]) {
        let mut shard = bucket();
        shard.mkdir("/b/d");
        shard.mkdir("/e");
        match setting {
            Some(op) => drop(as_admin(&mut shard, op)),
            None => shard.install_document("/b/d", &admin(), DocumentKind::PublicAccessBlock, "{}"),
        }
        for op in [
            remove("/b/d", Removal::EmptyDir),
            remove("/b", Removal::Tree),
            on_key("/b/d", ObjectStep::DeleteBucket),
            rename("/b/d", "/b/x", Replacement::Never),
            rename("/b", "/x", Replacement::Never),
            rename("/e", "/b/d", Replacement::Posix),
            rename("/e", "/b", Replacement::Exchange),
        ] {
            shard.rejected_with(op, SET_BY_ADMIN);
        }
        as_admin(&mut shard, remove("/b/d", Removal::EmptyDir));
        shard.op(remove("/b", Removal::Tree));
    }
}

#[test]
fn the_owner_changes_only_the_fields_that_no_administrator_has_set() {
    let mut shard = bucket();
    shard.op(set_trash("/b", 5));
    as_admin(&mut shard, set_trash("/b", 5));
    shard.rejected_with(set_trash("/b", 6), SET_BY_ADMIN);
    shard.rejected_with(reset("/b"), SET_BY_ADMIN);
    shard.op(set_policy(
        "/b",
        Policy {
            keep_versions: Some(99),
            ..Policy::default()
        },
    ));
    as_admin(&mut shard, reset("/b"));
    shard.op(set_trash("/b", 6));
    shard.op(remove("/b", Removal::Tree));
}

#[test]
fn a_key_that_changes_no_settings_cannot_delete_them_with_their_bucket() {
    let mut shard = bucket();
    shard.install_document("/b", &ann(), DocumentKind::PublicAccessBlock, "{}");
    shard.user.scope = Some(Scope {
        prefix: path("/b"),
        actions: KeyActions::READ_ONLY.with(KeyAction::Delete),
        policy: None,
    });
    let op = on_key("/b", ObjectStep::DeleteBucket);
    shard.rejected_with(
        op.clone(),
        AccessReason::NotInScope(KeyAction::Settings).into(),
    );
    shard.user = ann();
    shard.op(op);
}

#[test]
fn a_deny_of_erasures_forbids_keeping_less_only_in_its_bucket() {
    let mut shard = bucket();
    shard.op(set_trash("/b", 5));
    shard.install_policy("/b", &ann(), &["Deny * s3:DeleteObjectVersion b/*"]);
    shard.op(set_trash("/b", 6));
    let denial = shard.rejected(set_trash("/b", 5));
    assert!(matches!(
        denial,
        Reason::Access(AccessReason::PolicyDenies { .. })
    ));
    as_admin(&mut shard, set_trash("/", 0));
}

#[test]
fn ceilings_reject_new_settings_and_cap_those_that_move_in() {
    let mut shard = bucket();
    shard.rejected_with(set_ceilings("/b"), AccessReason::OnlyAdmin.into());
    as_admin(&mut shard, set_ceilings("/b"));
    shard.op(reset("/b"));
    let too_long = AccessReason::TrashAboveCeiling { ms_max: HOUR_MS };
    shard.rejected_with(set_trash("/b", HOUR_MS + 1), too_long.into());
    shard.rejected_with(
        create_snapshot("/b", "s"),
        AccessReason::SnapshotsForbidden.into(),
    );
    shard.mkdir("/d");
    shard.op(set_trash("/d", 9 * HOUR_MS));
    shard.op(rename("/d", "/b/d", Replacement::Never));
    shard.put("/b/d/f", "x", Absent);
    let removed = shard.op(remove("/b/d/f", Removal::File));
    assert_eq!(removed.effect, Effect::Removed { trash_ms: HOUR_MS });
}

#[test]
fn a_ceiling_rejects_longer_retentions_and_weakens_none() {
    let mut shard = bucket();
    shard.user = admin();
    shard.op(set_default_retention(Governance, 2 * HOUR_MS));
    shard.op(put_object("/b/old", "x", Absent));
    let retention = shard.file("/b/old").retention();
    shard.op(set_ceilings("/"));
    assert_eq!(shard.file("/b/old").retention(), retention);

    let too_long = Reason::from(AccessReason::RetentionAboveCeiling { ms_max: HOUR_MS });
    shard.rejected_with(put_object("/b/k", "x", Absent), too_long);
    shard.rejected_with(set_default_retention(Governance, 3 * HOUR_MS), too_long);
    shard.rejected_with(
        set_default_retention(Compliance, 1),
        AccessReason::ComplianceForbidden.into(),
    );
    shard.op(set_default_retention(Governance, HOUR_MS));
    shard.op(put_object("/b/k", "x", Absent));
    for (until_ms, duration_ms) in [(2 * HOUR_MS, 1), (HOUR_MS, 2 * HOUR_MS)] {
        let until = shard.wall().plus_ms(until_ms);
        let step = VersionStep::SetRetention {
            retention: Some(NewRetention {
                mode: Governance,
                until,
                duration_ms,
            }),
            bypass_governance: false,
        };
        shard.rejected_with(on_key("/b/k", ObjectStep::Version(None, step)), too_long);
    }
}

#[test]
fn the_record_of_runs_is_hidden_and_ends_with_its_rules() {
    let mut shard = bucket();
    shard.install_document("/b", &ann(), DocumentKind::Lifecycle, RULES);
    shard.op(lease(acquire("/b", LockScope::Name, 1)));
    let state = |shard: &TestShard| read::buckets(&shard.keyspace).unwrap().remove(0);
    let new = LifecycleRecord {
        failure: Some("why".into()),
        ..LifecycleRecord::default()
    };
    let record = administer("/b", AdminStep::RecordRun { old: None, new });
    let before = shard.dir("/b");
    shard.rejected_with(record.clone(), AccessReason::OnlyAdmin.into());
    assert_eq!(as_admin(&mut shard, record.clone()).effect, Effect::Changed);
    assert_eq!(as_admin(&mut shard, record).effect, Effect::Unchanged);
    assert_eq!(shard.dir("/b"), before);
    assert_eq!(state(&shard).lifecycle_failure.as_deref(), Some("why"));

    let account = User {
        groups: vec![Gid(777)],
        ..ann().user
    };
    as_admin(
        &mut shard,
        administer("/b", AdminStep::NarrowAuthor(account)),
    );
    assert!(state(&shard).authors[0].groups.is_empty());
    assert_eq!(state(&shard).lifecycle_failure, None);
}

#[test]
fn the_leader_finds_suspended_rules_but_no_bucket_in_the_trash() {
    let mut shard = bucket();
    shard.install_document("/b", &ann(), DocumentKind::Lifecycle, RULES);
    shard.install_policy("/b", &ann(), &["Deny bob s3:GetObject b/*"]);
    shard.op(rename("/b", "/c", Replacement::Never));
    assert_eq!(
        read::buckets(&shard.keyspace).unwrap()[0].suspended,
        [DocumentKind::Lifecycle]
    );
    shard.op(remove("/c", Removal::Tree));
    assert!(read::buckets(&shard.keyspace).unwrap().is_empty());
}
