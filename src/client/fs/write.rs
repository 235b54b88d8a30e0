//! The client's metadata changes: mkdir, remove, rename, attributes and so on.

use crate::api::options::OpIds;
use crate::api::report::ChangeReport;
use crate::client::Fs;
use crate::rpc::change::{ChangeRequest, digest_of};
use crate::state::opid::display_id;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Precondition, Replacement, Special};
use dfs_proto::{AttrChanges, Body, Op, OpOutput, Removal, Target, Write, XattrChange};
use futures::future::BoxFuture;
use serde::Serialize;

impl<'a> Fs<'a> {
    /// Executes one operation as one request, at most once.
    ///
    /// # Errors
    /// The shard's rejection, with the operation's path. `unavailable` with `may_have_happened` if
    /// the outcome is unknown at the timeout; its hint names the id for
    /// [`status`](crate::Ops::status).
    pub async fn change(self, op: Op, ids: &OpIds) -> Result<ChangeReport> {
        let mut results = self.change_many(vec![op], ids).await?;
        results.pop().expect("there is one result per operation")
    }

    /// Like [`Fs::change`] with an automatic id, for an operation that names no chunks. Concurrent
    /// calls share a request.
    #[doc(hidden)]
    pub async fn change_shared(self, op: Op) -> Result<OpOutput> {
        self.rpc.change_shared(op).await
    }

    /// Executes 1 to `limits::BATCH_ITEMS_MAX` operations in order, with one request per shard
    /// involved, and returns one result per operation. The list is not atomic: a rejected operation
    /// does not stop the next. Used by commands that take many paths.
    ///
    /// All operations get the same id, except those that had to be sent again because of a stale
    /// route.
    ///
    /// # Errors
    /// `usage` for an empty or too long list; `unavailable` if the request as a whole failed.
    pub async fn change_many(self, ops: Vec<Op>, ids: &OpIds) -> Result<Vec<Result<ChangeReport>>> {
        self.send_and_report(ChangeRequest::new(ops).under(ids, ""))
            .await
    }

    /// Like [`change_many`](Fs::change_many), for operations that the caller derives from a
    /// `command` and from the state of the tree. If the same command is repeated under its id, it
    /// gets its first results even though it now leads to other operations.
    #[doc(hidden)]
    pub async fn change_many_for(
        self,
        command: &impl Serialize,
        ops: Vec<Op>,
        ids: &OpIds,
    ) -> Result<Vec<Result<ChangeReport>>> {
        let change = ChangeRequest {
            digest: Some(digest_of(command)),
            ..ChangeRequest::new(ops).under(ids, "")
        };
        self.send_and_report(change).await
    }

    pub(crate) fn send_and_report(
        self,
        mut change: ChangeRequest,
    ) -> BoxFuture<'a, Result<Vec<Result<ChangeReport>>>> {
        Box::pin(async move {
            self.rpc.prepare_routes(&change).await;
            if let Some(shared) = self.rpc.generate_shared_id(&change) {
                change.ids = shared;
            }
            let ChangeRequest { ops, ids, .. } = &change;
            let sent = self.rpc.send(&change).await;
            let sent = sent.map_err(|error| match ops.iter().find_map(Op::path) {
                Some(first) => error.at_first_of(first, ops.len()),
                None => error,
            })?;
            let results = sent.results.into_iter().zip(sent.ids).zip(ops);
            let reports = results.map(|((result, id), op)| match (result, op.path()) {
                (Ok(done), _) => {
                    let op_id = display_id(ids, "", id);
                    Ok(ChangeReport { done, op_id })
                }
                (Err(error), Some(path)) => Err(error.at(path)),
                (Err(error), None) => Err(error),
            });
            Ok(reports.collect())
        })
    }

    /// Creates a directory with the permission bits `mode`, as far as a default ACL permits them. `None` is
    /// 0755, or all that such an ACL permits. With `parents`, also creates missing
    /// ancestors and accepts an existing directory. Fails like [`change`](Fs::change).
    pub async fn mkdir(
        self,
        path: &DfsPath,
        mode: impl Into<Option<u16>>,
        parents: bool,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let op = Op::Mkdir {
            path: path.clone(),
            parents,
            attrs: mode.into().map(AttrChanges::mode).unwrap_or_default(),
            posix: None,
        };
        self.change(op, ids).await
    }

    /// Creates a symbolic link at `path`, which must be free. The `target` is stored as it is and
    /// need not exist. Fails like [`change`](Fs::change).
    pub async fn symlink(self, target: Bytes, path: &DfsPath, ids: &OpIds) -> Result<ChangeReport> {
        let write = Write {
            target: Target::Path(path.clone()),
            precondition: Precondition::Absent,
            attrs: AttrChanges::default(),
            body: Body::Special(Special::Symlink(target)),
            skip_if_equal: false,
            posix: None,
        };
        self.change(Op::Write(Box::new(write)), ids).await
    }

    /// Removes the entry at `path`, if it is of a kind that `what` allows and `precondition` holds.
    /// [`undelete`](Fs::undelete) can restore it while it is in the trash. Fails like
    /// [`change`](Fs::change).
    pub async fn remove(
        self,
        path: &DfsPath,
        what: Removal,
        precondition: Precondition,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let op = Op::Remove {
            path: path.clone(),
            what,
            precondition,
            purge: false,
            posix: None,
        };
        self.change(op, ids).await
    }

    /// Renames a file or directory atomically, within a shard or across shards. `replace` says what
    /// happens to an existing `to`; [`Replacement::Exchange`] swaps the two. Fails like
    /// [`change`](Fs::change).
    pub async fn rename(
        self,
        from: &DfsPath,
        to: &DfsPath,
        replace: Replacement,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let from = from.clone();
        let to = to.clone();
        let op = Op::Rename {
            from,
            to,
            replace,
            posix: None,
        };
        self.change(op, ids).await
    }

    /// Changes attributes of a directory or of a file's current version. Symbolic links are not
    /// followed. Fails like [`change`](Fs::change).
    pub async fn set_attrs(
        self,
        path: &DfsPath,
        attrs: AttrChanges,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let op = Op::SetAttrs {
            path: path.clone(),
            precondition: Precondition::Any,
            attrs,
            posix: None,
        };
        self.change(op, ids).await
    }

    /// Sets, removes or replaces extended attributes. Fails like [`change`](Fs::change).
    pub async fn change_xattrs(
        self,
        path: &DfsPath,
        change: XattrChange,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let attrs = AttrChanges {
            xattrs: Some(Box::new(change)),
            ..AttrChanges::default()
        };
        self.set_attrs(path, attrs, ids).await
    }

    /// Restores the most recently deleted entry at `path`. Fails like [`change`](Fs::change).
    pub async fn undelete(self, path: &DfsPath, ids: &OpIds) -> Result<ChangeReport> {
        let path = path.clone();
        self.change(Op::Undelete { path }, ids).await
    }
}
