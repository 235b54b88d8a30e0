//! The scenarios with files and directories in one shard.

use super::recorder::Recorder;
use crate::schema::command::MaintenanceTask;
use crate::schema::records::IdRange;
use crate::testing::{
    admin, ann, bob, hard_link, mkdir, mkdir_all, path, put, remove, rename, set_attrs, set_policy,
    undelete, write,
};
use crate::tests::content_support::{CHUNK, append, chunks, data, replace, reserve, stage};
use crate::tests::lease_support::{self, acquire, lease, release, renew, set_range};
use crate::tests::shards::shard_set::FIRST;
use crate::tests::versioning::support::{purge, rewrite};
use bytes::Bytes;
use dfs_core::types::Precondition::{self, Absent, Any, Is, Matches, Supersede};
use dfs_core::types::Replacement::{Exchange, Matching, Never, Posix};
use dfs_core::types::{
    Compression, FileId, Inode, PinId, Policy, Redundancy, S3Checksum, Special, WallTime, Xattrs,
};
use dfs_proto::RangeMode::{Exclusive, Shared};
use dfs_proto::{
    AttrChanges, Body, ByteRange, Data, Edit, LeaseOp, LockScope, LockToken, Op, PosixOptions,
    Removal, Staged, XattrChange,
};

pub fn names(log: &mut Recorder) {
    log.op("mkdir /d", mkdir("/d"));
    log.op("mkdir /d again", mkdir("/d"));
    log.op("mkdir without a parent", mkdir("/d/e/f"));
    log.op("mkdir -p /d/e/f", mkdir_all("/d/e/f"));
    log.op("mkdir -p again", mkdir_all("/d/e/f"));
    let one = log.op("put /one", put("/one", "1", Absent)).etag;
    let two = log.op("put /two", put("/two", "2", Absent)).etag;
    log.op("mkdir below a file", mkdir("/one/d"));
    log.op("check /one", check("/one", Matches(one)));
    log.op("check for another file", check("/one", Is(two.id)));
    log.op("check a free name", check("/none", Any));
    log.op("link /one", hard_link("/one", "/link"));
    log.op("link to a taken name", hard_link("/one", "/two"));
    log.op("link into /d", hard_link("/one", "/d/link"));
    log.op("write through the link", append("/link", inline("1")));
    log.op("move a link away", rename("/link", "/d/link", Never));
    log.op("rename to a taken name", rename("/one", "/two", Never));
    log.op(
        "rename over another file",
        rename("/one", "/two", Matching(one)),
    );
    log.op("rename over /two", rename("/one", "/two", Matching(two)));
    log.op("rename below itself", rename("/d", "/d/e/d", Never));
    log.op("put /three", put("/three", "3", Absent));
    log.op("rename over a directory", rename("/three", "/d", Posix));
    log.op("exchange", rename("/three", "/d/e", Exchange));
    log.op("unlink a directory", remove("/d", Removal::File));
    log.op("rmdir a full directory", remove("/d", Removal::EmptyDir));
    log.op("rmdir /three/f", remove("/three/f", Removal::EmptyDir));
    log.op("remove /d/e", remove("/d/e", Removal::FileOrEmptyDir));
    log.op("remove the tree /d", remove("/d", Removal::Tree));
    log.set.client.user = bob();
    log.op("bob undeletes /d", undelete("/d"));
    log.op("bob writes in /three", mkdir("/three/bob"));
    log.op("bob makes /d", mkdir("/d"));
    log.op("bob removes /d", remove("/d", Removal::Tree));
    log.set.client.user = ann();
    log.op("undelete /d", undelete("/d"));
    log.op("purge /three", purge("/three"));
    log.op("undelete /three", undelete("/three"));
}

