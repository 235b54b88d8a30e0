//! Handlers for the requests that ask who holds a lock.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::meta::read::paths_in_one_read;
use crate::replica::group::Group;
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, FileId, GroupId, LeaseId, ReadLevel, ShardTime};
use dfs_proto::{ClientResponse, FileLocation, LeaseInfo, LeaseOp, LockInfo, LockPage, LockScope};
use dfs_shard::ops::leases;
use dfs_shard::schema::delegations::Depth;
use dfs_shard::schema::steps::Access;
use dfs_shard::txn::range_read::{RangeAnswer, RangeRead};
use dfs_store::KeyspaceRead;

/// Recalls for one query. Each ends the expanded locks of one user.
const RECALLED_LOCKS_MAX: usize = 16;

impl Meta {
    /// Returns the lock on each of the first paths, as far as the shard of the first owns them.
    pub(crate) async fn locks(
        &self,
        caller: &Caller,
        mut paths: Vec<(DfsPath, LockScope)>,
        level: ReadLevel,
    ) -> Result<ClientResponse> {
        paths.truncate(paths_in_one_read(paths.iter().map(|(path, _)| path)));
        let Some((path, scope)) = paths.first() else {
            return Ok(ClientResponse::Locks(Vec::new()));
        };
        let shard = self.shard_to_read(scope.route_key(path), level)?;
        let user = caller.principal();
        let now = shard_time(&shard);
        let access = caller.reads(paths.iter().map(|(path, _)| path), Depth::Entry);
        let read = move |view: &dyn KeyspaceRead| {
            let mut found = Vec::with_capacity(paths.len());
            for (path, scope) in &paths {
                found.push(match leases::lock_on(view, &user, path, *scope, now) {
                    Ok(lease) => lease.map(|lease| lock_info(lease, now)),
                    Err(error) => match error.code {
                        Code::NotFound | Code::Conflict | Code::Denied | Code::Usage => None,
                        Code::Redirect if !found.is_empty() => break,
                        _ => return Err(error),
                    },
                });
            }
            Ok(found)
        };
        Ok(ClientResponse::Locks(
            self.read_committed(&shard, level, access, read).await?,
        ))
    }

    /// Like [`blocker`], after the holders of expanded locks in the way have shrunk them.
    pub(super) async fn exact_blocker(
        &self,
        shard: &Group,
        caller: &Caller,
        op: &LeaseOp,
    ) -> Result<Option<LockInfo>> {
        let mut recalled = Vec::new();
        loop {
            match blocker(shard, caller, op.clone()).await? {
                // A holder that has died keeps its lock.
                Some(lock)
                    if lock.held.is_expanded()
                        && !recalled.contains(&lock.fence)
                        && recalled.len() < RECALLED_LOCKS_MAX =>
                {
                    let access = Access::expanded_lock(op.path(), lock.holder);
                    self.coordinator.recall(shard.id, access).await?;
                    recalled.push(lock.fence);
                }
                found => return Ok(found),
            }
        }
    }

    /// Returns a lock in or below `top`, from the shard that has the entries of `dir`.
    pub(super) async fn lock_below(
        &self,
        caller: &Caller,
        dir: &DfsPath,
        top: DfsPath,
    ) -> Result<Option<(DfsPath, LockInfo)>> {
        let shard = self.shard_to_read(dir, ReadLevel::Linearizable)?;
        let reader = self.range_reader(caller, &shard, dir, ReadLevel::Linearizable);
        let mut pending = vec![shard.id];
        while let Some(part) = pending.pop() {
            if let RangeAnswer::LockBelow(Some((path, lease)), now) =
                reader.read(part, RangeRead::LockBelow(top.clone())).await?
            {
                return Ok(Some((path, lock_info(lease, now))));
            }
            pending.extend(reader.children(part).await?);
        }
        Ok(None)
    }

    /// Returns a page of a shard's leases. It recalls no delegation, so that it can show them.
    pub(super) async fn list_locks(
        &self,
        caller: &Caller,
        shard: GroupId,
        top: DfsPath,
        from: Option<Bytes>,
    ) -> Result<LockPage> {
        self.cluster.ensure_quorum(shard)?;
        let _permit = caller.acquire_read_permit().await;
        let shard = self.replicas.shard(shard)?;
        let user = caller.principal();
        let now = shard_time(&shard);
        let read =
            move |view: &dyn KeyspaceRead| leases::list(view, &user, &top, from.as_ref(), now);
        shard.read_names(ReadLevel::Linearizable, read).await
    }

    /// Returns where a shard has last seen a file with one of the caller's advisory locks.
    pub(super) async fn locate_file(
        &self,
        caller: &Caller,
        shard: GroupId,
        file: FileId,
        id: LeaseId,
    ) -> Result<Option<FileLocation>> {
        self.cluster.ensure_quorum(shard)?;
        let shard = self.replicas.shard(shard)?;
        let user = caller.uid;
        let now = shard_time(&shard);
        let read = move |view: &dyn KeyspaceRead| leases::locate_file(view, user, file, id, now);
        shard.read_names(ReadLevel::Linearizable, read).await
    }
}

/// Returns a lease that keeps the caller from locking now.
///
/// # Errors
/// Any other rejection that the operation would get, such as `denied`.
pub(super) async fn blocker(
    shard: &Group,
    caller: &Caller,
    op: LeaseOp,
) -> Result<Option<LockInfo>> {
    let user = caller.principal();
    let now = shard_time(shard);
    let read = move |view: &dyn KeyspaceRead| leases::blocker(view, &user, &op, now);
    let lease = shard.read_names(ReadLevel::Linearizable, read).await?;
    Ok(lease.map(|lease| lock_info(lease, now)))
}

/// Returns the time with which the leader would stamp an entry now, so a lease ends on time even if
/// the shard logs nothing. On a follower it is the time of the last entry.
fn shard_time(shard: &Group) -> ShardTime {
    shard.proposer.time().max(shard.applied_time())
}

fn lock_info(lease: LeaseInfo, now: ShardTime) -> LockInfo {
    LockInfo {
        holder: lease.holder,
        fence: lease.fence,
        remaining_ms: lease.expires.since(now),
        held: lease.held,
    }
}
