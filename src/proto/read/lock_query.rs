//! The requests about locks that add nothing to a shard's log: waiting for a lock, and asking who
//! holds it. Append variants, never reorder.

use crate::change::lease::{FileLocation, Held, LeaseOp, LockScope};
use crate::delegation::DelegationMode;
use bytes::Bytes;
use dfs_core::error::Reason;
use dfs_core::types::{DfsPath, FileId, GroupId, LeaseId, RouteKey, Uid};
use serde::{Deserialize, Serialize};

/// A request to the leader of a shard. Each `op` is an `Acquire`, or a `SetRange` with a mode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockQuery {
    /// Enters the queue for a lock, or stays in it, and waits for about a second. The response is
    /// `Turn` or `Blocked`. A waiter that stops asking leaves the queue.
    Wait {
        op: LeaseOp,
        /// The time since the waiter first asked, by which a new leader restores the order.
        waited_ms: u64,
    },
    /// Leaves the queue. The response is `Left`.
    Leave(LeaseOp),
    /// Returns a lease that conflicts with the operation, as `F_GETLK` does.
    Blocker(LeaseOp),
    /// Asks a shard where the file of an advisory lock has gone.
    Locate {
        shard: GroupId,
        file: FileId,
        id: LeaseId,
    },
    /// Asks the shard that has the entries of `dir` for one of its locks in or below `top`.
    Below { dir: DfsPath, top: DfsPath },
    /// Returns a page of a shard's leases at or below `top`.
    List {
        shard: GroupId,
        top: DfsPath,
        /// The `next` of the previous page.
        from: Option<Bytes>,
    },
}

/// The response to a [`LockQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockResponse {
    /// The lock is free, and is kept for this waiter for a short time.
    Turn,
    /// The rejection that the operation would get now.
    Blocked(Reason),
    Left,
    Blocker(Option<LockInfo>),
    Location(Option<FileLocation>),
    Below(Option<(DfsPath, LockInfo)>),
    List(LockPage),
}

/// Some of the leases of one shard. A page may be empty although more follow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockPage {
    pub leases: Vec<(DfsPath, Vec<ListedLease>)>,
    /// `None`: this is the shard's last page.
    pub next: Option<Bytes>,
    /// On the last page: the child shards that may have more.
    pub child_shards: Vec<GroupId>,
}

/// A lock, a locked range or a delegation, without the id that its token needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedLease {
    pub holder: Uid,
    pub fence: u64,
    /// As in [`LockInfo`]. 0 for an expired write delegation, which lasts until it is revoked.
    pub remaining_ms: u64,
    pub kind: ListedKind,
}

/// What the holder of a [`ListedLease`] holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ListedKind {
    Lock(Held),
    Delegation(DelegationMode),
}

/// A lock as other users see it. It does not reveal the token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockInfo {
    pub holder: Uid,
    pub fence: u64,
    /// The time until the lease ends unless it is renewed. A change of leader may add to it.
    pub remaining_ms: u64,
    pub held: Held,
}

impl LockScope {
    /// Returns what a request about the lock on a path is routed by.
    pub fn route_key(self, path: &DfsPath) -> RouteKey<'_> {
        match self {
            LockScope::Name => RouteKey::entry(path),
            LockScope::Entries => path.into(),
        }
    }

    /// Returns the directory whose shard has the lock of this scope on `path`.
    pub fn dir_of(self, path: &DfsPath) -> DfsPath {
        let parent = path.parent().filter(|_| self == LockScope::Name);
        parent.unwrap_or_else(|| path.clone())
    }
}

impl LeaseOp {
    /// Returns what a request about the lease is routed by.
    pub fn route_key(&self) -> RouteKey<'_> {
        self.scope()
            .unwrap_or(LockScope::Name)
            .route_key(self.path())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::codec::encode;

    #[test]
    fn golden_bytes_of_a_listing() {
        let query = LockQuery::List {
            shard: GroupId(3),
            top: DfsPath::root(),
            from: None,
        };
        assert_eq!(encode(&query), [2, 5, 3, 1, b'/', 0]);
        let lease = ListedLease {
            holder: Uid(5),
            fence: 6,
            remaining_ms: 7,
            kind: ListedKind::Delegation(DelegationMode::Read),
        };
        let page = LockPage {
            leases: vec![(DfsPath::root(), vec![lease])],
            next: None,
            child_shards: vec![GroupId(4)],
        };
        assert_eq!(
            encode(&LockResponse::List(page)),
            [2, 6, 1, 1, b'/', 1, 5, 6, 7, 1, 0, 0, 1, 4]
        );
    }

    #[test]
    fn golden_bytes_of_the_queries_and_their_responses() {
        let path = DfsPath::parse("/a").unwrap();
        let id = LeaseId([9; 16]);
        let scope = LockScope::Entries;
        let op = LeaseOp::ForceRelease { path, scope };
        let shard = GroupId(3);
        let file = FileId(4);
        let locate = encode(&LockQuery::Locate { shard, file, id });
        assert_eq!((&locate[..4], &locate[4..]), (&[2, 3, 3, 4][..], &id.0[..]));
        assert_eq!(
            encode(&LockQuery::Leave(op.clone())),
            b"\x02\x01\x04\x02/a\x01"
        );
        assert_eq!(encode(&LockQuery::Blocker(op.clone()))[..2], [2, 2]);
        let wait = LockQuery::Wait { op, waited_ms: 7 };
        assert_eq!(encode(&wait), b"\x02\x00\x04\x02/a\x01\x07");

        let dir = DfsPath::parse("/a").unwrap();
        let top = DfsPath::root();
        assert_eq!(
            encode(&LockQuery::Below { dir, top }),
            b"\x02\x04\x02/a\x01/"
        );

        let lock = LockInfo {
            holder: Uid(5),
            fence: 6,
            remaining_ms: 7,
            held: Held::Lock(scope),
        };
        let responses = vec![
            LockResponse::Turn,
            LockResponse::Blocked(Reason::NoSuchEntry),
            LockResponse::Left,
            LockResponse::Blocker(Some(lock)),
            LockResponse::Location(None),
            LockResponse::Below(None),
        ];
        assert_eq!(
            encode(&responses),
            [2, 6, 0, 1, 2, 1, 2, 2, 3, 1, 5, 6, 7, 0, 1, 4, 0, 5, 0]
        );
    }
}
