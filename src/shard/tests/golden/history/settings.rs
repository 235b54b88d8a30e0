//! The scenarios with the documents of a bucket, the steps of administrators, and held snapshots.

use super::recorder::Recorder;
use crate::schema::command::Command;
use crate::state::snapshots::home;
use crate::state_machine_version;
use crate::testing::{
    admin, ann, bob, bucket_policy, create_snapshot, mkdir, path, remove_snapshot, set_policy,
    snapshot_op,
};
use crate::tests::objects::{on_key, put_object};
use crate::tests::shards::shard_set::FIRST;
use dfs_access::{CannedAcl, Document, DocumentKind, PolicyFields, User};
use dfs_core::error::Code;
use dfs_core::types::Precondition::Absent;
use dfs_core::types::{
    Ceilings, Coding, CopyKind, CopyTarget, DirOrigin, FeatureLevel, Policy, Redundancy,
};
use dfs_proto::{
    AdminStep, AttrChanges, LifecycleRecord, NewPublicAcl, ObjectStep, Op, SnapshotStep,
    VersionStep,
};

const RULES: &str = r#"{"Rules":[{"Status":"Enabled","Filter":{},"Expiration":{"Days":1}}]}"#;

pub fn documents(log: &mut Recorder) {
    let set = |kind, text: Option<&str>| Op::SetDocument {
        path: path("/b"),
        kind,
        text: text.map(str::to_owned),
    };
    let on_object = |step| on_key("/b/k", ObjectStep::Version(None, step));
    let public = NewPublicAcl::new(CannedAcl::PublicRead, &path("/b"));
    let policy = bucket_policy(&["Allow * s3:GetObject b/*"]);
    let user = User {
        uid: ann().uid,
        ..User::default()
    };
    log.op("mkdir /b", mkdir("/b"));
    log.op("put k", put_object("/b/k", "k", Absent));
    log.op("set a policy", set(DocumentKind::Policy, Some(&policy)));
    log.op("set a malformed one", set(DocumentKind::Policy, Some("{")));
    log.op(
        "set lifecycle rules",
        set(DocumentKind::Lifecycle, Some(RULES)),
    );
    log.op(
        "make k public",
        on_object(VersionStep::SetAcl(Some(public))),
    );
    log.op("make k private", on_object(VersionStep::SetAcl(None)));
    log.op("mkdir /b/d", mkdir("/b/d"));
    log.op("put d/k", put_object("/b/d/k", "k", Absent));
    log.op(
        "make d implicit",
        on_key("/b/d", ObjectStep::MakeImplicit(None)),
    );
    log.set.client.user = bob();
    log.op("bob removes the policy", set(DocumentKind::Policy, None));
    log.set.client.user = admin();
    log.op(
        "copy an ACL",
        on_object(VersionStep::CopyAcl(public, user.clone())),
    );
    log.op(
        "narrow an author",
        administer("/b", AdminStep::NarrowAuthor(user.clone())),
    );
    let run = AdminStep::RecordRun {
        old: None,
        new: LifecycleRecord {
            holder: 7,
            ..LifecycleRecord::default()
        },
    };
    log.op("record a run", administer("/b", run.clone()));
    log.op("record it again", administer("/b", run));
    log.op("remove the policy", set(DocumentKind::Policy, None));
    let copy = AdminStep::CopyDocument {
        kind: DocumentKind::Policy,
        document: Document {
            text: policy,
            owner: user.uid,
            author: user,
            path: path("/b"),
        },
    };
    log.op("copy it back", administer("/b", copy));
}

pub fn administration(log: &mut Recorder) {
    let version = state_machine_version(FeatureLevel::OLDEST);
    log.set.apply(FIRST, &Command::StateMachine(version));
    log.line("raise the state machine version", &version.to_string());
    log.op("mkdir /d", mkdir("/d"));
    let ceilings = AdminStep::SetCeilings {
        set: Ceilings {
            trash_ms_max: Some(1_000),
            ..Ceilings::default()
        },
        reset: false,
    };
    log.op("set ceilings", administer("/d", ceilings.clone()));
    log.set.client.user = admin();
    log.op("an administrator sets them", administer("/d", ceilings));
    let cold = || Policy {
        redundancy: Some(Redundancy { data: 2, parity: 1 }),
        coding: Coding {
            bytes_min: None,
            after_ms: Some(5),
        },
        ..Policy::default()
    };
    log.op("convert cold files", set_policy("/d", cold()));
    let conversion = AdminStep::RecordConversion {
        policy: cold().cold().unwrap(),
        old: None,
        new: Box::default(),
    };
    log.op("record a conversion", administer("/d", conversion));
    let fields = PolicyFields::that_differ(&cold(), &Policy::default());
    log.op(
        "release those fields",
        administer("/d", AdminStep::ReleaseFields(fields)),
    );
    let restore = AdminStep::RestoreHiddenDir {
        attrs: AttrChanges::default(),
        origin: DirOrigin::Implicit,
    };
    log.op("restore a hidden directory", administer("/d", restore));
}

pub fn held_snapshots(log: &mut Recorder) {
    log.op("mkdir /h", mkdir("/h"));
    let shard = log.run("split /h", |set| set.split("/h")).unwrap();
    log.op("create", create_snapshot("/h", "s"));
    let id = home::listing(&log.set.state(shard)).unwrap().snapshots[0]
        .attrs
        .id;
    let on_home = |step| snapshot_op("/h", step);
    log.op("hold it", on_home(SnapshotStep::Hold { id, holder: 1 }));
    log.op("remove it while it is held", remove_snapshot("/h", "s"));
    log.op("retire it", on_home(SnapshotStep::Retire { id }));
    log.op(
        "release it",
        on_home(SnapshotStep::Release { id, holder: 1 }),
    );
    let failure = SnapshotStep::RecordFailure {
        kind: CopyKind::Backup,
        target: CopyTarget::at(b"/backups"),
        code: Code::Unavailable,
    };
    log.op("record a failed backup", on_home(failure));
    log.set.client.user = admin();
    let schedule = SnapshotStep::SetScheduleFor {
        every_ms: 60_000,
        keep: 1,
        user: ann().uid,
    };
    log.op("schedule for another user", on_home(schedule));
}

fn administer(at: &str, step: AdminStep) -> Op {
    Op::Administer {
        path: path(at),
        step: Box::new(step),
    }
}
