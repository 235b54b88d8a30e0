//! Fetches the replies that shards have stored under operation ids.
//!
//! A shard recognises a repeated request only while the request still comes to it. So under an id
//! that may have been used before, the client looks for a reply first, and again whenever it is
//! redirected. The node that serves the lookup asks every shard that has had one of the paths
//! within the session horizon.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::options::OpIds;
use crate::rpc::call::Destination;
use crate::rpc::change::{Change, ChangeResponse};
use crate::state::opid::OpId;
use dfs_core::error::{Reason, Result};
use dfs_proto::{ClientRequest, ClientResponse, Recollection, RequestId, Scope, is_rejected};

impl Client {
    /// Returns what is known about each of up to `BATCH_ITEMS_MAX` requests.
    pub(crate) async fn look_up(&self, ids: &[OpId], scope: Scope) -> Result<Vec<Recollection>> {
        let requests = ids.iter().map(|id| RequestId(id.session, id.slot, id.seq));
        let requests = requests.collect();
        let request = ClientRequest::OpStatus { requests, scope };
        match Box::pin(self.call(Destination::Any, &request)).await? {
            ClientResponse::OpStatus(known) if known.len() == ids.len() => Ok(known),
            _ => Err(unexpected_response("the state of each operation")),
        }
    }

    /// Like [`look_up`](Client::look_up), for one request.
    pub(crate) async fn look_up_one(&self, id: OpId, scope: Scope) -> Result<Recollection> {
        Ok(self.look_up(&[id], scope).await?.remove(0))
    }

    /// Returns the results that an earlier run of a change has got, with a redirect for each
    /// operation that is still to be sent. `None`: all are, as under any id that was not supplied.
    ///
    /// # Errors
    /// `usage` if the id was used for another request; `unavailable` if a shard that may have
    /// executed the change does not respond.
    pub(super) async fn earlier_response(&self, change: &Change) -> Result<Option<ChangeResponse>> {
        let OpIds::Given(text) = &change.ids else {
            return Ok(None);
        };
        let (id, count) = (OpId::for_step(text, &change.step)?, change.ops.len());
        let paths = change.ops.iter().filter_map(|op| change.path_of(op));
        // The shard of its first operation has the entire reply to an atomic change.
        let paths = paths.take(if change.atomic { 1 } else { count });
        let known = self.look_up_one(id, Scope::Paths(paths.cloned().collect()));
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
