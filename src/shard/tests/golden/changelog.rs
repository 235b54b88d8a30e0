//! Golden bytes of what a shard stores for watchers.

use super::{golden, golden_variants};
use crate::schema::history::{
    ChangeDetails, ChildJunction, Guard, JunctionChange, Moved, OtherEnd, OwnJunction,
};
use crate::schema::keys;
use dfs_core::types::{Gid, GroupId, Kind, Revision, TxnId, Uid};
use dfs_proto::watch::{ObjectChange, ObjectOrigin, ObjectVersion};

#[test]
fn change_details_encoding_is_stable() {
    let guard = Guard {
        depth: 1,
        permissions: dfs_access::Permissions {
            uid: Uid(2),
            gid: Gid(3),
            mode: 0o750,
            acl: None,
        },
        has_rules: true,
    };
    let remote = OtherEnd::Remote("/a".into());
    let ends = vec![
        OtherEnd::Trash,
        OtherEnd::Local(vec![guard.clone()]),
        remote,
    ];
    golden_variants("other-ends", ends);
    let moved = Moved {
        kind: Kind::Dir,
        other_kind: Some(Kind::Symlink),
        other_end: OtherEnd::Trash,
    };
    let guards = vec![guard];
    let moved = Some(moved);
    let object = ObjectChange::Put(Box::new(ObjectVersion {
        size: 5,
        etag: None,
        checksum: None,
        version: None,
        origin: ObjectOrigin::Copy,
    }));
    let object = object.into();
    golden(
        "change-details",
        &ChangeDetails {
            guards,
            moved,
            object,
        },
    );
}

#[test]
fn junction_log_encoding_is_stable() {
    use JunctionChange::{Attached, Detached, HandedOver, Merged};
    let moved = OwnJunction::Moved {
        txn: TxnId(3),
        from: Some((GroupId(2), "/a".into())),
        is_removed: false,
    };
    golden_variants("own-mounts", vec![moved, OwnJunction::Recovered]);
    golden_variants(
        "mount-changes",
        vec![Attached, Detached, HandedOver, Merged],
    );
    let path = "/b".into();
    let change = Merged;
    golden("child-mount", &ChildJunction { path, change });
    let child = keys::child_junction(Revision(2), GroupId(3), true);
    golden(
        "mount-log-keys",
        &vec![keys::own_junction(Revision(1)), child],
    );
}
