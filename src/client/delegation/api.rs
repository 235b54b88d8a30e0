//! [`Delegations`], and how a client gets them.

use super::guard::DelegationGuard;
use super::holder::{DelegationOptions, Holder};
use super::losses::LostChanges;
use super::state::DelegationStats;
use crate::client::Client;
use crate::rpc::change::{ChangeRequest, ChangeResponse};
use crate::rpc::component::{Intercepted, Interceptor, Rpc};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, FileId, FileVersion, GroupId, Name};
use dfs_proto::delegation::{DelegationMode, HolderId};
use dfs_proto::{ClientRequest, EntryInfo, Op, OpOutput, Page, RequestedRole, Resolved};
use futures::future::BoxFuture;
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

/// How long a client that closes waits for its returns. A delegation that is left behind expires.
const RETURN_WAIT_MAX: Duration = Duration::from_secs(1);

/// The API for a client's delegations and its queue. Returned by [`Client::delegations`].
#[derive(Clone, Copy)]
pub struct Delegations<'a>(pub(super) Option<&'a Holder>);

impl Client {
    /// Returns a client for a mount, which takes delegations of the trees that it is busy in. They save
    /// the requests of `stat_shared`, `list_cached` and opening a file, and with `write_behind` also
    /// those of small changes with `PosixOptions`. Its file handles need the option `posix` to write.
    #[doc(hidden)]
    pub fn with_delegations(&self, options: DelegationOptions) -> Client {
        // A call that shared a request with the original client could bypass the holder.
        let mut client = self.without_delegations();
        client.rpc.interceptor = Some(Arc::new(Holder::new(&client, options)));
        client
    }

    /// Returns a client on the same connections that has neither this one's cache nor its queue.
    #[doc(hidden)]
    pub fn without_delegations(&self) -> Client {
        let mut client = self.clone();
        client.rpc = self.rpc.separate();
        client
    }

    /// Returns the API for the client's delegations. Without any, its methods do nothing.
    #[doc(hidden)]
    pub fn delegations(&self) -> Delegations<'_> {
        let interceptor = self.rpc.interceptor.as_deref();
        Delegations(interceptor.and_then(|it| (it as &dyn Any).downcast_ref()))
    }
}

impl Delegations<'_> {
    /// Like [`drain`](Self::drain), and then reports a loss at or below `path`, as `fsync` does.
    ///
    /// # Errors
    /// Also `failed`, once, if such a change was lost.
    pub async fn flush(self, path: &DfsPath) -> Result<()> {
        self.drain().await?;
        let report = |holder: &Holder| holder.locked(|state, _| state.losses.report(path));
        self.0.map_or(Ok(()), report)
    }

    /// Like [`flush`](Self::flush), for the entry `id`, which another client may have moved. `parent_of`
    /// returns the parent of a directory if the caller knows it, and must not use the client.
    pub async fn flush_entry(
        self,
        path: &DfsPath,
        id: FileId,
        parent_of: impl Fn(FileId) -> Option<FileId>,
    ) -> Result<()> {
        self.drain().await?;
        self.0.map_or(Ok(()), |holder| {
            holder.locked(|state, _| state.losses.report_entry(path, id, &parent_of))
        })
    }

    /// Waits until all changes that have returned so far are durable or lost.
    ///
    /// # Errors
    /// `unavailable` at the client's timeout; the changes stay queued.
    pub async fn drain(self) -> Result<()> {
        let Some(holder) = self.0 else {
            return Ok(());
        };
        holder.in_time(holder.drain(|_| true)).await
    }

    /// Completes once [`take_lost`](Self::take_lost) has something to return.
    pub async fn has_lost(self) {
        match self.0 {
            Some(holder) => holder.wait_until(|it| !it.losses.new.is_empty()).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the changes that were lost since the last call. The files that they have written reject
    /// further writes until [`allow_writes`](Self::allow_writes).
    pub fn take_lost(self) -> Vec<Arc<LostChanges>> {
        let take = |holder: &Holder| holder.update(|it, _| std::mem::take(&mut it.losses.new));
        self.0.map_or_else(Vec::new, take)
    }

    /// Records that no file handle is at a version that was lost with these changes.
    pub fn allow_writes(self, lost: &LostChanges) {
        if let Some(holder) = self.0 {
            holder.locked(|state, _| state.losses.allow_writes(&lost.written()));
        }
    }

    /// Commits the queue, and returns all delegations for good. If `give_up` completes first, the
    /// queued changes are lost.
    pub async fn close(self, give_up: impl Future<Output = ()>) {
        let Some(holder) = self.0 else {
            return;
        };
        holder.update(|state, _| {
            state.is_closed = true;
            state.leases.end_all();
        });
        tokio::select! {
            biased;
            () = holder.drain(|_| true) => {}
            () = give_up => {
                let cause = Error::unavailable("the cluster did not respond in time");
                holder.update(|state, _| state.lose(|_| true, cause.unknown_outcome()));
            }
        }
        let returned = holder
            .wait_until(|state| state.leases.held.is_empty() && state.leases.requested.is_empty());
        let _ = tokio::time::timeout(RETURN_WAIT_MAX, returned).await;
    }

    /// Returns a guard of a live delegation that covers `path`, if there is one.
    pub(crate) fn guard(self, path: &DfsPath) -> Option<DelegationGuard> {
        DelegationGuard::new(self.0?, path)
    }

    /// Returns the present figures.
    pub fn stats(self) -> DelegationStats {
        let Some(holder) = self.0 else {
            return DelegationStats::default();
        };
        holder.locked(|state, now| {
            let held = |mode| {
                state
                    .leases
                    .live_paths(now)
                    .filter(|it| it.1 == mode)
                    .count() as u64
            };
            DelegationStats {
                read_held: held(DelegationMode::Read),
                write_held: held(DelegationMode::Write),
                queued_changes: state.queue.iter().len() as u64,
                queued_bytes: state.queue.bytes as u64,
                ..state.stats
            }
        })
    }
}

impl Interceptor for Holder {
    fn stat<'a>(&'a self, paths: &'a [DfsPath]) -> Intercepted<'a, Vec<Result<EntryInfo>>> {
        Box::pin(self.cached_stat(paths))
    }

    fn list<'a>(
        &'a self,
        dir: &'a DfsPath,
        after: Option<&'a Name>,
        limit: u32,
    ) -> Intercepted<'a, Page> {
        Box::pin(self.cached_list(dir, after, limit))
    }

    fn resolve<'a>(
        &'a self,
        path: &'a DfsPath,
        version: Option<FileVersion>,
    ) -> Intercepted<'a, Resolved> {
        Box::pin(self.cached_resolve(path, version))
    }

    fn queue<'a>(&'a self, op: &'a Op, role: RequestedRole) -> Intercepted<'a, OpOutput> {
        Box::pin(self.try_queue(op, role))
    }

    fn before_read<'a>(
        &'a self,
        request: &'a ClientRequest,
    ) -> BoxFuture<'a, Result<Option<HolderId>>> {
        Box::pin(self.prepare_read(request))
    }

    fn change<'a>(
        &'a self,
        rpc: &'a Rpc,
        shard: GroupId,
        change: &'a ChangeRequest,
    ) -> BoxFuture<'a, Result<ChangeResponse>> {
        Box::pin(self.send_change(rpc, shard, change))
    }
}
