//! Small changes, stats and opens that share a request with those of concurrent callers. A gateway
//! gets one object per call, and a request of its own for each would cost more than the work itself.

use crate::api::error::{exactly, invalid_response, is_transient, user_error};
use crate::rpc::call::Destination;
use crate::rpc::change::{ChangeRequest, is_redirect};
use crate::rpc::component::{OpenBatcher, Rpc, SharingKey};
use crate::state::batcher::Batcher;
use dfs_core::codec;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX, READ_NAMES_MAX};
use dfs_core::types::{DfsPath, FileVersion, GroupId, ReadLevel, RouteKey};
use dfs_proto::call::client as call;
use dfs_proto::{EntryInfo, Op, OpOutput, Resolved};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::time::Duration;

/// A file and its version; `None`: the current one.
type Wanted = (DfsPath, Option<FileVersion>);

impl Rpc {
    /// Executes an operation that names no chunks, exactly once. Concurrent calls share a request.
    ///
    /// # Errors
    /// Its rejection; `unavailable` with `may_have_happened` if the outcome is unknown at the
    /// client's timeout.
    pub(crate) fn change_shared(&self, op: Op) -> BoxFuture<'_, Result<OpOutput>> {
        Box::pin(self.send_shared(&self.state.changes, op, Duration::ZERO))
    }

    /// Like [`Rpc::change_shared`], with a [`ChangeRequest::outcome_wait`] that is the same for all
    /// callers. Other changes must not be repeated for that long, so they have other requests.
    pub(crate) async fn commit_shared(&self, op: Op, outcome_wait: Duration) -> Result<OpOutput> {
        self.send_shared(&self.state.commits, op, outcome_wait)
            .await
    }

    /// Like a linearizable [`Rpc::stat_many`] of a few paths. Concurrent calls share a request.
    pub(crate) async fn stat_shared(&self, paths: Vec<DfsPath>) -> Result<Vec<Result<EntryInfo>>> {
        if let Some(interceptor) = &self.interceptor
            && let Some(infos) = interceptor.stat(&paths).await?
        {
            return Ok(infos);
        }
        let level = ReadLevel::Linearizable;
        let shard = paths.first().map(|path| self.shard_of(path));
        // The failure of another shard would be that of all callers.
        let may_share = |path: &DfsPath| Some(self.shard_of(path)) == shard && self.may_share(path);
        let Some(shard) = shard.filter(|_| paths.iter().all(may_share)) else {
            return self.stat_many(&paths, level).await;
        };
        let rpc = self.clone();
        let send = move |calls: Vec<Vec<DfsPath>>| {
            let rpc = rpc.clone();
            async move {
                let mut all = rpc.stat_many(&calls.concat(), level).await?.into_iter();
                let own = |call: &Vec<DfsPath>| Ok(all.by_ref().take(call.len()).collect());
                Ok(calls.iter().map(own).collect())
            }
        };
        // A batch then fits in one request, and is read from one view.
        let names: usize = paths.iter().map(DfsPath::read_cost).sum();
        let cost = paths.len() * (BATCH_BYTES_MAX / BATCH_ITEMS_MAX);
        let cost = cost.max(names * (BATCH_BYTES_MAX / READ_NAMES_MAX));
        let last = paths[paths.len() - 1].clone();
        let found = self
            .state
            .stats
            .call(self.env(), self.sharing_key(shard), cost, paths, send)
            .await;
        found.map_err(|error| error.at(&last))
    }

    async fn send_shared(
        &self,
        batcher: &Batcher<Op, OpOutput, SharingKey>,
        op: Op,
        outcome_wait: Duration,
    ) -> Result<OpOutput> {
        let path = op.path().cloned();
        let bytes = codec::encoded_len(&op);
        let at_path = |error| path.iter().fold(error, Error::at);
        if let Some(interceptor) = &self.interceptor
            && self.lock_tokens().is_empty()
            && let Some(output) = interceptor
                .queue(&op, self.context().role)
                .await
                .map_err(at_path)?
        {
            return Ok(output);
        }
        let change_of = move |ops| ChangeRequest {
            outcome_wait,
            ..ChangeRequest::new(ops)
        };
        let change = change_of(vec![op]);
        // Tokens apply to an entire request.
        if self.lock_tokens().is_empty()
            && change.ops[0].facts().paths().all(|it| self.may_share(it))
            && !self.involves_other_shards(&change.ops[0])
        {
            if let Some(path) = change.path_of(&change.ops[0]) {
                self.bypass_failed_shard(path.into()).await;
            }
            let rpc = self.clone();
            let shard = self.route_ops(&change, &[0])[0];
            // The batch follows no redirect: if another shard failed, the callers whose operations
            // this one has applied would get an error.
            let send = move |ops| {
                let rpc = rpc.clone();
                async move {
                    let sent = rpc.send_to_shard(shard, &change_of(ops)).await?;
                    if sent.results.iter().any(is_redirect) {
                        rpc.refresh_routes(shard).await;
                    }
                    Ok(sent.results)
                }
            };
            let op = change.ops[0].clone();
            let sent = batcher
                .call(self.env(), self.sharing_key(shard), bytes, op, send)
                .await;
            if !is_redirect(&sent) {
                return sent.map_err(at_path);
            }
        }
        let sent = self.send(&change).await;
        sent.and_then(|sent| Ok(sent.into_single()?.1))
            .map_err(at_path)
    }

    fn sharing_key(&self, shard: GroupId) -> SharingKey {
        (shard, self.context.clone())
    }

    /// Returns false if this path could fail an entire request: it is outside the key's scope, or
    /// below `.snap`, where a change is denied and a read may need other shards.
    fn may_share(&self, path: &DfsPath) -> bool {
        self.is_in_scope(path) && !path.is_snapshot_path()
    }

    /// Returns whether the cached routes show that a rename or a removal needs a second shard. Its
    /// entire request would wait for that shard, and fail with it.
    pub(super) fn involves_other_shards(&self, op: &Op) -> bool {
        let facts = op.facts();
        let Some(from) = facts.path().filter(|_| facts.role.detaches()) else {
            return false;
        };
        let to = facts.target_path().unwrap_or(from);
        self.pool().routes(|routes| {
            let own = routes.shard_of_entry(from);
            let others = [
                routes.shard_of(from),
                routes.shard_of_entry(to),
                routes.shard_of(to),
            ];
            others.iter().any(|shard| *shard != own)
        })
    }

    /// Resolves a version of a file.
    pub(crate) async fn resolve_shared(&self, file: Wanted, level: ReadLevel) -> Result<Resolved> {
        let may_share = level == ReadLevel::Linearizable && self.may_share(&file.0);
        let batcher = may_share.then_some(&self.state.opens);
        self.resolve_through(batcher, file, level).await
    }

    /// Like [`Rpc::resolve_shared`], in a request of `batcher`, or else in one of its own.
    pub(crate) async fn resolve_through(
        &self,
        batcher: Option<&OpenBatcher>,
        file: Wanted,
        level: ReadLevel,
    ) -> Result<Resolved> {
        let (path, version) = file.clone();
        let cached = match &self.interceptor {
            Some(interceptor) => interceptor.resolve(&path, version).await.transpose(),
            None => None,
        };
        let resolved = match (cached, batcher) {
            (Some(cached), _) => cached,
            (None, Some(batcher)) => {
                let rpc = self.clone();
                let send = move |files: Vec<Wanted>| {
                    let rpc = rpc.clone();
                    async move { rpc.resolve_all(&files, level).await }
                };
                let shard = self.shard_of(open_key(&path, version));
                let bytes = path.as_str().len();
                batcher
                    .call(self.env(), self.sharing_key(shard), bytes, file, send)
                    .await
            }
            (None, None) => {
                let files = [file];
                let all = Box::pin(self.resolve_all(&files, level)).await;
                all.and_then(|mut all| all.remove(0))
            }
        };
        let resolved = match resolved {
            Err(error) if self.overrides_as_owner && error.is(Reason::NoReadPermission) => {
                Box::pin(self.resolve_as_owner(&path, version)).await
            }
            resolved => resolved,
        };
        resolved.map_err(|error| error.at(&path))
    }

    async fn resolve_as_owner(
        &self,
        at: &DfsPath,
        version: Option<FileVersion>,
    ) -> Result<Resolved> {
        let request = call::Resolve {
            files: vec![(at.clone(), version)],
            as_owner: true,
        };
        let results = self
            .call(Destination::Path(open_key(at, version)), request)
            .await?;
        exactly(1, results)?.remove(0).map_err(user_error)
    }

    async fn resolve_all(
        &self,
        files: &[Wanted],
        level: ReadLevel,
    ) -> Result<Vec<Result<Resolved>>> {
        let mut resolved = Vec::with_capacity(files.len());
        while resolved.len() < files.len() {
            resolved.extend(self.resolve_some(&files[resolved.len()..], level).await?);
        }
        Ok(resolved)
    }

    /// Resolves as many of the first `files` as one request can, and at least one unless there are
    /// none. Returns their results in order.
    ///
    /// # Errors
    /// Only the failure of the entire request, such as `unavailable`.
    pub(crate) async fn resolve_some(
        &self,
        files: &[Wanted],
        level: ReadLevel,
    ) -> Result<Vec<Result<Resolved>>> {
        let Some((first, version)) = files.first() else {
            return Ok(Vec::new());
        };
        let key = open_key(first, *version);
        let shard = self.shard_of(key);
        let others = files[1..].iter().take(BATCH_ITEMS_MAX - 1);
        let others =
            others.take_while(|(path, version)| self.shard_of(open_key(path, *version)) == shard);
        let files = &files[..=others.count()];
        let request = call::Resolve {
            files: files.to_vec(),
            as_owner: false,
        };
        let response = self.call_at(key, level, request).await;
        let mut results = response.map_err(|error| error.at(first))?;
        if !(1..=files.len()).contains(&results.len()) {
            return Err(invalid_response("the content of files").at(first));
        }
        // The routes were stale. The next request starts with that file, and is redirected.
        let is_elsewhere = |result: &Result<_>| matches!(result, Err(e) if e.code.is_retryable());
        if let Some(others) = results[1..].iter().position(is_elsewhere) {
            results.truncate(1 + others);
        }
        let results = results.into_iter();
        Ok(results.map(|result| result.map_err(user_error)).collect())
    }

    /// Stats many paths, with one request for each shard and batch.
    pub(crate) fn stat_many<'a>(
        &'a self,
        paths: &'a [DfsPath],
        level: ReadLevel,
    ) -> BoxFuture<'a, Result<Vec<Result<EntryInfo>>>> {
        Box::pin(async move {
            let mut found: Vec<Option<Result<EntryInfo>>> = vec![None; paths.len()];
            let mut left: Vec<usize> = (0..paths.len()).collect();
            while !left.is_empty() {
                let mut by_shard: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
                for index in &left {
                    by_shard
                        .entry(self.shard_of(&paths[*index]))
                        .or_default()
                        .push(*index);
                }
                for part in by_shard
                    .values()
                    .flat_map(|own| own.chunks(BATCH_ITEMS_MAX))
                {
                    let part_paths = part.iter().map(|index| paths[*index].clone()).collect();
                    for (index, info) in part
                        .iter()
                        .zip(self.stat_in_shard(part_paths, level).await?)
                    {
                        // A path whose route was stale is read again in the next round. That ends,
                        // because the first path of a request never has a transient result.
                        if !info.as_ref().is_err_and(is_transient) {
                            found[*index] = Some(info.map_err(|error| error.at(&paths[*index])));
                        }
                    }
                }
                left.retain(|index| found[*index].is_none());
            }
            Ok(found.into_iter().flatten().collect())
        })
    }

    /// Stats one or more paths at the shard of the first.
    async fn stat_in_shard(
        &self,
        paths: Vec<DfsPath>,
        level: ReadLevel,
    ) -> Result<Vec<Result<EntryInfo>>> {
        let first = paths[0].clone();
        let count = paths.len();
        let request = call::StatMany { paths };
        let response = self.call_at((&first).into(), level, request).await;
        let infos = response.map_err(|error| error.at_first_of(&first, count))?;
        exactly(count, infos).map_err(|error| error.at(&first))
    }
}

/// Returns what an open is routed by. Old versions stay with their name, even if the root of another
/// shard takes it.
fn open_key(path: &DfsPath, version: Option<FileVersion>) -> RouteKey<'_> {
    version.map_or(path.into(), |_| RouteKey::entry(path))
}
