//! Well-formed messages of a scan, as seeds of the wire targets.

use crate::samples::{etag, file, path};
use dfs_core::types::{FileVersion, VersionId, WallTime};
use dfs_proto::{
    AccessFor, ClientRequest, ClientResponse, LifecycleInfo, ScanEntry, ScanItem, ScanMode,
    ScanPage, ScanRequest,
};

pub(crate) fn requests() -> Vec<ClientRequest> {
    let request = ScanRequest::new(&path("/b"), "d/", "/", "d/f");
    vec![
        ClientRequest::Scan {
            request: Box::new(request.clone()),
            mode: ScanMode::Keys,
        },
        ClientRequest::Scan {
            request: Box::new(request),
            mode: ScanMode::Versions {
                before: Some(FileVersion(2)),
            },
        },
        ClientRequest::Access {
            path: path("/b/f"),
            actions: Vec::new(),
            who: AccessFor::User("ann".into()),
        },
        ClientRequest::StatVersion {
            path: path("/b/f"),
            version: Some(VersionId::ETag(etag(1))),
        },
        ClientRequest::Bucket {
            path: path("/b"),
            action: None,
        },
        ClientRequest::Lifecycle { bucket: path("/b") },
        ClientRequest::Tags {
            path: path("/b/k"),
            version: Some(VersionId::Null),
        },
    ]
}

pub(crate) fn responses() -> Vec<ClientResponse> {
    let object = ScanEntry::Object {
        file: file(),
        old_versions: 1,
    };
    let entries = [
        ("d/", ScanEntry::Marker(file().attrs)),
        ("d/e/", ScanEntry::CommonPrefix),
        ("d/f", object),
        (
            "d/g",
            ScanEntry::Version {
                file: file(),
                is_latest: true,
            },
        ),
    ];
    let items = entries.map(|(key, entry)| ScanItem {
        key: key.into(),
        entry,
    });
    vec![
        ClientResponse::Scan(ScanPage {
            items: items.into(),
            next: Some(b"d0".into()),
        }),
        ClientResponse::Bucket(dfs_proto::BucketInfo::default()),
        ClientResponse::Documents(dfs_proto::DocumentsInfo::default()),
        ClientResponse::Lifecycle(LifecycleInfo {
            bucket: file().attrs.id,
            rules: "{}".into(),
            record: Some(dfs_proto::LifecycleRecord::default()),
            now: WallTime(5),
            day_ms: 1_000,
        }),
    ]
}
