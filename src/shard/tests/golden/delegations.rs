//! Golden bytes of the table, the steps and the messages of delegations.

use super::{golden, golden_variants};
use crate::schema::delegations::{
    Backoff, Delegation, DelegationCounts, Depth, UserRecord, backoff_key, fence_key, user_key,
};
use crate::schema::leases::Lease;
use crate::schema::steps::{Access, AccessKind, DelegationStep};
use crate::testing::{ann, path};
use dfs_core::error::Reason;
use dfs_core::types::{
    ClusterIncarnation, Extensions, FileId, Gid, GroupId, Inode, LeaseId, ShardTime, Uid, WallTime,
};
use dfs_proto::delegation::DelegationMode::{Read, Write};
use dfs_proto::delegation::{
    Declined, DelegationGrant, DelegationRequest, DelegationResponse, DelegationToken, HolderId,
    QueuedBatch, Stamp, TreeValidator,
};

pub const REASONS: [Reason; 2] = [
    Reason::DelegationRevoked,
    Reason::Delegated {
        shard: GroupId(2),
        fence: 3,
    },
];
const HOLDER: HolderId = HolderId([8; 16]);
const ID: LeaseId = LeaseId([9; 16]);

fn token() -> DelegationToken {
    DelegationToken {
        shard: GroupId(2),
        path: path("/d"),
        id: ID,
        fence: 3,
    }
}

#[test]
fn delegation_table_encoding_is_stable() {
    let row = Delegation {
        path: path("/d"),
        dir: Inode(2),
        mode: Write,
        lease: Lease {
            id: ID,
            user: Uid(3),
            fence: 4,
            expires: ShardTime(5),
        },
        holder: HOLDER,
        rights: 6,
        granted: WallTime(7).into(),
        recalled: Some(ShardTime(8)),
        file_ids: 9..10,
        sequence: 12,
        quota_dirs: vec![Inode(11)],
    };
    let backoff = Backoff {
        until: ShardTime(2),
        below_until: ShardTime(1),
    };
    let user = UserRecord {
        delegations: 1,
        delays_forgotten: ShardTime(2),
        counted_until: ShardTime(3),
        penalty_until: ShardTime(4),
    };
    golden(
        "delegation-keys",
        &[
            row.key(),
            fence_key(4),
            backoff_key(Read, "/d"),
            user_key(Uid(3)),
        ],
    );
    golden("delegation-rows", &(row, backoff, user));
    let mut fields = Extensions::default();
    fields.set(&DelegationCounts { read: 1, write: 2 });
    fields.set(&HOLDER);
    fields.set(&QueuedBatch {
        token: token(),
        numbers: 3..=4,
        stamps: vec![Stamp {
            time: WallTime(4).into(),
            file_id: Some(FileId(5)),
        }],
    });
    golden("delegation-extensions", &fields);
}

#[test]
fn delegation_step_encoding_is_stable() {
    let steps = vec![
        DelegationStep::Request(ann(), DelegationRequest::Renew(token())),
        DelegationStep::Recall(Access::tree(path("/d"), AccessKind::Change)),
        DelegationStep::Revoke,
    ];
    golden_variants("delegation-steps", steps);
    golden_variants(
        "delegation-depths",
        vec![Depth::Entry, Depth::Children, Depth::Tree],
    );
    let kinds = vec![
        AccessKind::ClientRead(ann(), Some(HOLDER)),
        AccessKind::ReadFor(ann()),
        AccessKind::Read,
        AccessKind::Change,
        AccessKind::ExpandedLock(ann().uid),
    ];
    golden_variants("delegation-accesses", kinds);
}

#[test]
fn delegation_message_encoding_is_stable() {
    let requests = vec![
        DelegationRequest::Acquire {
            path: path("/d"),
            id: ID,
            holder: HOLDER,
            mode: Write,
        },
        DelegationRequest::Renew(token()),
        DelegationRequest::Return(token()),
        DelegationRequest::AwaitRecall(token()),
    ];
    golden_variants("delegation-requests", requests);
    let validator = TreeValidator([7; 16]);
    let grant = DelegationGrant {
        token: token(),
        validator,
        file_ids: 1..2,
        time: WallTime(3).into(),
        incarnation: ClusterIncarnation(4),
        uid: Uid(5),
        gid: Gid(6),
        has_admin_dirs: false,
        is_admin: true,
    };
    let responses = vec![
        DelegationResponse::Granted(Box::new(grant)),
        DelegationResponse::Renewed(validator),
        DelegationResponse::Declined(Declined::Subtree),
        DelegationResponse::Returned,
        DelegationResponse::Recalled,
        DelegationResponse::NotRecalled,
    ];
    golden_variants("delegation-responses", responses);
}
