//! The scenarios with objects, versions and Object Lock. The bucket is `/b`.

use super::files::inline;
use super::recorder::Recorder;
use crate::testing::{ann, bob, mkdir, path, put, remove, rename, undelete};
use crate::tests::content_support::{chunks, data};
use crate::tests::objects::{delete, on_key, put_object, rename_object};
use crate::tests::versioning::support::{
    PERIOD, erase, hold, on_version, purge, put_locked, retain, retaining, set_versioning, tag,
};
use bytes::Bytes;
use dfs_core::types::Precondition::{
    self, Absent, Any, DiffersFromS3, Exists, Matches, MatchesS3, Supersede,
};
use dfs_core::types::RetentionMode::{Compliance, Governance};
use dfs_core::types::{
    FileVersion, ImportedFrom, Replacement, S3Checksum, UploadId, VersionId, Versioning, WallTime,
    Xattrs,
};
use dfs_proto::{
    Completion, Data, ExpiryState, MultipartOp, MultipartStep, NewLock, NewRetention, ObjectStep,
    Op, PartDigests, PosixOptions, PutObject, Removal, VersionStep,
};

const CHECKSUM: S3Checksum = S3Checksum {
    md5: [7; 16],
    parts: 0,
};
const HELD: NewLock = NewLock {
    retention: None,
    legal_hold: true,
};

pub fn objects(log: &mut Recorder) {
    log.op("put without a bucket", put_object("/b/k", "x", Absent));
    log.op("mkdir /b", mkdir("/b"));
    log.op(
        "delete the empty bucket",
        on_key("/b", ObjectStep::DeleteBucket),
    );
    log.op("mkdir /b again", mkdir("/b"));
    let first = log.op("put d/k", put_object("/b/d/k", "1", Absent)).etag;
    log.op("put d/k again", put_object("/b/d/k", "x", Absent));
    log.op("put below an object", put_object("/b/d/k/x", "x", Absent));
    log.op(
        "put if it matches",
        put_object("/b/d/k", "x", MatchesS3(CHECKSUM)),
    );
    let second = log
        .op("put if it exists", put_object("/b/d/k", "2", Exists))
        .etag;
    log.op(
        "delete a stale version",
        delete("/b/d/k", Matches(first), None),
    );
    log.op(
        "erase the current version",
        delete("/b/d/k", Any, Some(second)),
    );
    log.op("put after that", put_object("/b/d/k", "3", Supersede));
    log.op("import", import(Absent));
    log.op("import if it differs", import(DiffersFromS3(CHECKSUM)));
    for key in ["/b/up/k", "/b/d/k"] {
        let step = ObjectStep::Reserve {
            upload: UploadId([1; 16]),
            precondition: Absent,
        };
        log.op(&format!("reserve {key}"), on_key(key, step));
    }
    log.op(
        "rename to a taken key",
        rename_object("/b/d/k", "/b/imported", Any, Absent),
    );
    log.op(
        "rename to e/k",
        rename_object("/b/d/k", "/b/e/k", Any, Absent),
    );
    log.op("put gone/k", put_object("/b/gone/k", "x", Absent));
    log.op("delete gone/k", delete("/b/gone/k", Any, None));
    log.op("delete it again", delete("/b/gone/k", Any, None));
    log.op("put m/", put_marker("/b/m", Absent));
    log.op("put m/ again", put_marker("/b/m", Absent));
    for key in ["/b/m", "/b/n", "/b/e", "/b/e/k"] {
        let step = ObjectStep::PutDirMarker {
            precondition: Supersede,
            xattrs: metadata(),
            acl: None,
        };
        log.op(&format!("put {key}/ with metadata"), on_key(key, step));
    }
    log.op("put m/ without metadata", put_marker("/b/m", Supersede));
    log.op("delete e/", on_key("/b/e", ObjectStep::DeleteDirMarker));
    log.op(
        "delete none/",
        on_key("/b/none", ObjectStep::DeleteDirMarker),
    );
    log.op(
        "delete the full bucket",
        on_key("/b", ObjectStep::DeleteBucket),
    );
    log.atomic("put in a batch", vec![put_object("/b/k", "x", Absent)]);
}

