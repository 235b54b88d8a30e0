//! Well-formed messages about space, as seeds of several targets.

use crate::samples::{USER, path};
use dfs_core::types::{ChunkHash, GroupId, Inode, Name, UploadId};
use dfs_proto::space::{
    Content, Detail, OpenDir, Sampling, SpaceCount, SpaceQuery, SpaceReport, SpaceRequest,
    SpaceResponse, UnfinishedUpload, UploadPage, WalkCursor,
};
use dfs_proto::{ClientRequest, ClientResponse, EntryRef, PeerRequest, UploadRef};

fn upload() -> UploadRef {
    let name = Name::parse("f").expect("the name is valid");
    let dir = Inode::ROOT;
    let id = UploadId([8; 16]);
    let entry = EntryRef { dir, name };
    UploadRef { entry, id }
}

pub(crate) fn requests() -> Vec<ClientRequest> {
    let shard = GroupId::FIRST;
    let under = path("/d");
    let upload = upload();
    let from = Some(vec![8, 0].into());
    let requests = [
        SpaceRequest::Report(Detail::Fresh),
        SpaceRequest::Uploads { shard, under, from },
        SpaceRequest::Abort {
            shard,
            upload,
            idle_ms_min: 60_000,
        },
        SpaceRequest::Freed,
        SpaceRequest::Conversion(path("/d")),
        SpaceRequest::Quotas(path("/d")),
        SpaceRequest::QuotasBelow {
            path: path("/"),
            from: Some(vec![2].into()),
        },
        SpaceRequest::UserQuotas(Some("ann".into())),
    ];
    requests.map(ClientRequest::Space).into()
}

pub(crate) fn responses() -> Vec<ClientResponse> {
    let report = SpaceReport {
        count: Some(SpaceCount {
            content: Some(Content::default()),
            ..SpaceCount::default()
        }),
        ..SpaceReport::default()
    };
    let page = UploadPage {
        uploads: vec![UnfinishedUpload {
            shard: GroupId::FIRST,
            upload: upload(),
            path: path("/f"),
            user: USER,
            multipart_created: None,
            bytes: 1,
            idle_ms: 2,
            expires_in_ms: 3,
        }],
        ..UploadPage::default()
    };
    let responses = [
        SpaceResponse::Report(Box::new(report)),
        SpaceResponse::Uploads(page),
    ];
    responses.map(ClientResponse::Space).into()
}

pub(crate) fn peer_requests() -> Vec<PeerRequest> {
    let group = GroupId::FIRST;
    let from = ChunkHash([1; 32]);
    let sampling = Sampling::ALL;
    let cursor = WalkCursor {
        dirs: vec![OpenDir {
            from: vec![2; 9].into(),
            is_trash: false,
        }],
        ..WalkCursor::default()
    };
    let shard = SpaceQuery::Shard {
        group,
        cursor,
        sampling,
    };
    let queries = [
        shard,
        SpaceQuery::Chunks { from, sampling },
        SpaceQuery::Stored,
        SpaceQuery::Usage(Default::default()),
    ];
    queries.map(PeerRequest::Space).into()
}
