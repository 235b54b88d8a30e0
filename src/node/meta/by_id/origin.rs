//! Finds records by id, wherever they are by now. Serves the reads and uploads that no longer
//! depend on a name.
//!
//! Only a split takes a record to another shard under the same id. A cross-shard rename or a merge
//! gives the copy a new id and leaves the original behind for a while. So a record that a shard had
//! at some revision, its [`Origin`], is in that shard or in one that was split off it since,
//! directly or not. Each shard reports its splits from the same state as its result, so a search
//! cannot miss a record that is being split off.
//!
//! Frozen, removed and merged shards respond like any other. A destroyed shard has nothing left,
//! and is skipped.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::storage::GroupView;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, GroupId, Inode, ReadLevel, Revision};
use dfs_proto::call::{self, PeerCall};
use dfs_proto::{ClientResponse, Origin, SearchStep};
use dfs_shard::read;
use dfs_shard::schema::command::MaintenanceTask;
use dfs_shard::txn::call as shard_call;
use dfs_store::KeyspaceRead;
use std::collections::VecDeque;
use std::time::Duration;

/// Time that one shard has to respond; enough for an election. A reader in a minority is delayed
/// by this much.
pub(crate) const SHARD_TIMEOUT: Duration = Duration::from_secs(3);

impl Meta {
    /// Returns the value of a page or page index; `None` if it has been dropped.
    ///
    /// Only leaders can tell that it is gone. But it never changes, so if they are unreachable,
    /// any local replica that has it will do.
    pub(crate) async fn find_immutable_record(
        &self,
        origin: Origin,
        key: Bytes,
    ) -> Result<Option<Bytes>> {
        let read = |level| {
            let key = &key;
            move |origin| self.read_record(origin, key.clone(), level)
        };
        let remote = |origin| call::FindRecord {
            origin,
            key: key.clone(),
        };
        let ask = |at| self.ask_leader(at, read(ReadLevel::Linearizable), remote(at));
        let error = match search(origin, ask).await {
            Ok(found) => return Ok(found.map(|(_, value)| value)),
            Err(error) => error,
        };
        match search(origin, read(ReadLevel::Stale)).await {
            Ok(Some((_, value))) => Ok(Some(value)),
            Ok(None) | Err(_) => Err(error),
        }
    }

    /// Returns the shard that now owns a directory, and the directory's path.
    ///
    /// # Errors
    /// `Reason::DirRemoved`, also if the caller may not learn the path.
    pub(crate) async fn find_dir(
        &self,
        caller: &Caller,
        origin: Origin,
        dir: Inode,
    ) -> Result<ClientResponse> {
        let local = |origin| self.read_dir_path(origin, dir);
        let ask = |origin| self.ask_leader(origin, local, call::FindDir { origin, dir });
        let (shard, path) = search(origin, ask).await?.ok_or(Reason::DirRemoved)?;
        let user = caller.principal();
        let query = shard_call::MayFindDir { user, dir };
        if self.coordinator.send_query(shard, query).await? != Ok(true) {
            return Err(Reason::DirRemoved.into());
        }
        Ok(ClientResponse::Dir { shard, path })
    }

    /// Applies a pin to every shard that may have pages of its version. Later splits copy it.
    pub(crate) async fn pin_everywhere(&self, pin: call::PinVersion) -> Result<()> {
        let at = |origin| call::PinVersion {
            origin,
            ..pin.clone()
        };
        let local = |origin| self.pin_in_shard(at(origin));
        let ask = |origin| self.ask_leader(origin, local, at(origin));
        search(pin.origin, ask).await.map(drop)
    }

    /// Looks for a record in the local replica of one shard.
    pub(crate) async fn read_record(
        &self,
        origin: Origin,
        key: Bytes,
        level: ReadLevel,
    ) -> Result<SearchStep<Bytes>> {
        let shard = self.replicas.shard(origin.shard)?;
        let has_state = shard.machine.has_state();
        let read = move |view: &GroupView| {
            // Before the origin's revision, a page may still have belonged to an upload.
            if !has_state || read::header(view)?.revision < origin.revision {
                return Err(Error::unavailable("this node's replica is behind"));
            }
            search_step(view, origin, view.get(&key)?)
        };
        shard.read(level, read).await
    }

