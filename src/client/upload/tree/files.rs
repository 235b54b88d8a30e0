//! Commits the files of a tree in batches, except those that an earlier run has written.

use crate::api::options::OpIds;
use crate::rpc::change::ChangeRequest;
use crate::state::opid::OpId;
use crate::transfer::small_files::in_batches;
use crate::upload::pipeline::content::ContentSummary;
use crate::upload::tree::writer::{SINGLE_COMMITS_MAX, TreeWriter};
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::target::WriteTarget;
use dfs_core::error::Result;
use dfs_core::types::{Content, DfsPath, FileInfo, Kind, ReadLevel};
use dfs_proto::{Body, Effect, EntryInfo, OpOutput};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::time::Duration;
/// How long prepared writes wait for the next. A full batch then waits less than the five minutes
/// that its proofs have left.
const PREPARATION_WAIT_MAX: Duration = Duration::from_millis(500);

impl TreeWriter<'_> {
    /// Commits writes, in as few requests as their ids allow.
    pub(crate) async fn commit_all(&self, writes: Vec<PendingWrite>) -> Result<()> {
        let paths: Vec<_> = writes
            .iter()
            .map(|write| write.target.path.clone())
            .collect();
        let mut written = self.written_earlier(&paths).await?.into_iter();
        let mut batched = Vec::new();
        let mut single = Vec::new();
        let steps = writes.iter().map(|it| (it.target.step(), &it.target.path));
        let replies = self.earlier_replies(&Vec::from_iter(steps)).await?;
        for (write, reply) in writes.into_iter().zip(replies) {
            let earlier = written.next().flatten();
            if let Some(reply) = reply {
                let target = &write.target;
                let hash = write.summary.hash;
                let done = self.writer.replay(target, reply, write.digest, hash);
                self.record(
                    kind_of(&write),
                    done.map_err(|error| error.at(&target.path)),
                )?;
                write.chunks.abort().await;
                continue;
            }
            if let Some(file) = earlier.filter(|file| has_content(file, &write))
                && self.accept(&write.target, &file, write.summary)?
            {
                write.chunks.abort().await;
                continue;
            }
            if self.writer.options.op == OpIds::Automatic && !write.has_upload() {
                batched.push(write)
            } else {
                single.push(self.commit_single(write).boxed())
            }
        }
        for batch in in_batches(batched, PendingWrite::cost) {
            self.commit_batch(batch).await?;
        }
        let single = stream::iter(single).buffer_unordered(SINGLE_COMMITS_MAX);
        single.boxed().try_collect().await
    }

    /// Waits for the preparation of a write. If that takes long, commits the `prepared` ones meanwhile,
    /// because their proofs would expire.
    pub(crate) async fn await_preparation<T>(
        &self,
        mut next: BoxFuture<'_, T>,
        prepared: &mut Vec<PendingWrite>,
    ) -> Result<T> {
        if let Ok(done) = tokio::time::timeout(PREPARATION_WAIT_MAX, &mut next).await {
            return Ok(done);
        }
        let (done, committed) =
            tokio::join!(next, Box::pin(self.commit_all(std::mem::take(prepared))));
        committed.map(|()| done)
    }

    async fn commit_single(&self, write: PendingWrite) -> Result<()> {
        let kind = kind_of(&write);
        let path = write.target.path.clone();
        let done = self.writer.commit(write).await;
        self.record(kind, done.map_err(|error| error.at(path)))
    }

    async fn commit_batch(&self, writes: Vec<PendingWrite>) -> Result<()> {
        let ops = writes.iter().map(PendingWrite::op_by_path);
        let change = ChangeRequest {
            proofs: writes
                .iter()
                .flat_map(|write| write.chunks.proofs.clone())
                .collect(),
            ack: self.writer.options.ack,
            ..ChangeRequest::new(ops.collect())
        };
        let sent = self.writer.client.files().send_references(&change).await;
        let sent = sent.map_err(|error| error.at_first_of(&writes[0].target.path, writes.len()))?;
        for (write, (id, result)) in writes.iter().zip(sent.ids.into_iter().zip(sent.results)) {
            let report = |done| self.writer.report(&write.target, id, done, write.summary);
            self.record(kind_of(write), result.and_then(report))?;
        }
        Ok(())
    }

    /// When resuming, returns for each path the file that this user has written there.
    pub(super) async fn written_earlier(&self, paths: &[DfsPath]) -> Result<Vec<Option<FileInfo>>> {
        if !self.is_resuming || paths.is_empty() {
            return Ok(vec![None; paths.len()]);
        }
        let client = self.writer.client;
        let user = client.rpc.with_hello(|hello| hello.user.0);
        let own = |stat| match stat {
            Ok(EntryInfo::File(file)) if file.author == user => Some(file),
            _ => None,
        };
        let stats = client.rpc.stat_many(paths, ReadLevel::Linearizable).await?;
        Ok(stats.into_iter().map(own).collect())
    }

    /// Counts a `file` that has the right content as written by this run, if it also has the mode
    /// and the time. Returns whether it does.
    pub(super) fn accept(
        &self,
        target: &WriteTarget,
        file: &FileInfo,
        content: ContentSummary,
    ) -> Result<bool> {
        let wanted = &target.attrs.changes;
        let attrs = &file.attrs;
        let has_attrs = wanted.mode.apply(attrs.mode) == attrs.mode
            && wanted.mtime.is_none_or(|mtime| mtime == attrs.mtime);
        let Some(id) = self.writer.options.op.text().filter(|_| has_attrs) else {
            return Ok(false);
        };
        let done = OpOutput {
            etag: file.etag(),
            effect: Effect::Written {
                size: file.size,
                chunks: file.chunks(),
                new_version: true,
            },
        };
        let content = ContentSummary {
            sent_bytes: 0,
            reused_bytes: content.size,
            ..content
        };
        let id = OpId::for_step(id, target.step())?;
        self.record(file.kind(), self.writer.report(target, id, done, content))?;
        Ok(true)
    }
}

fn kind_of(write: &PendingWrite) -> Kind {
    match &write.body {
        Body::Special(special) => special.kind(),
        Body::Replace { .. } | Body::Rewrite { .. } | Body::Edit(_) => Kind::File,
    }
}

/// Returns whether a file has the content of a write. Without hashes, only the sizes are compared.
fn has_content(file: &FileInfo, write: &PendingWrite) -> bool {
    match (&file.content, &write.body) {
        (Content::Special(stored), Body::Special(special)) => stored == special,
        (Content::Special(_), _) | (_, Body::Special(_)) => false,
        _ => (file.size, file.hash()) == (write.summary.size, write.summary.hash),
    }
}