pub fn multipart(log: &mut Recorder) {
    let reserve = on_upload(MultipartStep::ReservePart {
        reservation: UploadId([2; 16]),
    });
    log.op("create without a bucket", create_upload());
    log.op("mkdir /b", mkdir("/b"));
    log.op("create", create_upload());
    log.op("reserve a part", reserve.clone());
    log.op("put part 0", put_part(0, inline("x")));
    log.op("put part 1", put_part(1, data(chunks(0..200))));
    log.op("put part 2", put_part(2, inline("unused")));
    log.op("put part 3", put_part(3, inline("old")));
    log.op("replace part 3", put_part(3, inline("new")));
    log.op("complete with a missing part", complete(&[1, 4]));
    log.op("complete with a legal hold", complete_held(&[1, 3]));
    log.op("complete", complete(&[1, 3]));
    log.op("complete again", complete(&[1, 3]));
    log.op("reserve a part too late", reserve);
    log.op("create again", create_upload());
    log.set.client.user = bob();
    log.op("bob aborts", on_upload(MultipartStep::Abort));
    log.set.client.user = ann();
    log.op("abort", on_upload(MultipartStep::Abort));
}

pub fn versions(log: &mut Recorder) {
    let expire = |at, version, state| {
        on_version(
            at,
            number(version),
            VersionStep::Expire {
                state,
                attr_changes: 0,
            },
        )
    };
    log.op("mkdir /b", mkdir("/b"));
    log.op("put before versioning", put_object("/b/k", "1", Absent));
    log.op(
        "enable versioning",
        set_versioning("/b", Versioning::Enabled),
    );
    for text in ["2", "3", "4"] {
        log.op("put a version", put_object("/b/k", text, Supersede));
    }
    log.op("add a marker", delete("/b/k", Any, None));
    log.op("tag version 3", tag("/b/k", number(3), Some("tag")));
    log.op("untag the null version", tag("/b/k", VersionId::Null, None));
    log.op("tag the marker", tag("/b/k", number(5), Some("tag")));
    log.op("hold without Object Lock", hold("/b/k", number(2), true));
    log.op("put with a legal hold", put_locked("/b/k", "x", HELD));
    log.op("erase the marker", erase("/b/k", number(5), false));
    log.op("erase it again", erase("/b/k", number(5), false));
    let noncurrent = ExpiryState::Noncurrent {
        newer: FileVersion(3),
        newer_noncurrent_min: 0,
    };
    log.op(
        "expire in another state",
        expire("/b/k", 2, ExpiryState::Current),
    );
    log.op("expire version 2", expire("/b/k", 2, noncurrent));
    log.op("put old", put_object("/b/old", "old", Absent));
    log.op("expire it", expire("/b/old", 1, ExpiryState::Current));
    log.op("mark a free name", delete("/b/free", Any, None));
    log.op(
        "expire that marker",
        expire("/b/free", 1, ExpiryState::LoneMarker),
    );
    log.op("unlink", remove("/b/k", Removal::File));
    log.op("undelete", undelete("/b/k"));
    log.op(
        "rename out of the tree",
        rename("/b/k", "/k", Replacement::Never),
    );
    log.op(
        "suspend versioning",
        set_versioning("/b", Versioning::Suspended),
    );
    log.op(
        "replace the null version",
        put_object("/b/k", "null", Supersede),
    );
}

