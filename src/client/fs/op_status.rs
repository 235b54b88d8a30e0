//! Looks up the result of an earlier change by its operation id, and records the start and end of
//! multi-request commands for that purpose.

use crate::api::options::OpIds;
use crate::api::report::OpState;
use crate::client::Ops;
use crate::rpc::change::digest_of;
use crate::rpc::mutate::op_status_hint;
use crate::state::opid::{OpId, START_STEP};
use dfs_core::error::{Error, Reason, Result, VersioningReason};
use dfs_core::types::DfsPath;
use dfs_proto::{OpResult, Scope, is_rejected};
use futures::future::try_join;
use serde::Serialize;

impl Ops<'_> {
    /// Records the start of a multi-request command under its id. Each request of such a command
    /// has a derived id, so [`status`](Ops::status) finds the command by this marker. Does
    /// nothing for `OpIds::Automatic`.
    ///
    /// # Errors
    /// `usage` for an id of the form `SESSION-SLOT-SEQ`, which identifies a single request.
    pub async fn begin(self, ids: &OpIds) -> Result<()> {
        self.rpc.record_marker(ids, START_STEP, None).await
    }

    /// Records the start of a tree as `step`. Under a generated id it concurrently does the work of
    /// [`begin`](Ops::begin), so that a command with one tree need not wait for both.
    pub(crate) async fn begin_tree(self, ids: &OpIds, step: &str) -> Result<()> {
        let tree = self.rpc.record_marker(ids, step, None);
        match ids {
            OpIds::Generated(_) => Box::pin(try_join(self.begin(ids), tree)).await.map(drop),
            OpIds::Automatic | OpIds::Given(_) => tree.await,
        }
    }

    /// Records that all requests of a multi-request command were executed.
    ///
    /// # Errors
    /// As for [`begin`](Ops::begin).
    pub async fn end(self, ids: &OpIds) -> Result<()> {
        self.rpc.record_marker(ids, "", None).await
    }

    /// Binds an id to the entries that its command has `found`, such as the matches of a pattern.
    /// Call it before they are changed: the requests of a run that finds others would have other
    /// ids, or go to other shards. `step` distinguishes the calls of one command. Does nothing for
    /// an automatic id.
    ///
    /// # Errors
    /// `usage` with `may_have_happened` if an earlier run has found something else.
    pub async fn bind(self, ids: &OpIds, step: &str, found: &impl Serialize) -> Result<()> {
        let Some(id) = ids.text().filter(|_| ids.has_steps()) else {
            return Ok(());
        };
        let step = format!("#found {step}");
        let digest = digest_of(found);
        match self.rpc.record_marker(ids, &step, Some(digest)).await {
            Err(error) if error.is(Reason::OpIdReused) => {
                let why = "an earlier run under this operation id found other entries, so the \
                           command is not repeated";
                let error = Error::usage(why).because(Reason::OpIdReused);
                Err(error.unknown_outcome().hint(op_status_hint(id)))
            }
            recorded => recorded,
        }
    }

    /// Looks up the result of an earlier request on all shards, including removed ones. `id` is
    /// `SESSION-SLOT-SEQ` or the text that was supplied as `--op-id`.
    ///
    /// # Errors
    /// `unavailable` if a shard does not respond within the client's timeout.
    pub async fn status(self, id: &str) -> Result<OpState> {
        self.state_of(id, Scope::Trees(vec![DfsPath::root()])).await
    }

    /// Like [`status`](Ops::status), for a command that changes these paths or entries in
    /// them. Asks only the shards on the way there, and none unless the id was supplied.
    ///
    /// # Errors
    /// As for [`status`](Ops::status).
    pub async fn status_at(self, ids: &OpIds, paths: &[DfsPath]) -> Result<OpState> {
        match ids {
            OpIds::Given(id) => self.state_of(id, Scope::Paths(paths.to_vec())).await,
            OpIds::Automatic | OpIds::Generated(_) => Ok(OpState::Unknown),
        }
    }

    /// Replaces the rejection of each rename that went on as a copy with the result of that copy.
    async fn with_copies(
        self,
        id: &str,
        scope: Scope,
        mut results: Vec<OpResult>,
    ) -> Result<Vec<OpResult>> {
        for (index, result) in results.iter_mut().enumerate() {
            if is_rejected(result, VersioningReason::MustCopy.into())
                && let OpIds::Given(copy) = OpIds::Given(id.to_owned()).of_copy(index)
            {
                let known = self
                    .rpc
                    .look_up_one(&copy, OpId::from_user(&copy), scope.clone())
                    .await?;
                let mut steps = known.reply.into_iter().flat_map(|reply| reply.results);
                *result = steps
                    .rfind(|step| !is_rejected(step, Reason::NotExecuted))
                    .unwrap_or(*result);
            }
        }
        Ok(results)
    }

    async fn state_of(self, id: &str, scope: Scope) -> Result<OpState> {
        let ids = [OpId::from_user(id), OpId::given(id, START_STEP)];
        let mut known = self.rpc.look_up(id, &ids, scope.clone()).await?.into_iter();
        let mut next_reply = || known.next().and_then(|known| known.reply);
        Ok(match (next_reply(), next_reply()) {
            (None, None) => OpState::Unknown,
            (Some(only), None) => {
                OpState::Applied(Box::pin(self.with_copies(id, scope, only.results)).await?)
            }
            (None, Some(_start)) => OpState::Started,
            (Some(_end), Some(_start)) => OpState::Applied(Vec::new()),
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::TestCluster;
    use crate::{OpIds, OpState};
    use std::time::Duration;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn a_tree_under_a_generated_id_starts_its_command_in_one_round_trip() {
        let cluster = TestCluster::one();
        let client = cluster.client(None).await;
        cluster.set_latency(Duration::from_millis(500));
        let ids = OpIds::Generated("id".into());
        let start = Instant::now();
        client.ops().begin_tree(&ids, "begin /d").await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 1);
        assert_eq!(client.ops().status("id").await.unwrap(), OpState::Started);
    }
}
