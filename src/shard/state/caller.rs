//! Pure: the user on whose behalf an operation runs.

use crate::schema::command::Principal;
use dfs_access::{Role, User};
use dfs_core::types::{Attrs, FileId, Inode, Timestamp, TxnId};
use dfs_proto::delegation::Stamp;
use dfs_proto::{LockToken, PosixOptions};

/// Who makes a change, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub user: &'a Principal,
    /// The proposer's wall clock time.
    pub wall: Timestamp,
    /// The cross-shard transaction that the change is part of, for its change row.
    pub txn: Option<TxnId>,
    /// Permissions and locks are checked. They are not for the shard's own changes, and not when a
    /// prepared operation is committed, which must not fail.
    pub checked: bool,
    /// The lock tokens of the request.
    pub tokens: &'a [LockToken],
    /// The options of the operation, if it runs as a system call.
    pub posix: Option<&'a PosixOptions>,
    /// The id that the holder of a write delegation has chosen for the new entry.
    pub file_id: Option<FileId>,
}

impl<'a> Caller<'a> {
    /// Returns the caller of a change within one shard, which is not checked.
    pub fn new(user: &'a Principal, wall: Timestamp) -> Caller<'a> {
        Caller {
            user,
            wall,
            txn: None,
            checked: false,
            tokens: &[],
            posix: None,
            file_id: None,
        }
    }

    /// Returns the same caller, whose permissions and locks are checked.
    pub fn checked(&self) -> Caller<'a> {
        Caller {
            checked: true,
            ..*self
        }
    }

    /// Returns the same caller, for a change that was queued with this stamp.
    pub fn stamped(&self, stamp: &Stamp) -> Caller<'a> {
        Caller {
            wall: stamp.time,
            file_id: stamp.file_id,
            ..*self
        }
    }

    /// Returns the local user of a shared mount, or else the authenticated one.
    pub fn actor(&self) -> &'a User {
        match &self.user.role {
            Role::SharedMount(local) => &local.user,
            _ => &self.user.user,
        }
    }

    /// Returns whether a permitted change of an entry has the effects that its owner's would have. That
    /// holds on a shared mount, whose kernel passes on only what it permits. It authorizes nothing.
    pub fn counts_as_owner(&self, attrs: &Attrs) -> bool {
        self.user.admin || self.user.uid == attrs.uid
    }

    /// Returns the id of the entry that the caller creates under a new inode.
    pub fn id_for(&self, inode: Inode) -> FileId {
        self.file_id.unwrap_or(FileId(inode.0))
    }

    /// Returns the same caller, for a change that is part of a transaction.
    pub fn in_txn(&self, txn: TxnId) -> Caller<'a> {
        let txn = Some(txn);
        Caller { txn, ..*self }
    }
}