pub fn contents(log: &mut Recorder) {
    let first = log.op("put /f", put("/f", "first", Absent)).etag;
    log.op("put /f again", put("/f", "again", Absent));
    log.op("overwrite", put("/f", "second", Matches(first)));
    log.op("overwrite a stale version", put("/f", "x", Matches(first)));
    let mut equal = put("/f", "second", Supersede);
    if let Op::Write(write) = &mut equal {
        write.skip_if_equal = true;
    }
    log.op("skip equal content", equal);
    log.op("append", append("/f", inline("+")));
    log.op("write beyond the end", write_at("/f", 9, inline("end")));
    log.op(
        "truncate",
        write("/f", Body::Edit(vec![Edit::Truncate(3)]), Supersede),
    );
    let link = Body::Special(Special::Symlink("f".into()));
    log.op("symlink", write("/symlink", link, Absent));
    log.op(
        "mkfifo",
        write("/fifo", Body::Special(Special::Fifo), Absent),
    );
    log.op("append to a FIFO", append("/fifo", inline("x")));
    let checksum = S3Checksum {
        md5: [7; 16],
        parts: 2,
    };
    let copy = Body::Replace {
        data: inline("copy"),
        hash: None,
        checksum: Some(checksum),
    };
    log.op("copy an object", write("/copy", copy, Absent));
    log.op(
        "put many chunks",
        replace("/large", data(chunks(0..600)), Absent),
    );
    log.op(
        "replace one chunk",
        write_at("/large", CHUNK, data(chunks(0..1))),
    );
    log.op(
        "cut a chunk at an unaligned offset",
        write_at("/large", 1, inline("x")),
    );
    log.op("remove /large", remove("/large", Removal::File));

    log.op("reserve a taken name", reserve("/f", 2, Absent));
    let upload = log.set.start_upload("/up");
    log.line("reserve /up", "done");
    log.op("stage the end", stage(&upload, CHUNK, chunks(1..2)));
    let staged = Staged {
        upload: upload.id,
        size: 2 * CHUNK,
        hole_bytes: 0,
    };
    let content = Data {
        staged: Some(staged),
        extents: Vec::new(),
    };
    let commit = replace("/up", content, Absent);
    log.op("commit too early", commit.clone());
    log.op("stage the start", stage(&upload, 0, chunks(0..1)));
    let etag = log.op("commit", commit).etag;
    log.op("stage too late", stage(&upload, 0, chunks(0..1)));
    let pin = MaintenanceTask::Pin {
        inode: Inode(etag.id.0),
        version: etag.version,
        pin: PinId([1; 16]),
        user: ann().uid,
        release: false,
    };
    log.task("pin /up", pin);
    log.op(
        "rewrite to another size",
        rewrite("/up", etag, chunks(2..3)),
    );
    log.op("rewrite", rewrite("/up", etag, chunks(2..4)));
    log.op("reserve /up again", reserve("/up", 1, Any));
    log.op("abort", Op::Abort(upload.clone()));
    log.op("abort again", Op::Abort(upload));
    log.op("reserve and leave", reserve("/left", 3, Absent));
}

