//! Well-formed operations and messages of a mount, as seeds of several targets.

use crate::samples::{self, etag, path};
use dfs_access::{Acl, AclClause};
use dfs_core::types::{FileId, Gid, Uid};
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

/// Decodes an ACL as an extended attribute and as text. What is accepted must survive each conversion.
pub(crate) fn acl(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = AclClause::parse(&text, &|_| Ok(Uid(1)), &|_| Ok(Gid(1)));
    if let Ok(acl) = Acl::from_xattr(bytes) {
        assert_eq!(Acl::of_mode(acl.mode(), acl.to_stored().as_ref()), acl);
        assert_eq!(Acl::from_xattr(&acl.to_xattr()), Ok(acl));
    }
}

pub(crate) fn acls() -> Vec<Vec<u8>> {
    let plain = Acl::of_mode(0o640, None).to_xattr();
    let user = [2, 0, 6, 0, 9, 0, 0, 0];
    let mask = [16, 0, 4, 0, 0, 0, 0, 0];
    vec![
        [&plain[..], &user, &mask].concat(),
        plain,
        b"default:user:ann:rwX".to_vec(),
    ]
}
