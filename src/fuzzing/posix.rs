//! Well-formed operations and messages of a mount, as seeds of several targets.

use crate::samples::{self, etag, path};
use dfs_core::types::FileId;
use dfs_proto::{ClientRequest, ClientResponse, Located, Op, PosixOptions};

pub(crate) fn ops() -> Vec<Op> {
    let options = PosixOptions {
        keeps_generation: true,
        discards: Some(etag(1)),
        touch: true,
        ..PosixOptions::default()
    };
    let ops = samples::ops().into_iter().filter(Op::has_posix_form);
    ops.map(|op| op.posix(options)).collect()
}

pub(crate) fn requests() -> Vec<ClientRequest> {
    let id = FileId(2);
    let version = None;
    let lost = path("/d/f");
    let own = path("/d/g");
    vec![
        ClientRequest::Locate { id, path: lost },
        ClientRequest::Resolve {
            files: vec![(own, version)],
            as_owner: true,
        },
    ]
}

pub(crate) fn responses() -> Vec<ClientResponse> {
    vec![ClientResponse::Located(Located::At(path("/d/g")))]
}