pub fn attributes(log: &mut Recorder) {
    let set = |name: &str| XattrChange::Set {
        name: name.into(),
        value: "value".into(),
    };
    let owner = AttrChanges {
        uid: Some(bob().uid),
        mtime: Some(WallTime(5).into()),
        ..AttrChanges::default()
    };
    log.op("mkdir /d", mkdir("/d"));
    log.op("put /d/f", put("/d/f", "text", Absent));
    log.op("chmod", set_attrs("/d/f", AttrChanges::mode(0o4666)));
    log.op("chmod again", set_attrs("/d/f", AttrChanges::mode(0o4666)));
    log.op("give away", set_attrs("/d/f", owner.clone()));
    log.op("set an attribute", xattr("/d", set("user.a")));
    log.op("set a trusted attribute", xattr("/d", set("trusted.a")));
    for step in ["remove it", "remove it again"] {
        log.op(step, xattr("/d", XattrChange::Remove("user.a".into())));
    }
    let all = Xattrs([("user.b".to_owned(), Bytes::from("all"))].into());
    log.op(
        "replace all attributes",
        xattr("/d/f", XattrChange::Replace(all)),
    );
    let policy = Policy {
        redundancy: Some(Redundancy { data: 4, parity: 2 }),
        compression: Some(Compression::Zstd),
        ..Policy::default()
    };
    log.op("set a policy", set_policy("/d", policy));
    log.set.client.user = admin();
    log.op("an administrator sets it", set_policy("/d", policy));
    log.op("set the policy of a file", set_policy("/d/f", policy));
    log.op("reserve under it", reserve("/d/up", 1, Absent));
    log.set.client.user = bob();
    log.op("bob sets a policy", set_policy("/d", policy));
    log.op(
        "bob changes the mode",
        set_attrs("/d/f", AttrChanges::mode(0)),
    );
    log.op("bob sets an attribute", xattr("/d/f", set("user.bob")));
    log.set.client.user = admin();
    log.op("an administrator gives away", set_attrs("/d/f", owner));
    let reset = Op::SetPolicy {
        path: path("/d"),
        set: Box::default(),
        reset: true,
    };
    log.op("reset the policy", reset);
    log.op("reserve without it", reserve("/d/up", 2, Absent));
}

pub fn mounts(log: &mut Recorder) {
    let plain = PosixOptions::default();
    let dir = log.op("mkdir /d", mkdir("/d").posix(plain)).etag.id;
    let in_dir = PosixOptions {
        dir: Some(dir),
        ..plain
    };
    let empty = log
        .op("create /d/f", put("/d/f", "", Absent).posix(in_dir))
        .etag;
    log.op("create elsewhere", put("/f", "", Absent).posix(in_dir));
    log.op(
        "chmod",
        set_attrs("/d/f", AttrChanges::mode(0o444)).posix(in_dir),
    );
    log.op("write without a mount", append("/d/f", inline("x")));
    let continuing = PosixOptions {
        discards: Some(empty),
        keeps_generation: true,
        ..in_dir
    };
    log.op(
        "write as the owner",
        put("/d/f", "text", Matches(empty)).posix(continuing),
    );
    log.op("reserve", reserve("/d/f", 1, Any).posix(in_dir));
    log.op("check", check("/d/f", Is(empty.id)).posix(in_dir));
    log.op("check a stale path", check("/d/f", Is(dir)).posix(plain));
    log.op("link", hard_link("/d/f", "/d/g").posix(in_dir));
    let stale = PosixOptions {
        to_dir: Some(FileId::ROOT),
        ..in_dir
    };
    log.op(
        "rename to a stale path",
        rename("/d/g", "/d/h", Posix).posix(stale),
    );
    log.op("rename", rename("/d/g", "/d/h", Posix).posix(in_dir));
    log.op(
        "unlink one name",
        remove("/d/h", Removal::File).posix(in_dir),
    );
    let command = PosixOptions::for_command(Some(dir));
    log.op("put for a command", put("/d/c", "c", Absent).posix(command));
    log.op(
        "unlink the last name",
        remove("/d/c", Removal::File).posix(in_dir),
    );
    log.op(
        "put many chunks",
        replace("/db", data(chunks(0..300)), Absent),
    );
    log.op(
        "overwrite one",
        write_at("/db", CHUNK, data(chunks(0..1))).posix(plain),
    );
    let now = AttrChanges {
        mtime: Some(WallTime(5).into()),
        ..AttrChanges::default()
    };
    let touch = PosixOptions {
        touch: true,
        ..plain
    };
    log.op(
        "set the time of /",
        set_attrs("/", now.clone()).posix(plain),
    );
    log.op("touch /", set_attrs("/", now).posix(touch));
}

