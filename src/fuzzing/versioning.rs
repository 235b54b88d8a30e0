//! The operations and the listing of a tree with Object Lock.

use crate::keyspace::MemoryKeyspace;
use crate::samples::{path, put, remove, request_of, xattrs};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::types::Precondition::{Absent, Any, Supersede};
use dfs_core::types::{
    DefaultRetention, ETag, Extent, FileVersion, GroupId, Policy, Replacement, RetentionMode,
    ShardTime, Timestamp, Uid, VersionId, Versioning,
};
use dfs_proto::{
    Body, ExpiryState, NewLock, NewRetention, ObjectOp, ObjectStep, Op, OpResult, PutObject,
    Removal, RestoredVersion, ScanMode, ScanRequest, VersionPlace, VersionStep,
};
use dfs_shard::read::{self, UserView};
use dfs_shard::schema::command::{Command, MaintenanceTask, Proposal};

/// The leader's wall clock, an administrator's operations, and a request for a page of versions.
type Input = (Timestamp, Vec<Op>, ScanRequest, Option<FileVersion>);

const KEY: &str = "/b/d/f";
const CONTENT: &str = "retained";

/// Whatever the operations are, the shard stays consistent and keeps a version in compliance mode.
pub(crate) fn versioning(bytes: &[u8]) {
    let Ok((wall, ops, scan, before)) = codec::decode::<Input>(bytes) else {
        return;
    };
    let mut keyspace = MemoryKeyspace::default();
    keyspace.write(dfs_shard::bootstrap(
        GroupId::FIRST,
        policy(Versioning::Locked(None)),
        time(),
    ));
    let first = vec![
        put_locked(RetentionMode::Compliance),
        put_locked(RetentionMode::Governance),
        remove(KEY, Removal::File, false),
    ];
    assert!(
        apply(&mut keyspace, 1, time(), first)
            .iter()
            .all(Result::is_ok)
    );
    apply(&mut keyspace, 2, wall, ops);
    apply(&mut keyspace, 3, wall, Vec::new());

    let report = dfs_shard::check::check(&keyspace).expect("the header is intact");
    assert_eq!(report.problems, Vec::<String>::new());
    let kept = read::resolve(&keyspace, &path(KEY), Some(FileVersion(1))).expect("it is retained");
    assert_eq!(kept.extents, [Extent::Inline(CONTENT.into())]);
    let user = request_of(1, Vec::new()).user;
    if let Ok(page) = UserView::new(&keyspace, &user).scan_as(&scan, ScanMode::Versions { before })
    {
        assert!(page.items.len() <= scan.limit.max(1) as usize);
        assert!(page.items.is_sorted_by_key(|item| &item.key));
    }
}

/// Applies a request, and names every record to the tasks that clear locks and purge rows.
fn apply(keyspace: &mut MemoryKeyspace, seq: u64, wall: Timestamp, ops: Vec<Op>) -> Vec<OpResult> {
    let rows: Vec<Bytes> = keyspace.0.keys().cloned().collect();
    let command = Command::Propose(Proposal {
        time: ShardTime(seq),
        wall,
        requests: vec![request_of(seq, ops)],
        tasks: vec![
            MaintenanceTask::ClearRetentions(rows.clone()),
            MaintenanceTask::Purge {
                rows,
                records: 100,
                now: true,
            },
        ],
        steps: Vec::new(),
    });
    let mut batch = dfs_shard::WriteBatch::new(&*keyspace).expect("the header is intact");
    let output = dfs_shard::apply(&mut batch, &command).expect("no request stops the replica");
    let changes = batch.finish().expect("an intact shard");
    keyspace.write(changes);
    output.requests.concat()
}

/// The time of the other samples is before 1970, where no retention can end.
fn time() -> Timestamp {
    Timestamp::default()
}

fn policy(state: Versioning) -> Policy {
    Policy {
        versioning: Some(state),
        ..Policy::default()
    }
}

fn retention(mode: RetentionMode) -> NewRetention {
    NewRetention::new(mode, time().plus_ms(100), time())
}

fn on_key(step: ObjectStep) -> Op {
    ObjectOp::new(&path("/"), &path(KEY), step).into()
}

fn put_locked(mode: RetentionMode) -> Op {
    let object = PutObject {
        precondition: Supersede,
        data: Bytes::from(CONTENT).into(),
        hash: None,
        xattrs: xattrs(),
        checksum: None,
        lock: NewLock {
            retention: Some(retention(mode)),
            legal_hold: false,
        },
        imported_from: None,
        acl: None,
    };
    on_key(ObjectStep::Put(object))
}

/// Returns the restore of a marker with a high number, under a free name.
fn restored_marker() -> Op {
    let version = RestoredVersion {
        id: ETag {
            version: FileVersion(9),
            ..ETag::default()
        },
        is_null: true,
        is_marker: true,
        place: VersionPlace::Latest,
        file: None,
        author: Uid(0),
        charged_to: None,
        committed: time(),
        lock: NewLock::default(),
        is_held_by_admin: false,
    };
    let mut op = put("/b/restored", "", Absent);
    if let Op::Write(write) = &mut op {
        write.body = Body::Edit(Vec::new());
        write.attrs.source.get_or_insert_default().version = Some(version);
    }
    op
}

pub(crate) fn inputs() -> Vec<Vec<u8>> {
    let mode = RetentionMode::Governance;
    let bypass_governance = true;
    let state = ExpiryState::Noncurrent {
        newer: FileVersion(3),
        newer_noncurrent_min: 0,
    };
    let steps = [
        VersionStep::Expire {
            state,
            attr_changes: 0,
        },
        VersionStep::SetAcl(None),
        VersionStep::SetXattr {
            name: "user.a".into(),
            value: Some("b".into()),
        },
        VersionStep::SetRetention {
            retention: Some(retention(mode)),
            bypass_governance,
        },
        VersionStep::Erase {
            precondition: Any,
            bypass_governance,
        },
        VersionStep::SetLegalHold(true),
    ];
    let on_version = |number| {
        let id = Some(VersionId::Number(FileVersion(number)));
        Vec::from(
            steps
                .clone()
                .map(|step| on_key(ObjectStep::Version(id, step))),
        )
    };
    let default = DefaultRetention {
        mode,
        duration_ms: 1,
        in_years: false,
    };
    let writes = vec![
        Op::SetPolicy {
            path: path("/b"),
            set: Box::new(policy(Versioning::Locked(Some(default)))),
            reset: true,
        },
        put(KEY, "next", Supersede),
        put_locked(mode),
        on_key(ObjectStep::Delete {
            precondition: Any,
            version: None,
        }),
    ];
    let attacks = vec![
        remove("/b", Removal::Tree, true),
        Op::Undelete { path: path(KEY) },
        Op::Rename {
            from: path(KEY),
            to: path("/b/f"),
            replace: Replacement::Posix,
            posix: None,
        },
        remove(KEY, Removal::File, true),
    ];
    let encode = |ops| {
        let scan = ScanRequest {
            limit: 2,
            ..ScanRequest::new(&path("/b"), "d/f", "/", "")
        };
        let input: Input = (time().plus_ms(200), ops, scan, Some(FileVersion(4)));
        codec::encode(&input)
    };
    (1..=3)
        .map(on_version)
        .chain([writes, attacks, vec![restored_marker()]])
        .map(encode)
        .collect()
}
