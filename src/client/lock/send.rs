//! Sends one lease operation or query. Follows the file of an advisory lock through renames.

use crate::client::Locks;
use crate::rpc::call::Destination;
use crate::state::lease_time::lease_clock;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, FileId, GroupId, LeaseId, WallTime};
use dfs_proto::call::{ClientCall, client as call};
use dfs_proto::{Effect, FileLocation, LeaseOp, LeaseTarget, LockToken, Op};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Timeout of one attempt of a query. The leader holds a poll for a second.
const QUERY_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// Renames and splits that one request follows. A lease is renewed five times per TTL, and each
/// renewal catches up with its file.
const MOVES_MAX: usize = 16;

/// A lease as a shard has last confirmed it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Grant {
    pub token: LockToken,
    pub shard: GroupId,
    /// The [`lease_clock`] before the request was first sent. The shard counts the TTL from a later
    /// moment.
    pub sent_at: Duration,
    /// The wall clock at that time.
    pub sent_at_wall: WallTime,
}

/// Returns a duration in the unit of the protocol.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl<'a> Locks<'a> {
    /// Executes an operation. Returns the lease that the caller holds afterwards, if any.
    pub(super) fn send_lease_op(self, op: LeaseOp) -> BoxFuture<'a, Result<Option<Grant>>> {
        Box::pin(async move {
            let sent_at = lease_clock(self.client.env());
            let sent_at_wall = self.client.env().clock.wall();
            // The operation names its own lease, and must not fail because another one is lost.
            let client = self.client.with_lock_tokens([]);
            let sent = client.rpc.send_one(Op::Lease(Box::new(op.clone()))).await;
            let output = sent.map_err(|error| error.at(op.path()))?;
            let (Some(token), Effect::Leased { shard, .. }) = (op.token(&output), output.effect)
            else {
                return Ok(None);
            };
            Ok(Some(Grant {
                token,
                shard,
                sent_at,
                sent_at_wall,
            }))
        })
    }

    /// Executes the operation that `build` makes of a lease's token. If the file of an advisory lock
    /// is not at its path, finds it and tries again.
    pub(super) async fn send_for_lease(
        self,
        grant: &Grant,
        build: impl Fn(LockToken) -> LeaseOp,
    ) -> Result<Option<Grant>> {
        let mut token = grant.token.clone();
        let mut shard = grant.shard;
        let mut moves = 0;
        loop {
            let error = match self.send_lease_op(build(token.clone())).await {
                Err(error) => error,
                done => return done,
            };
            let (LeaseTarget::Ranges(file), true) = (token.target, may_have_moved(&error)) else {
                return Err(error);
            };
            moves += 1;
            match self.locate_file(shard, &token.path, file, token.id).await? {
                Some(found) if moves <= MOVES_MAX && found != (token.path.clone(), shard) => {
                    (token.path, shard) = found;
                }
                _ => return Err(error),
            }
        }
    }

    /// Returns the next place to try for a file that was last seen in `shard` at `path`.
    async fn locate_file(
        self,
        shard: GroupId,
        path: &DfsPath,
        file: FileId,
        id: LeaseId,
    ) -> Result<Option<(DfsPath, GroupId)>> {
        let query = call::LocateLockedFile { shard, file, id };
        let found = match self.query_lock(Destination::Shard(shard), query).await {
            Ok(found) => found,
            // The shard was merged into its parent.
            Err(error) if error.code == Code::Redirect => None,
            Err(error) => return Err(error),
        };
        self.rpc.refresh_routes(shard).await;
        let last_path = match &found {
            Some(FileLocation::Renamed(path)) => path,
            _ => path,
        };
        self.rpc
            .complete_routes_to(shard, vec![last_path.clone()])
            .await;
        let shard_of =
            |path: &DfsPath| self.rpc.pool().routes(|routes| routes.shard_of_entry(path));
        Ok(match &found {
            Some(FileLocation::Here(path)) => Some((path.clone(), shard)),
            Some(FileLocation::Renamed(path)) => Some((path.clone(), shard_of(path))),
            Some(FileLocation::Split(child)) => Some((path.clone(), *child)),
            None => Some((path.clone(), shard_of(path))).filter(|(_, other)| *other != shard),
        })
    }

    /// Sends a query to a shard's leader.
    pub(super) async fn query_lock<C: ClientCall>(
        self,
        to: Destination<'_>,
        query: C,
    ) -> Result<C::Response> {
        let response = self
            .rpc
            .read(to, query.into_request(), QUERY_ATTEMPT_TIMEOUT);
        C::response(response.await?)
    }
}

/// Returns whether a rejection may only mean that the path leads to another file, or to none.
fn may_have_moved(error: &Error) -> bool {
    matches!(error.code, Code::NotFound | Code::Conflict) || error.is(Reason::LeaseLost)
}
