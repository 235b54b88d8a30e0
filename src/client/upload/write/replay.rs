//! Returns the first result of a write that is repeated under its operation id.
//!
//! The shard would return it for the repeated commit, but the steps before the commit fail or do
//! useless work: the target exists by now, and the source of a copy may be gone. So the reply is
//! looked up first.

use crate::api::error::is_transient;
use crate::api::options::OpIds;
use crate::client::Files;
use crate::state::opid::OpId;
use crate::transfer::report::PutReport;
use crate::upload::pipeline::content::ContentSummary;
use crate::upload::write::target::WriteTarget;
use crate::upload::write::writer::Writer;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{ChunkHash, DfsPath};
use dfs_proto::{Effect, OpResult, Recollection, Scope, StoredReply};

/// The reply that was stored under a caller-supplied id. It may belong to another request.
pub(crate) struct EarlierReply {
    id: OpId,
    stored: StoredReply,
}

impl EarlierReply {
    /// # Errors
    /// `unavailable` with `may_have_happened` if there may have been a reply that was dropped.
    fn new(id: OpId, known: Recollection) -> Result<Option<EarlierReply>> {
        match known.reply {
            None if known.has_gaps => Err(Reason::SessionExpired.into()),
            reply => Ok(reply.map(|stored| EarlierReply { id, stored })),
        }
    }

    /// Returns the results. Fails with `usage` unless the request had this digest.
    pub(crate) fn results(self, digest: u64) -> Result<Vec<OpResult>> {
        if self.stored.digest == digest {
            Ok(self.stored.results)
        } else {
            Err(Reason::OpIdReused.into())
        }
    }

    /// Like [`results`](Self::results), for a request with one operation.
    pub(crate) fn result(self, digest: u64) -> Result<OpResult> {
        match self.results(digest)?[..] {
            [result] => Ok(result),
            _ => Err(Reason::OpIdReused.into()),
        }
    }
}

/// How a write ended that may have been executed before.
pub(crate) enum Attempt {
    Done(PutReport),
    Repeated(EarlierReply),
}

impl Files<'_> {
    /// Returns the reply to an earlier run of a command's only request, which was routed by one of
    /// these paths. Only a caller-supplied id can have one.
    pub(crate) async fn earlier_reply(
        self,
        ids: &OpIds,
        paths: impl Iterator<Item = DfsPath>,
    ) -> Result<Option<EarlierReply>> {
        let OpIds::Given(text) = ids else {
            return Ok(None);
        };
        let id = OpId::for_step(text, "")?;
        let known = self
            .rpc
            .look_up_one(text, id, Scope::Paths(paths.collect()))
            .await?;
        EarlierReply::new(id, known)
    }

    /// Like [`earlier_reply`](Files::earlier_reply), for steps that each have one path.
    pub(crate) async fn earlier_replies(
        self,
        ids: &OpIds,
        steps: &[(&str, &DfsPath)],
    ) -> Result<Vec<Option<EarlierReply>>> {
        let OpIds::Given(text) = ids else {
            return Ok(steps.iter().map(|_| None).collect());
        };
        let mut replies = Vec::with_capacity(steps.len());
        for steps in steps.chunks(BATCH_ITEMS_MAX - 1) {
            let ids = steps.iter().map(|(step, _)| OpId::for_step(text, step));
            let ids: Vec<OpId> = ids.collect::<Result<_>>()?;
            let paths = steps.iter().map(|(_, path)| (*path).clone()).collect();
            let known = self.rpc.look_up(text, &ids, Scope::Paths(paths)).await?;
            for (id, known) in ids.into_iter().zip(known) {
                replies.push(EarlierReply::new(id, known)?);
            }
        }
        Ok(replies)
    }
}

impl Writer<'_> {
    /// Runs `write`, unless its operation id has a reply already.
    pub(crate) async fn attempt(
        &self,
        target: &WriteTarget,
        write: impl Future<Output = Result<PutReport>>,
    ) -> Result<Attempt> {
        let stored_reply = || async {
            let step = [(target.step(), &target.path)];
            let replies = self.client.files().earlier_replies(&self.options.op, &step);
            Box::pin(replies).await.map(|mut replies| replies.remove(0))
        };
        if !target.is_first_run
            && let Some(reply) = stored_reply().await?
        {
            return Ok(Attempt::Repeated(reply));
        }
        match write.await {
            // An earlier run with an unknown outcome may have been executed since the lookup. Its
            // file then causes this failure.
            Err(error) if !is_transient(&error) => match stored_reply().await? {
                Some(reply) if reply.stored.results.iter().all(Result::is_ok) => {
                    Ok(Attempt::Repeated(reply))
                }
                _ => Err(error),
            },
            done => done.map(Attempt::Done),
        }
    }

    /// Returns the result of the earlier run of a write with this digest and content hash.
    ///
    /// # Errors
    /// Its rejection; `usage` if the id was used for other content or another target.
    pub(crate) fn replay(
        &self,
        target: &WriteTarget,
        reply: EarlierReply,
        digest: u64,
        hash: Option<ChunkHash>,
    ) -> Result<PutReport> {
        let id = reply.id;
        let result = reply.result(digest)?;
        let done = result.map_err(|rejection| rejection.reason.at(&target.path))?;
        let mut content = ContentSummary {
            hash,
            ..ContentSummary::default()
        };
        if let Effect::Written { size, .. } = done.effect {
            content.reused_bytes = size;
        }
        self.report(target, id, done, content)
    }
}
