//! Looks up the result of an earlier change by its operation id, and records the start and end of
//! multi-request commands for that purpose.

use crate::client::Client;
use crate::options::OpIds;
use crate::report::OpState;
use crate::rpc::change::Change;
use crate::state::opid::{OpId, START_STEP};
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, GroupId, Precondition, ReadLevel};
use dfs_proto::{Effect, Op};

impl Client {
    /// Records the start of a multi-request command under its id. Each request of such a command
    /// has a derived id, so [`op_status`](Client::op_status) finds the command by this marker. Does
    /// nothing for `OpIds::Automatic`.
    ///
    /// # Errors
    /// `usage` for an id of the form `SESSION-SLOT-SEQ`, which identifies a single request.
    pub async fn begin_steps(&self, ids: &OpIds) -> Result<()> {
        self.record_step_marker(ids, START_STEP).await
    }

    /// Records that all requests of a multi-request command were executed.
    ///
    /// # Errors
    /// As for [`begin_steps`](Client::begin_steps).
    pub async fn end_steps(&self, ids: &OpIds) -> Result<()> {
        self.record_step_marker(ids, "").await
    }

    pub(crate) async fn record_step_marker(&self, ids: &OpIds, step: &str) -> Result<()> {
        if *ids == OpIds::Automatic {
            return Ok(());
        }
        // A no-op, because the root exists, but the shard stores the reply.
        let op = Op::Check {
            path: DfsPath::root(),
            precondition: Precondition::Any,
        };
        let change = Change::new(vec![op]).under(ids, step);
        // The root never moves, so no other shard can have executed this request.
        let sent = self.send_to_shard(GroupId::FIRST, &change).await?;
        sent.into_single().map(drop)
    }

    /// Looks up the result of an earlier request on all known shards. `id` is `SESSION-SLOT-SEQ` or
    /// the text that was supplied as `--op-id`.
    ///
    /// # Errors
    /// `unavailable` if a shard does not respond within the client's timeout.
    pub async fn op_status(&self, id: &str) -> Result<OpState> {
        let overall = self.find_op(OpId::from_user(id)).await?;
        if OpId::parse(id).is_some() {
            return Ok(overall);
        }
        let started = self.find_op(OpId::given(id, START_STEP)).await?;
        Ok(match (started, overall) {
            (OpState::Unknown, overall) => overall,
            (_, OpState::Unknown) => OpState::Started,
            // The stored result is only that of the end marker.
            (_, _) => OpState::Applied(Vec::new()),
        })
    }

    /// Returns true if the entry at `path` is the one that the first operation of `step` created,
    /// or renamed, under a caller-supplied id. Always false for other kinds of id.
    ///
    /// # Errors
    /// `unavailable` if a shard does not respond within the client's timeout; `usage` for a step or
    /// a numbered part of an id of the form `SESSION-SLOT-SEQ`.
    pub async fn was_created_by(&self, path: &DfsPath, ids: &OpIds, step: &str) -> Result<bool> {
        let OpIds::Given(id) = ids else {
            return Ok(false);
        };
        // Query all shards: the reply to a cross-shard rename is stored in the source shard.
        let OpState::Applied(results) = self.find_op(OpId::for_step(id, step)?).await? else {
            return Ok(false);
        };
        let Some(Ok(done)) = results.first() else {
            return Ok(false);
        };
        match self.stat(path, ReadLevel::Linearizable).await {
            Ok(entry) => Ok(done.effect != Effect::Unchanged && entry.id() == done.etag.id),
            Err(error) if error.code == Code::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }
}
