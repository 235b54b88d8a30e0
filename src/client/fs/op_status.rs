//! Looks up the result of an earlier change by its operation id, and records the start and end of
//! multi-request commands for that purpose.

use crate::client::Client;
use crate::options::OpIds;
use crate::report::OpState;
use crate::rpc::change::Change;
use crate::state::opid::{OpId, START_STEP};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, GroupId, Precondition};
use dfs_proto::{Op, Scope};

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

    /// Looks up the result of an earlier request on all shards, including removed ones. `id` is
    /// `SESSION-SLOT-SEQ` or the text that was supplied as `--op-id`.
    ///
    /// # Errors
    /// `unavailable` if a shard does not respond within the client's timeout.
    pub async fn op_status(&self, id: &str) -> Result<OpState> {
        self.state_of(id, Scope::Trees(vec![DfsPath::root()])).await
    }

    /// Like [`op_status`](Client::op_status), for a command that changes these paths or entries in
    /// them. Asks only the shards on the way there, and none unless the id was supplied.
    ///
    /// # Errors
    /// As for [`op_status`](Client::op_status).
    pub async fn op_status_at(&self, ids: &OpIds, paths: &[DfsPath]) -> Result<OpState> {
        match ids {
            OpIds::Given(id) => self.state_of(id, Scope::Paths(paths.to_vec())).await,
            OpIds::Automatic | OpIds::Generated(_) => Ok(OpState::Unknown),
        }
    }

    async fn state_of(&self, id: &str, scope: Scope) -> Result<OpState> {
        let ids = [OpId::from_user(id), OpId::given(id, START_STEP)];
        let mut known = self.look_up(&ids, scope).await?.into_iter();
        let mut next_reply = || known.next().and_then(|known| known.reply);
        Ok(match (next_reply(), next_reply()) {
            (None, None) => OpState::Unknown,
            (Some(only), None) => OpState::Applied(only.results),
            (None, Some(_start)) => OpState::Started,
            (Some(_end), Some(_start)) => OpState::Applied(Vec::new()),
        })
    }
}
