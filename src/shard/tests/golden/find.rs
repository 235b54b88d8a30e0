//! The messages of a search.

use crate::testing::path;
use dfs_core::codec::golden;
use dfs_core::error::Error;
use dfs_core::types::{FileId, Gid, Kind, Uid, WallTime};
use dfs_proto::{EntryInfo, Filter, FindItem, FindPage, FindPosition, FindRequest, SizeTest};

#[test]
fn find_messages() {
    let filter = Filter {
        name: Some("*.txt".into()),
        modified_min: Some(WallTime(1)),
        modified_max: Some(WallTime(2)),
        size: Some(SizeTest::Below(3)),
        owner: Some(Uid(4)),
        group: Some(Gid(5)),
        kind: Some(Kind::Symlink),
    };
    let request = FindRequest {
        from: FindPosition::parse("a/b").unwrap(),
        depth_max: Some(6),
        attrs: true,
        limit: 7,
        ..FindRequest::new(path("/d"), filter)
    };
    let info = EntryInfo::Bare {
        id: FileId(8),
        kind: Kind::File,
    };
    let page = FindPage {
        items: vec![
            FindItem::Match(path("/d/e"), info),
            FindItem::Junction(path("/d/f"), FileId(9)),
            FindItem::Failed(Error::usage("why").into()),
        ],
        scanned: 10,
        next: Some(FindPosition::parse("g").unwrap()),
    };
    golden::value("find-messages", &(request, page));
}
