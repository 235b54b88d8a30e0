//! Well-formed messages of a scan, as seeds of the wire targets.

use crate::samples::{file, path};
use dfs_proto::{ClientRequest, ClientResponse, ScanEntry, ScanItem, ScanPage, ScanRequest};

pub(crate) fn requests() -> Vec<ClientRequest> {
    let request = ScanRequest::new(&path("/b"), "d/", "/", "d/f");
    vec![ClientRequest::Scan(Box::new(request))]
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
    ];
    let items = entries.map(|(key, entry)| ScanItem {
        key: key.into(),
        entry,
    });
    vec![ClientResponse::Scan(ScanPage {
        items: items.into(),
        next: Some(b"d0".into()),
    })]
}
