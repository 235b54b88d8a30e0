//! Returns the first result of a write that is repeated under its operation id.
//!
//! The shard would return it for the repeated commit, but the steps before the commit fail or do
//! useless work: the target exists by now, and the source of a copy may be gone. So the reply is
//! looked up first.

use crate::client::Client;
use crate::error::is_transient;
use crate::options::OpIds;
use crate::report::OpState;
use crate::rpc::change::Change;
use crate::state::opid::OpId;
use crate::transfer::report::PutReport;
use crate::upload::commit::ContentSummary;
use crate::upload::target::WriteTarget;
use crate::upload::writer::Writer;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{ChunkHash, DfsPath, Precondition};
use dfs_proto::{Effect, Op, OpResult};

/// The reply that a shard has stored under a caller-supplied id. It may belong to another request
/// until [`Client::verify_reply`] has accepted it.
pub(crate) struct StoredReply {
    id: OpId,
    ids: OpIds,
    step: String,
    pub(crate) results: Vec<OpResult>,
}

/// How a write ended that may have been executed before.
pub(crate) enum Attempt {
    Done(PutReport),
    Repeated(StoredReply),
}

impl Client {
    /// Returns the reply to an earlier run of this step. Only a caller-supplied id can have one.
    pub(crate) async fn stored_reply(
        &self,
        ids: &OpIds,
        step: &str,
    ) -> Result<Option<StoredReply>> {
        let OpIds::Given(text) = ids else {
            return Ok(None);
        };
        let id = OpId::for_step(text, step)?;
        Ok(match self.find_op(id).await? {
            OpState::Applied(results) => Some(StoredReply {
                id,
                ids: ids.clone(),
                step: step.to_owned(),
                results,
            }),
            OpState::Started | OpState::Unknown => None,
        })
    }

    /// Fails with `usage` unless the reply belongs to a request with this digest. The shard compares
    /// the digests when it gets another request under the id, for which no-ops on `path` suffice.
    pub(crate) async fn verify_reply(
        &self,
        reply: &StoredReply,
        digest: u64,
        path: &DfsPath,
    ) -> Result<()> {
        let no_op = Op::Check {
            path: path.clone(),
            precondition: Precondition::Any,
        };
        let change = Change {
            atomic: true,
            digest: Some(digest),
            ..Change::new(vec![no_op; reply.results.len()]).under(&reply.ids, &reply.step)
        };
        let results = self.send(&change).await?.results;
        let mut errors = results.into_iter().filter_map(Result::err);
        errors
            .find(|error| error.is(Reason::OpIdReused))
            .map_or(Ok(()), Err)
    }
}

impl Writer<'_> {
    /// Runs `write`, unless its operation id has a reply already.
    pub(crate) async fn attempt(
        &self,
        target: &WriteTarget,
        write: impl Future<Output = Result<PutReport>>,
    ) -> Result<Attempt> {
        let stored_reply = || Box::pin(self.client.stored_reply(&self.options.op, target.step()));
        if let Some(reply) = stored_reply().await? {
            return Ok(Attempt::Repeated(reply));
        }
        match write.await {
            // An earlier run with an unknown outcome may have been executed since the lookup. Its
            // file then causes this failure.
            Err(error) if !is_transient(&error) => match stored_reply().await? {
                Some(reply) if reply.results.iter().all(Result::is_ok) => {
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
    pub(crate) async fn replay(
        &self,
        target: &WriteTarget,
        reply: StoredReply,
        digest: u64,
        hash: Option<ChunkHash>,
    ) -> Result<PutReport> {
        Box::pin(self.client.verify_reply(&reply, digest, &target.path)).await?;
        let [result] = reply.results[..] else {
            return Err(Reason::OpIdReused.into());
        };
        let done = result.map_err(|rejection| rejection.reason.at(&target.path))?;
        let mut content = ContentSummary {
            hash,
            ..ContentSummary::default()
        };
        if let Effect::Written { size, .. } = done.effect {
            content.reused_bytes = size;
        }
        self.report(target, (reply.id, done), content)
    }
}