pub fn object_lock(log: &mut Recorder) {
    let now = log.set.client.wall();
    let retention =
        |mode, periods: u64| Some(NewRetention::new(mode, now.plus_ms(periods * PERIOD), now));
    log.op("mkdir /b", mkdir("/b"));
    log.op(
        "enable Object Lock",
        set_versioning("/b", retaining(Governance)),
    );
    log.op(
        "suspend versioning",
        set_versioning("/b", Versioning::Suspended),
    );
    log.op("put with the default", put_object("/b/k", "1", Absent));
    let lock = NewLock {
        retention: retention(Compliance, 2),
        legal_hold: false,
    };
    log.op("put in compliance mode", put_locked("/b/k", "2", lock));
    log.op("put with a legal hold", put_locked("/b/k", "3", HELD));
    log.op("import", import(Absent));
    let file = put("/b/f", "f", Absent);
    log.op(
        "put from a mount",
        file.clone().posix(PosixOptions::default()),
    );
    log.op(
        "put for a command",
        file.posix(PosixOptions::for_command(None)),
    );
    log.op("create an upload", create_upload());
    log.op("put a part", put_part(1, inline("part")));
    log.op("complete with a legal hold", complete_held(&[1]));
    for version in 1..=3 {
        log.op(
            &format!("erase version {version}"),
            erase("/b/k", number(version), false),
        );
        log.op(
            "erase it with a bypass",
            erase("/b/k", number(version), true),
        );
    }
    log.op(
        "extend a retention",
        retain("/b/k", number(2), retention(Compliance, 3), false),
    );
    log.op(
        "shorten it",
        retain("/b/k", number(2), retention(Compliance, 1), true),
    );
    log.op(
        "end one with a bypass",
        retain("/b/k", number(3), None, true),
    );
    log.op("end a legal hold", hold("/b/k", number(3), false));
    log.op("set a legal hold", hold("/b/imported", number(1), true));
    log.op("rename", rename("/b/k", "/b/l", Replacement::Never));
    log.op("remove the tree", remove("/b", Removal::Tree));
    log.op("add a marker", delete("/b/k", Any, None));
    log.op("purge", purge("/b/k"));
    log.tree();
    log.set.client.time += 4 * PERIOD;
    log.op("purge after the retention", purge("/b/k"));
}

fn number(version: u64) -> VersionId {
    VersionId::Number(FileVersion(version))
}

fn metadata() -> Xattrs {
    Xattrs([("user.mime_type".to_owned(), Bytes::from("text/plain"))].into())
}

fn import(precondition: Precondition) -> Op {
    let source = ImportedFrom {
        modified: WallTime(5).into(),
        etag_hash: 77,
    };
    let object = PutObject {
        precondition,
        data: inline("imported"),
        hash: None,
        xattrs: metadata(),
        checksum: Some(CHECKSUM),
        lock: NewLock::default(),
        imported_from: Some(source),
        acl: None,
    };
    on_key("/b/imported", ObjectStep::Put(object))
}

fn put_marker(at: &str, precondition: Precondition) -> Op {
    on_key(
        at,
        ObjectStep::PutDirMarker {
            precondition,
            xattrs: Xattrs::default(),
            acl: None,
        },
    )
}

fn on_upload(step: MultipartStep) -> Op {
    Op::Multipart(Box::new(MultipartOp {
        path: path("/b/d/parts"),
        upload: UploadId([1; 16]),
        step,
    }))
}

fn create_upload() -> Op {
    on_upload(MultipartStep::Create {
        bucket_depth: 1,
        xattrs: metadata(),
    })
}

fn put_part(number: u16, data: Data) -> Op {
    let digests = PartDigests {
        md5: [1; 16],
        checksum: Bytes::new(),
    };
    on_upload(MultipartStep::PutPart {
        number,
        data,
        digests,
    })
}

fn completion(parts: &[u16]) -> Completion {
    Completion {
        parts: parts.iter().map(|number| (*number, [1; 16])).collect(),
        md5: [9; 16],
        precondition: Supersede,
        xattrs: metadata(),
        acl: None,
    }
}

fn complete(parts: &[u16]) -> Op {
    on_upload(MultipartStep::Complete(
        completion(parts),
        NewLock::default(),
    ))
}

fn complete_held(parts: &[u16]) -> Op {
    on_upload(MultipartStep::Complete(completion(parts), HELD))
}
