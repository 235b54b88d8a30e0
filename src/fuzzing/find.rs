//! The fuzz target for searches: a shard serves any request. Its messages also seed the wire targets.

use crate::samples::{USER, file, name, path};
use dfs_access::User;
use dfs_core::error::Reason;
use dfs_core::types::{FileId, Gid, Kind, WallTime};
use dfs_proto::{
    ClientRequest, ClientResponse, EntryInfo, Filter, FindItem, FindPage, FindPosition,
    FindRequest, SizeTest,
};
use dfs_shard::read::UserView;
use dfs_shard::schema::command::Principal;
use dfs_store::KeyspaceRead;

/// A page must be in order, below its directory, and between its two positions.
pub(crate) fn find(shard: &dyn KeyspaceRead, bytes: &[u8]) {
    let Ok((_, ClientRequest::Find(request))) = ClientRequest::decode(bytes) else {
        return;
    };
    for admin in [false, true] {
        let user = Principal::from(User {
            uid: USER,
            admin,
            ..User::default()
        });
        let Ok(page) = UserView::new(shard, &user).find(&request) else {
            continue;
        };
        let mut last = request.from.clone();
        for item in &page.items {
            if let FindItem::Match(path, _) = item {
                let position = FindPosition::of(path, &request.dir);
                assert!(
                    path.is_at_or_below(&request.dir) && position >= last,
                    "{page:?}"
                );
                last = position;
            }
        }
        assert!(page.next.is_none_or(|next| next > last));
    }
}

pub(crate) fn finds() -> Vec<Vec<u8>> {
    requests().iter().map(|it| it.encode().into()).collect()
}

pub(crate) fn requests() -> Vec<ClientRequest> {
    let by_name = Filter {
        name: Some("*[!a-c]*".into()),
        ..Filter::default()
    };
    let by_all = Filter {
        name: Some("\\h?*".into()),
        modified_min: Some(WallTime(1)),
        modified_max: Some(WallTime(i64::MAX)),
        size: Some(SizeTest::Above(2)),
        owner: Some(USER),
        group: Some(Gid(3)),
        kind: Some(Kind::File),
    };
    let request = |filter| {
        ClientRequest::Find(Box::new(FindRequest {
            from: FindPosition(vec![name("d"), name("e")]),
            depth_max: Some(4),
            limit: 2,
            ..FindRequest::new(path("/"), filter)
        }))
    };
    [Filter::default(), by_name, by_all].map(request).into()
}

pub(crate) fn responses() -> Vec<ClientResponse> {
    vec![ClientResponse::Find(FindPage {
        items: vec![
            FindItem::Match(path("/a"), EntryInfo::File(file())),
            FindItem::Junction(path("/b"), FileId(7)),
            FindItem::Failed(Reason::NoReadPermission.at("/c").into()),
        ],
        scanned: 9,
        next: Some(FindPosition(vec![name("d")])),
    })]
}
