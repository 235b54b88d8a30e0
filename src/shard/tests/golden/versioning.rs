//! The fields, operations and messages of versioning and Object Lock.

use super::values::{ETAG, POLICY, file, name, time};
use super::{golden, golden_variants};
use crate::schema::versioning::{NEVER, VersionStats, marker_key};
use crate::testing::path;
use dfs_core::error::{Reason, VersioningReason};
use dfs_core::types::RetentionMode::{Compliance, Governance};
use dfs_core::types::{
    DefaultRetention, Extensions, FileVersion, Inode, LegalHold, Policy, Precondition, Retention,
    ShardTime, Usage, VersionHistory, VersionId, Versioning,
};
use dfs_proto::{
    ClientRequest, Effect, ExpiryState, NewLock, NewRetention, ScanEntry, ScanMode, ScanRequest,
    VersionStep,
};

pub const REASON: Reason = Reason::Versioning(VersioningReason::LegalHold);
pub const WRITTEN: Effect = Effect::WrittenVersion {
    size: 2,
    chunks: 3,
    is_null: true,
};
pub const REMOVED: Effect = Effect::RemovedVersion {
    is_marker: true,
    is_null: false,
};
const LOCKED: Versioning = Versioning::Locked(Some(DefaultRetention {
    mode: Governance,
    duration_ms: 2,
    in_years: true,
}));
const LOCKED_POLICY: Policy = Policy {
    versioning: Some(LOCKED),
    ..POLICY
};

pub fn lock() -> NewLock {
    let retention = NewRetention {
        mode: Governance,
        until: time(2),
        duration_ms: 3,
    };
    NewLock {
        retention: Some(retention),
        legal_hold: true,
    }
}

fn reasons() -> Vec<VersioningReason> {
    use VersioningReason as V;
    vec![
        V::Retained {
            version: FileVersion(2),
            mode: Compliance,
            until: time(3),
        },
        V::NotElapsed { remaining_ms: 4 },
        V::LegalHold,
        V::RetainedBelow,
        V::ReadOnlyMount,
        V::OnlyTreeOwner,
        V::OnlyOwnerErases,
        V::OnlyAdminRewrites,
        V::NoObjectLock,
        V::ObjectLockIsPermanent,
        V::SetByAncestor,
        V::InvalidRetention,
        V::MustCopy,
        V::HasVersions,
        V::NameHasVersions,
        V::TooManyVersions,
        V::IsDeleteMarker,
        V::DefaultsConflict,
        V::NotVersioned,
        V::NoPlaceForVersion,
        V::CannotHide,
        V::WouldOpenHistory,
    ]
}

#[test]
fn versioning_record_encoding_is_stable() {
    golden_variants(
        "versioning-states",
        vec![Versioning::Suspended, Versioning::Enabled, LOCKED],
    );
    golden("versioning-policy", &LOCKED_POLICY);
    let mut fields = Extensions::default();
    fields.set(&VersionHistory {
        null: Some(FileVersion(2)),
        may_be_locked: true,
    });
    fields.set(&Retention {
        mode: Compliance,
        until: time(3),
        elapses: ShardTime(4),
    });
    fields.set(&LegalHold);
    fields.set(&VersionStats {
        admin_dirs: 3,
        buckets: 4,
        cold_dirs: 7,
        unlisted: Usage::of_versions(9),
        markers: 5,
        locked: 6,
    });
    let key = marker_key(Inode(1), &name("n"));
    golden("versioning-rows", &(key, NEVER, fields));
}

#[test]
fn versioning_operation_encoding_is_stable() {
    let ids = vec![
        VersionId::Null,
        VersionId::ETag(ETAG),
        VersionId::Number(FileVersion(3)),
    ];
    golden_variants("version-ids", ids);
    let state = ExpiryState::Noncurrent {
        newer: FileVersion(2),
        newer_noncurrent_min: 3,
    };
    golden_variants(
        "expiry-states",
        vec![ExpiryState::Current, state, ExpiryState::LoneMarker],
    );
    let steps = vec![
        VersionStep::Erase {
            precondition: Precondition::Matches(ETAG),
            bypass_governance: true,
        },
        VersionStep::Expire {
            state,
            attr_changes: 4,
        },
        VersionStep::SetRetention {
            retention: lock().retention,
            bypass_governance: false,
        },
        VersionStep::SetLegalHold(true),
        VersionStep::SetXattr {
            name: "user.a".into(),
            value: Some("b".into()),
        },
        VersionStep::SetAcl(Some(dfs_proto::NewPublicAcl {
            acl: dfs_access::CannedAcl::AuthenticatedRead,
            bucket_depth: 2,
        })),
        VersionStep::CopyAcl(
            dfs_proto::NewPublicAcl::new(dfs_access::CannedAcl::PublicRead, &path("/b")),
            dfs_access::User::default(),
        ),
    ];
    golden_variants("version-steps", steps);
    let restored = |place| dfs_proto::RestoredVersion {
        id: ETAG,
        is_null: true,
        is_marker: false,
        place,
        file: Some(ETAG.id),
        author: dfs_core::types::Uid(5),
        charged_to: Some(dfs_core::types::Uid(6)),
        committed: dfs_core::types::WallTime(7).into(),
        lock: lock(),
        is_held_by_admin: true,
    };
    let places = [
        dfs_proto::VersionPlace::Latest,
        dfs_proto::VersionPlace::Replacement,
        dfs_proto::VersionPlace::Old(dfs_access::Superseded::CLOSED),
    ];
    golden("restored-versions", &places.map(restored));
    golden_variants("versioning-reasons", reasons());
}

#[test]
fn versioning_message_encoding_is_stable() {
    let scan = ClientRequest::Scan {
        request: Box::new(ScanRequest::new(&path("/b"), "d", "/", "d1")),
        mode: ScanMode::Versions {
            before: Some(FileVersion(2)),
        },
    };
    let stat = ClientRequest::StatVersion {
        path: path("/b/f"),
        version: Some(VersionId::ETag(ETAG)),
    };
    let entry = ScanEntry::Version {
        file: file(),
        is_latest: true,
    };
    golden("versioning-messages", &(scan, stat, entry));
}
