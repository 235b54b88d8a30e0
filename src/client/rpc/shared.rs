//! Small changes and opens that share a request with those of concurrent callers. A gateway gets one
//! object per call, and a request of its own for each would cost more than the work itself.

use crate::client::Client;
use crate::error::{unexpected_response, user_error};
use crate::rpc::change::{Change, is_redirect};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, FileVersion, ReadLevel};
use dfs_proto::{ClientRequest, ClientResponse, Op, OpOutput, Resolved};

/// A file and its version; `None`: the current one.
type Wanted = (DfsPath, Option<FileVersion>);

impl Client {
    /// Executes an operation that names no chunks, exactly once.
    ///
    /// # Errors
    /// Its rejection; otherwise as for [`Client::send`].
    pub(crate) async fn send_shared(&self, op: Op) -> Result<OpOutput> {
        let (path, bytes) = (op.path().cloned(), codec::encoded_len(&op));
        let at_path = |error| path.iter().fold(error, Error::at);
        let change = Change::new(vec![op]);
        // Tokens apply to an entire request.
        if self.lock_tokens().is_empty() && path.iter().all(|it| self.is_in_scope(it)) {
            let (client, shard) = (self.clone(), self.route_ops(&change, &[0])[0]);
            // The batch follows no redirect: if another shard failed, the callers whose operations
            // this one has applied would get an error.
            let send = move |ops| {
                let client = client.clone();
                async move {
                    let sent = client.send_to_shard(shard, &Change::new(ops)).await?;
                    if sent.results.iter().any(is_redirect) {
                        client.refresh_routes(shard).await;
                    }
                    Ok(sent.results)
                }
            };
            let (core, op) = (&self.core, change.ops[0].clone());
            let sent = core.changes.call(&core.env, (shard, bytes), op, send).await;
            if !is_redirect(&sent) {
                return sent.map_err(at_path);
            }
        }
        let sent = Box::pin(self.send(&change)).await;
        sent.and_then(|sent| Ok(sent.into_single()?.1))
            .map_err(at_path)
    }

    /// Resolves a version of a file.
    pub(crate) async fn resolve_shared(&self, file: Wanted, level: ReadLevel) -> Result<Resolved> {
        let path = file.0.clone();
        let resolved = match level {
            ReadLevel::Linearizable if self.is_in_scope(&path) => {
                let client = self.clone();
                let send = move |files: Vec<Wanted>| {
                    let client = client.clone();
                    async move { client.resolve_all(&files, level).await }
                };
                let (core, place) = (&self.core, (self.shard_of(&path), path.as_str().len()));
                core.opens.call(&core.env, place, file, send).await
            }
            _ => {
                let files = [file];
                let all = Box::pin(self.resolve_all(&files, level)).await;
                all.and_then(|mut all| all.remove(0))
            }
        };
        resolved.map_err(|error| error.at(&path))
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
        let Some((first, _)) = files.first() else {
            return Ok(Vec::new());
        };
        let shard = self.shard_of(first);
        let others = files[1..].iter().take(BATCH_ITEMS_MAX - 1);
        let others = others.take_while(|(path, _)| self.shard_of(path) == shard);
        let files = &files[..=others.count()];
        let (to, level) = self.read_destination(first, level);
        let request = ClientRequest::Resolve {
            files: files.to_vec(),
            level,
        };
        let mut results = match self.call(to, &request).await.map_err(|e| e.at(first))? {
            ClientResponse::Resolved(results) if (1..=files.len()).contains(&results.len()) => {
                results
            }
            _ => return Err(unexpected_response("the content of files").at(first)),
        };
        // The routes were stale. The next request starts with that file, and is redirected.
        let is_elsewhere = |result: &Result<_>| matches!(result, Err(e) if e.code.is_retryable());
        if let Some(others) = results[1..].iter().position(is_elsewhere) {
            results.truncate(1 + others);
        }
        let results = results.into_iter();
        Ok(results.map(|result| result.map_err(user_error)).collect())
    }
}