pub fn locks(log: &mut Recorder) {
    log.op("mkdir /d", mkdir("/d"));
    let file = (
        "/d/f",
        log.op("put /d/f", put("/d/f", "text", Absent)).etag.id,
    );
    log.op("link /d/f", hard_link("/d/f", "/d/g"));
    let token = hold(log, "lock /d/f", acquire("/d/f", LockScope::Name, 1));
    log.op("lock it twice", lease(acquire("/d/f", LockScope::Name, 2)));
    log.op("write without the token", put("/d/f", "x", Supersede));
    log.op("write to its other name", append("/d/g", inline("x")));
    log.op("rename its directory", rename("/d", "/e", Never));
    log.set.client.tokens = vec![token.clone()];
    log.op("write with the token", append("/d/f", inline("+")));
    for state in ["held", "lost"] {
        log.op(&format!("renew a {state} lock"), renew(&token));
        log.op(
            &format!("check a {state} lock"),
            lease_support::check(&token),
        );
        log.op(&format!("release a {state} lock"), release(&token));
    }
    log.op("write with a lost token", put("/d/f", "x", Supersede));
    log.set.client.tokens.clear();
    hold(log, "lock all of /d", acquire("/d", LockScope::Entries, 3));
    log.op("create in it", mkdir("/d/sub"));
    let force = lease(LeaseOp::ForceRelease {
        path: path("/d"),
        scope: LockScope::Entries,
    });
    log.op("force a release", force.clone());
    log.set.client.user = admin();
    log.op("an administrator forces it", force);
    log.set.client.user = ann();
    hold(log, "share a range", set_range(file, 4, 0..9, Some(Shared)));
    log.op(
        "take part of it",
        lease(set_range(file, 5, 5..6, Some(Exclusive))),
    );
    log.op("unlock it", lease(set_range(file, 4, 0..9, None)));
    let all = ByteRange::EXPANDED.start..ByteRange::EXPANDED.end;
    let token = hold(
        log,
        "take an expanded lock",
        set_range(file, 6, all, Some(Exclusive)),
    );
    let ranges = vec![(ByteRange { start: 1, end: 2 }, Shared)];
    log.op(
        "shrink it",
        lease(LeaseOp::Shrink {
            token: token.clone(),
            ranges,
        }),
    );
    log.set.client.time += 2 * lease_support::TTL;
    log.op("reclaim it after its expiry", renew(&token));
}

pub fn sessions(log: &mut Recorder) {
    let mut request = log
        .set
        .client
        .request(vec![mkdir("/a"), mkdir("/a"), Op::Skip]);
    log.send("mkdir twice and skip", FIRST, &request);
    log.send("retry", FIRST, &request);
    request.mutation.digest ^= 1;
    log.send("reuse the id", FIRST, &request);
    log.atomic(
        "commit a batch",
        vec![mkdir("/b"), put("/b/f", "f", Absent)],
    );
    log.atomic("abort a batch", vec![mkdir("/c"), mkdir("/a")]);
    log.atomic(
        "lock in a batch",
        vec![lease(acquire("/a", LockScope::Name, 1))],
    );
    log.send("retry too late", FIRST, &request);
    request.user = bob();
    log.send("bob uses the session", FIRST, &request);
    log.task(
        "add ids",
        MaintenanceTask::AddIds(IdRange {
            next: 1 << 50,
            end: 2 << 50,
        }),
    );
}

/// Runs an operation that must grant a lease.
pub fn hold(log: &mut Recorder, step: &str, op: LeaseOp) -> LockToken {
    op.token(&log.op(step, lease(op.clone()))).expect(step)
}

fn check(at: &str, precondition: Precondition) -> Op {
    Op::Check {
        path: path(at),
        precondition,
        posix: None,
    }
}

pub fn inline(text: &'static str) -> Data {
    Bytes::from(text).into()
}

fn write_at(at: &str, offset: u64, data: Data) -> Op {
    write(
        at,
        Body::Edit(vec![Edit::Write { offset, data }]),
        Supersede,
    )
}

fn xattr(at: &str, change: XattrChange) -> Op {
    let changes = AttrChanges {
        xattrs: Some(Box::new(change)),
        ..AttrChanges::default()
    };
    set_attrs(at, changes)
}
