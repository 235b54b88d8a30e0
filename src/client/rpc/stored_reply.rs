//! Fetches the replies that shards have stored under operation ids.
//!
//! A shard recognises a repeated request only while the request still comes to it. So under an id
//! that may have been used before, the client looks for a reply right before each request. The node
//! that serves the lookup asks every shard that has had one of the paths within the session horizon.
//!
//! What the replies cannot tell is recorded by markers: requests that change nothing, in the first
//! shard, which never moves.

use crate::api::error::exactly;
use crate::api::options::OpIds;
use crate::rpc::call::Destination;
use crate::rpc::change::{ChangeRequest, ChangeResponse};
use crate::rpc::component::Rpc;
use crate::state::opid::{MOVED_STEP, OpId};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, GroupId, Precondition};
use dfs_proto::call::client as call;
use dfs_proto::{Op, Recollection, RequestId, Scope, is_rejected};
use futures::future::BoxFuture;

impl Rpc {
    /// Returns what is known about each of fewer than `BATCH_ITEMS_MAX` requests of the command with
    /// the id `text`. Asks all shards if a reply may be outside `scope`.
    pub(crate) async fn look_up(
        &self,
        text: &str,
        ids: &[OpId],
        scope: Scope,
    ) -> Result<Vec<Recollection>> {
        let with_marker = [ids, &[OpId::given(text, MOVED_STEP)]].concat();
        let mut known = self.look_up_in(&with_marker, scope).await?;
        // The run that has printed an automatic id has recorded no marker.
        let may_have_moved =
            known.pop() != Some(Recollection::default()) || OpId::parse(text).is_some();
        if may_have_moved && known.iter().any(|known| known.reply.is_none()) {
            let everywhere = Scope::Trees(vec![DfsPath::root()]);
            return self.look_up_in(ids, everywhere).await;
        }
        Ok(known)
    }

    async fn look_up_in(&self, ids: &[OpId], scope: Scope) -> Result<Vec<Recollection>> {
        let requests = ids.iter().map(|id| RequestId(id.session, id.slot, id.seq));
        let requests = requests.collect();
        let request = call::OpStatus { requests, scope };
        exactly(ids.len(), self.call(Destination::Any, request).await?)
    }

    /// Like [`look_up`](Rpc::look_up), for one request.
    pub(crate) async fn look_up_one(
        &self,
        text: &str,
        id: OpId,
        scope: Scope,
    ) -> Result<Recollection> {
        Ok(self.look_up(text, &[id], scope).await?.remove(0))
    }

    /// Records a marker as one step of a command. Does nothing for `OpIds::Automatic`.
    ///
    /// # Errors
    /// [`Reason::OpIdReused`] if an earlier run has recorded it with another digest.
    pub(crate) fn record_marker<'a>(
        &'a self,
        ids: &'a OpIds,
        step: &'a str,
        digest: Option<u64>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if *ids == OpIds::Automatic {
                return Ok(());
            }
            // A no-op, because the root exists, but the shard stores the reply.
            let op = Op::Check {
                path: DfsPath::root(),
                precondition: Precondition::Any,
                posix: None,
            };
            let change = ChangeRequest {
                digest,
                ..ChangeRequest::new(vec![op]).under(ids, step)
            };
            match self.send_to_shard(GroupId::FIRST, &change).await {
                // The user has not asked for an id, so the command must not depend on another shard.
                Err(error)
                    if matches!(ids, OpIds::Generated(_))
                        && error.group_without_quorum().is_some() =>
                {
                    Ok(())
                }
                sent => sent?.into_single().map(drop),
            }
        })
    }

    /// Records that a request of the command is about to go to another path than the command names.
    pub(crate) async fn record_moved(&self, ids: &OpIds) -> Result<()> {
        if ids.has_steps() {
            self.record_marker(ids, MOVED_STEP, None).await
        } else {
            Ok(())
        }
    }

    /// Returns the results that an earlier run of a change has got, with a redirect for each
    /// operation that is still to be sent. `None`: all are, as under any id that was not supplied.
    ///
    /// # Errors
    /// `usage` if the id was used for another request; `unavailable` if a shard that may have
    /// executed the change does not respond.
    pub(crate) async fn earlier_response(
        &self,
        change: &ChangeRequest,
    ) -> Result<Option<ChangeResponse>> {
        let OpIds::Given(text) = &change.ids else {
            return Ok(None);
        };
        let id = OpId::for_step(text, &change.step)?;
        let count = change.ops.len();
        let paths = change.ops.iter().filter_map(|op| change.path_of(op));
        // The shard of its first operation has the entire reply to an atomic change.
        let paths = paths.take(if change.atomic { 1 } else { count });
        let known = self.look_up_one(text, id, Scope::Paths(paths.cloned().collect()));
        let known = known.await.map_err(|error| {
            error.hint("without --op-id, only the shard that owns the path is contacted")
        })?;
        let mut results = match known.reply {
            Some(reply) if (reply.digest, reply.results.len()) == (change.digest(), count) => {
                reply.results
            }
            Some(_) => return Err(Reason::OpIdReused.into()),
            None if known.has_gaps => return Err(Reason::SessionExpired.into()),
            None => return Ok(None),
        };
        // What a shard redirects under an automatic id is sent again under another one.
        if known.has_gaps || OpId::parse(text).is_some() {
            for result in &mut results {
                if is_rejected(result, Reason::WrongShard) {
                    *result = Err(Reason::SessionExpired.into());
                }
            }
        }
        Ok(Some(ChangeResponse {
            results: change.word(results),
            ids: vec![id; count],
            tickets: Vec::new(),
        }))
    }
}
