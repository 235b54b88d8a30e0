//! The request of a commit. A task of its own sends it, and repeats it under the same id until the
//! shard responds, so that a caller who gives up does not make its outcome unknown for good.

use crate::client::Client;
use crate::handle::place::Place;
use crate::handle::source::Holder;
use crate::rpc::change::{ChangeRequest, OUTCOME_WAIT};
use dfs_core::error::{Error, Result};
use dfs_core::types::Ack;
use dfs_proto::{AttrChanges, OpOutput};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// The caller waits this much longer than the client's timeout, at which a request that was
/// certainly not executed says so.
const GRACE: Duration = Duration::from_secs(1);

/// What a request commits.
pub(super) struct Sent {
    pub(super) kind: Kind,
    pub(super) attrs: AttrChanges,
    /// It has discarded the handle's previous version.
    pub(super) discards: bool,
}

/// The kinds of commits.
pub(super) enum Kind {
    /// Only attributes.
    Attrs,
    /// The content, on the condition that the file is at the base.
    Content,
    /// An append to any version.
    Append,
    /// The content, as a new file in another place.
    Copy(Arc<Place>),
}

/// A request whose outcome has not been taken yet.
pub(super) struct InFlight {
    pub(super) sent: Sent,
    outcome: oneshot::Receiver<Result<OpOutput>>,
    timeout: Duration,
}

impl InFlight {
    /// Starts to send a change of one operation. `holders` live until it ends.
    pub(super) fn start(
        client: Client,
        mut change: ChangeRequest,
        holders: Vec<Holder>,
        sent: Sent,
    ) -> InFlight {
        let rpc = client.rpc.clone();
        let (done, outcome) = oneshot::channel();
        let task = async move {
            let output = if change.proofs.is_empty() && change.ack == Ack::default() {
                let op = change.ops.remove(0);
                client.rpc.commit_shared(op, OUTCOME_WAIT).await
            } else {
                change.outcome_wait = OUTCOME_WAIT;
                let response = Box::pin(client.files().send_references(&change)).await;
                response.and_then(|response| Ok(response.into_single()?.1))
            };
            drop(holders);
            let _ = done.send(output);
        };
        rpc.env().spawn.spawn("commit", Box::pin(task));
        InFlight {
            sent,
            outcome,
            timeout: rpc.timeout().saturating_add(GRACE),
        }
    }

    /// Waits for the outcome, which is the inner result. After that it must not be called again.
    ///
    /// # Errors
    /// `unavailable` with `may_have_happened` at the client's timeout. The request goes on.
    pub(super) async fn outcome(&mut self) -> Result<Result<OpOutput>> {
        let unknown = |why: &str| Error::unavailable(why).unknown_outcome();
        match tokio::time::timeout(self.timeout, &mut self.outcome).await {
            Ok(Ok(outcome)) => Ok(outcome),
            Ok(Err(_)) => Ok(Err(unknown("the client is stopping"))),
            Err(_) => Err(unknown("the outcome of a commit is not known yet")
                .hint("it is repeated in the background; run `dfs status` to see what is down")),
        }
    }
}
