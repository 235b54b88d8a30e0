//! Pure: the user on whose behalf an operation runs.

use crate::schema::command::Principal;
use dfs_core::types::{Timestamp, TxnId};

/// Who makes a change, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Caller<'a> {
    pub user: &'a Principal,
    /// The proposer's wall clock time.
    pub wall: Timestamp,
    /// The cross-shard transaction that the change is part of, for its change row.
    pub txn: Option<TxnId>,
}

impl<'a> Caller<'a> {
    /// Returns the caller of a change within one shard.
    pub fn new(user: &'a Principal, wall: Timestamp) -> Caller<'a> {
        let txn = None;
        Caller { user, wall, txn }
    }

    /// Returns the same caller, for a change that is part of a transaction.
    pub fn in_txn(&self, txn: TxnId) -> Caller<'a> {
        let txn = Some(txn);
        Caller { txn, ..*self }
    }
}