    /// Looks for a directory in a shard that this node leads.
    pub(crate) async fn read_dir_path(
        &self,
        origin: Origin,
        dir: Inode,
    ) -> Result<SearchStep<DfsPath>> {
        let shard = self.replicas.shard(origin.shard)?;
        let read =
            move |view: &dyn KeyspaceRead| search_step(view, origin, read::dir_path(view, dir)?);
        shard.read_names(ReadLevel::Linearizable, read).await
    }

    /// Applies a pin to a shard that this node leads. Finds nothing, so that the search goes on.
    pub(crate) async fn pin_in_shard(&self, pin: call::PinVersion) -> Result<SearchStep<()>> {
        let shard = self.replicas.shard(pin.origin.shard)?;
        let task = MaintenanceTask::Pin {
            inode: pin.inode,
            version: pin.version,
            pin: pin.pin,
            user: pin.user,
            release: pin.release,
        };
        if shard.proposer.propose_maintenance(task).await?.more {
            return Err(Reason::TooManyPins.into());
        }
        // Read the splits only now: one that is not listed has copied the pin.
        let read = move |view: &GroupView| search_step(view, pin.origin, None);
        shard.read(ReadLevel::Linearizable, read).await
    }

    /// Runs one step of a search on a shard's leader: `local` on this node, `remote` on another.
    async fn ask_leader<T, F: Future<Output = Result<SearchStep<T>>>>(
        &self,
        origin: Origin,
        local: impl FnOnce(Origin) -> F,
        remote: impl PeerCall<Response = SearchStep<T>>,
    ) -> Result<SearchStep<T>> {
        let shard = origin.shard;
        let step = async {
            self.cluster.ensure_quorum(shard)?;
            if self.replicas.leads(shard) {
                local(origin).await
            } else {
                self.cluster.call_leader(shard, remote, SHARD_TIMEOUT).await
            }
        };
        let unreachable = || Error::from(Reason::ShardUnreachable { shard });
        match tokio::time::timeout(SHARD_TIMEOUT, step).await {
            Ok(Ok(step)) => Ok(step),
            _ if self.is_destroyed(shard).await => Ok(SearchStep {
                found: None,
                splits: Vec::new(),
            }),
            // A redirect would send the client after a leader that is not its concern.
            Ok(Err(error)) if error.code != Code::Redirect => Err(error),
            Ok(Err(_)) | Err(_) => Err(unreachable()),
        }
    }

    /// Returns true if the root group confirms that a shard is destroyed. The root group is not
    /// asked about a shard whose location it still reports.
    pub(crate) async fn is_destroyed(&self, shard: GroupId) -> bool {
        if self.cluster.location(shard).is_some() {
            return false;
        }
        let destroyed = self.coordinator.is_shard_destroyed(shard);
        matches!(
            tokio::time::timeout(SHARD_TIMEOUT, destroyed).await,
            Ok(Ok(true))
        )
    }
}

/// Asks the shard of an origin and then those split off it, oldest first, until one finds
/// something. Returns that shard with its result.
///
/// # Errors
/// The first error, if no other shard found anything.
async fn search<T, F: Future<Output = Result<SearchStep<T>>>>(
    origin: Origin,
    ask: impl Fn(Origin) -> F,
) -> Result<Option<(GroupId, T)>> {
    let mut pending = VecDeque::from([origin]);
    let mut failed = None;
    while let Some(origin) = pending.pop_front() {
        match ask(origin).await {
            Ok(SearchStep {
                found: Some(found), ..
            }) => return Ok(Some((origin.shard, found))),
            Ok(SearchStep { splits, .. }) => {
                // A new shard starts without splits, so all that it lists are later ones.
                let revision = Revision(0);
                pending.extend(splits.into_iter().map(|shard| Origin { shard, revision }));
            }
            Err(error) => failed = failed.or(Some(error)),
        }
    }
    failed.map_or(Ok(None), Err)
}

fn search_step<T>(
    view: &dyn KeyspaceRead,
    origin: Origin,
    found: Option<T>,
) -> Result<SearchStep<T>> {
    let splits = match found {
        Some(_) => Vec::new(),
        None => read::splits_after(view, origin.revision)?,
    };
    Ok(SearchStep { found, splits })
}
