//! Sends administrative requests, which have no operation id and may run for a long time.

use crate::api::error::is_transient;
use crate::api::options::in_flight::PendingChange;
use crate::rpc::call::Destination;
use crate::rpc::component::Rpc;
use dfs_core::error::{Error, Result};
use dfs_core::types::ReadLevel;
use dfs_proto::{ClientRequest, ClientResponse};
use std::time::Duration;
use tokio::time::Instant;

/// How often a long-running request is started, each time on a new leader of its shard.
const STARTS_MAX: u32 = 5;
/// A request that finds no leader fails at most this long after the client's timeout.
const NO_LEADER_MARGIN: Duration = Duration::from_secs(10);

impl Rpc {
    /// Sends a request that has no operation id and is executed again if its response is lost.
    /// `changes` is true if the request is not read-only. If the leader changes during a
    /// long-running request, the next leader starts it over.
    pub(crate) async fn call_management(
        &self,
        to: Destination<'_>,
        request: &ClientRequest,
        changes: bool,
        attempt_timeout: Duration,
    ) -> Result<ClientResponse> {
        let change = changes.then(|| self.state.in_flight.register(PendingChange::default()));
        let mut starts = 0;
        let mut maybe_executed = false;
        let result = loop {
            let started = Instant::now();
            let sent = self.call_idempotent(to, ReadLevel::Linearizable, request, attempt_timeout);
            let error = match sent.await {
                Err(error) => error,
                response => break response,
            };
            starts += 1;
            maybe_executed |= error.may_have_happened;
            let was_running = started.elapsed() > self.timeout().saturating_add(NO_LEADER_MARGIN);
            if starts == STARTS_MAX || !was_running || !is_transient(&error) {
                break Err(Error {
                    may_have_happened: changes && maybe_executed,
                    ..error
                });
            }
        };
        if let Some(change) = change {
            self.state.in_flight.unregister(change);
        }
        result
    }
}
