//! Follows a CA rotation, and replaces the operator's own certificate on the way.

use crate::output::error::Outcome;
use crate::support::context::Context;
use dfs_client::{Client, ClientTls, admin};
use dfs_core::error::{Code, Error, Result};
use dfs_identity::{Identity, ReservedKey};
use dfs_proto::ca::{CaRequest, CaStatus, Step};
use std::path::PathBuf;
use std::time::Duration;

/// A few polls for each step, which takes about a second.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The connection and the identity of the administrator who rotates the CA.
pub(super) struct Operator<'a> {
    cx: &'a Context,
    client: Client,
    identity: Identity,
    /// `None`: the identity comes from a node's data directory.
    file: Option<PathBuf>,
}

impl<'a> Operator<'a> {
    pub(super) async fn connect(cx: &'a Context) -> Result<Operator<'a>> {
        let (identity, file) = cx.identity_or_local_admin().await?;
        let client = Client::connect(cx.env.clone(), cx.connect_options(&identity)?).await?;
        Ok(Operator {
            cx,
            client,
            identity,
            file,
        })
    }

    pub(super) async fn send(&self, request: CaRequest) -> Result<CaStatus> {
        self.client.admin().call(admin::Ca(request)).await
    }

    /// Saves the key with which the operator keeps access after a compromise, and returns its hash.
    pub(super) fn reserve_key(&self) -> Result<Option<[u8; 32]>> {
        let reserve = |file| ReservedKey::of(file)?.create(&*self.cx.env.rng);
        self.file.as_deref().map(reserve).transpose()
    }

    /// Waits until the rotation has left these steps, and the operator has a current certificate.
    ///
    /// # Errors
    /// `unavailable`, naming the nodes, if nothing changes within the timeout.
    pub(super) async fn wait_while(&mut self, is_running: fn(Step) -> bool) -> Outcome<CaStatus> {
        let cx = self.cx;
        let _ = cx
            .interrupt_hint
            .set("the rotation continues; run the command again to follow it");
        let mut progress = None;
        let mut deadline = Duration::ZERO;
        loop {
            let status = self.send(CaRequest::Show).await?;
            if self.identity.issuer()? < status.issued {
                match self.renew().await {
                    Err(error) if error.code == Code::Unavailable || error.code.is_retryable() => {}
                    renewed => renewed?,
                }
            } else if !status.step.is_some_and(is_running) {
                // A node may have replaced the identity file without it.
                if let Some(Ok(key)) = self.file.as_deref().map(ReservedKey::of) {
                    key.remove();
                }
                return Ok(status);
            }
            let now = cx.env.clock.now();
            let reached = (status.step, status.pending_nodes.len());
            if progress.replace(reached) != Some(reached) {
                deadline = now.saturating_add(cx.timeout());
            } else if now >= deadline {
                return Err(stalled(&status).into());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn renew(&mut self) -> Result<()> {
        let Some(file) = &self.file else {
            self.identity = self.cx.identity_or_local_admin().await?.0;
            self.client
                .set_tls(ClientTls::new(&self.identity.credentials)?);
            return Ok(());
        };
        let renewed = self
            .client
            .renew(&self.identity, file)
            .await
            .map_err(|error| Error {
                message: format!(
                    "the rotation continues, but your certificate was not renewed: {}",
                    error.message
                ),
                ..error
            })?;
        if let Some(renewed) = renewed {
            self.identity = renewed;
        }
        Ok(())
    }
}

/// Lists the nodes that have not stored the step, with the reasons.
pub(super) fn describe_pending(status: &CaStatus) -> String {
    let nodes = status.pending_nodes.iter().map(|(node, why)| match why {
        Some(why) => format!("node {node} ({why})"),
        None => format!("node {node}"),
    });
    Vec::from_iter(nodes).join(", ")
}

fn stalled(status: &CaStatus) -> Error {
    if status.pending_nodes.is_empty() {
        return Error::unavailable("the CA rotation makes no progress")
            .hint("see `dfs status --workers`");
    }
    Error::unavailable(format!(
        "the CA rotation is waiting for {}",
        describe_pending(status)
    ))
    .hint(
        "start each such node, or remove it with `dfs node rm NODE`; the rotation then continues, \
         and this command follows it again",
    )
}
