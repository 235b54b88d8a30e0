//! Pure: the state and pending changes that a command works on, and how it is rejected.

use crate::command::RootReply;
use crate::records::ClusterRecord;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_store::{KeyspaceRead, RecordChange};

/// The root group's state and pending changes while one entry is applied.
pub(crate) struct RootBatch<'a> {
    pub view: &'a dyn KeyspaceRead,
    pub cluster: ClusterRecord,
    pub changes: Vec<RecordChange>,
}

/// An outer error stops the replica; an inner error rejects the command.
pub(crate) type CommandResult = Result<RootReply>;

/// Rejects the command, with a hint on what to do.
pub(crate) fn reject(code: Code, why: impl Into<String>, hint: &str) -> CommandResult {
    Ok(Err(Error::new(code, why).hint(hint)))
}

impl RootBatch<'_> {
    /// Stages a record; `None` removes it.
    pub fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        self.changes.push((key, value));
    }

    /// Stages a change to the cluster view and increments the view's version.
    pub fn put_and_bump_view(&mut self, key: Bytes, value: Option<Bytes>) {
        self.cluster.view += 1;
        self.put(key, value);
    }
}
