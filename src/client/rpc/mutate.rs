//! Sends a change to one shard exactly once: resends the same bytes under the same id until the
//! shard responds or the deadline passes. The shard's side is "Exactly-once execution" in the
//! `dfs_shard` documentation.

use crate::api::error::{invalid_response, is_transient};
use crate::api::options::in_flight::PendingChange;
use crate::conn::retry::{Backoff, Retry};
use crate::rpc::busy::BusyWait;
use crate::rpc::call::{Destination, with_previous_error};
use crate::rpc::change::{ChangeRequest, ChangeResponse};
use crate::rpc::component::Rpc;
use crate::state::opid::OpId;
use crate::state::sessions::SlotLease;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{Extensions, Extent, GroupId, QuotaExcess, QuotaHolder, ShardTime, Uid};
use dfs_proto::call::client as call;
use dfs_proto::delegation::HolderId;
use dfs_proto::{
    AllowLowerTolerance, ClientRequest, ClientResponse, LockToken, LockTokens, Mutation, Op,
    OpResult, WriteTicket, is_rejected,
};
use std::mem::take;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout of one attempt, in addition to the time needed to transmit the request.
const CHANGE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// Half of the slowest supported link, in bytes per second. It bounds how much of a rejected attempt
/// is put down to transmission.
const RATE_BYTES_MIN: u64 = 64 << 10;
/// Transmissions of one large request that do not count against the deadline.
const LATE_ATTEMPTS_MAX: u32 = 3;
/// Maximum number of sessions tried if the shard reports that the session has expired.
const SESSIONS_TRIED_MAX: u32 = 3;

/// A change under one id, for one shard.
#[derive(Clone, Copy)]
struct Request<'a> {
    shard: GroupId,
    change: &'a ChangeRequest,
    id: OpId,
    /// The shard time at which the id's session started.
    session_start: ShardTime,
}

struct Reply {
    results: Vec<OpResult>,
    tickets: Vec<WriteTicket>,
    /// No earlier attempt can have been executed, so the reply describes this attempt.
    is_first_attempt: bool,
}

impl Reply {
    /// Returns whether nothing was executed because the shard takes the session for an expired one.
    /// The shard does not store such a reply.
    fn needs_newer_session(&self) -> bool {
        let is_expired = |result| is_rejected(result, Reason::SessionExpired);
        self.is_first_attempt && self.results.iter().all(is_expired)
    }

    fn into_response(self, request: Request<'_>) -> ChangeResponse {
        ChangeResponse {
            ids: vec![request.id; self.results.len()],
            results: request.change.word(self.results),
            tickets: self.tickets,
        }
    }
}

impl Rpc {
    /// Sends a change to one shard as one request. An operation that the shard does not own, also
    /// because the shard no longer exists, gets a `redirect` result. Fails like [`Rpc::send`].
    pub(crate) async fn send_to_shard(
        &self,
        shard: GroupId,
        change: &ChangeRequest,
    ) -> Result<ChangeResponse> {
        change.ensure_op_count()?;
        if let Some(interceptor) = &self.interceptor {
            return interceptor.change(self, shard, change).await;
        }
        let is_routed_here = || self.route_ops(change, &[0])[0] == shard;
        let is_guess = self.pool().has_partial_routes() && is_routed_here();
        let mut sent = match change.ids.text() {
            None => self.send_on_session_slot(shard, change).await,
            Some(text) => Box::pin(self.send_under_id(shard, change, text)).await,
        };
        // A shard without a quorum cannot redirect the requests for its children.
        if let Err(error) = &sent
            && is_guess
            && error.group_without_quorum() == Some(shard)
            && !error.may_have_happened
            && let Some(path) = change.path_of(&change.ops[0])
        {
            self.complete_routes_to(shard, vec![path.clone()]).await;
            if !is_routed_here() {
                sent = Ok(None);
            }
        }
        let mut response = sent?.unwrap_or_else(|| redirect_all(change));
        let errors = response
            .results
            .iter_mut()
            .filter_map(|it| it.as_mut().err());
        let over_quota = Vec::from_iter(errors.filter_map(|it| Some((user_over_quota(it)?, it))));
        if !over_quota.is_empty() {
            Box::pin(self.name_users(over_quota)).await;
        }
        Ok(response)
    }

    /// Replaces the uid in each error by the user's name, which a shard does not know. The uid stays
    /// if the name cannot be read.
    async fn name_users(&self, errors: Vec<(Uid, &mut Error)>) {
        let mut users = vec![self.with_hello(|hello| hello.user.clone())];
        if errors.iter().any(|(uid, _)| *uid != users[0].0)
            && let Ok(all) = self.call(Destination::Any, call::Accounts).await
        {
            users = all.users;
        }
        for (uid, error) in errors {
            if let Some((_, name)) = users.iter().find(|(id, _)| *id == uid) {
                error.message = error.message.replace(&format!("with uid {uid}"), name);
            }
        }
    }

    /// `None`: the shard was removed and executed nothing.
    async fn send_under_id(
        &self,
        shard: GroupId,
        change: &ChangeRequest,
        text: &str,
    ) -> Result<Option<ChangeResponse>> {
        let id = OpId::for_step(text, &change.step)?;
        let is_automatic = OpId::parse(text).is_some();
        let mut retried = false;
        loop {
            let session_start = if is_automatic {
                // The start time of the id's session is unknown. With time 0, a shard that may have
                // expired the session reports that instead of executing the request again.
                Some(ShardTime(0))
            } else {
                self.shard_time(shard).await?
            };
            let Some(session_start) = session_start else {
                return Ok(None);
            };
            let request = Request {
                shard,
                change,
                id,
                session_start,
            };
            let Some(reply) = self.send_request(request).await? else {
                return Ok(None);
            };
            if reply.needs_newer_session() && !is_automatic && !retried {
                // A lagging node may have reported a stale shard time, so retry once with the
                // current time.
                retried = true;
                self.refresh_routes(shard).await;
                if self.shard_time(shard).await? > Some(session_start) {
                    continue;
                }
            }
            return Ok(Some(reply.into_response(request)));
        }
    }

    /// `None`: the shard was removed and executed nothing.
    async fn send_on_session_slot(
        &self,
        shard: GroupId,
        change: &ChangeRequest,
    ) -> Result<Option<ChangeResponse>> {
        let mut tried = 1;
        loop {
            let Some(lease) = self.lease_slot(shard).await? else {
                return Ok(None);
            };
            let request = Request {
                shard,
                change,
                id: lease.id(),
                session_start: lease.session_start(),
            };
            // An error drops the lease, so the id of a request that may still be in flight is never
            // reused.
            let Some(reply) = self.send_request(request).await? else {
                return Ok(None);
            };
            if reply.needs_newer_session() && tried < SESSIONS_TRIED_MAX {
                tried += 1;
                self.state.sessions.discard(shard);
                self.fetch_routes(shard).await?;
                continue;
            }
            self.state.sessions.release(lease);
            return Ok(Some(reply.into_response(request)));
        }
    }

    /// Sends a request and tracks it as in flight. `None`: the shard was removed and did not
    /// execute it.
    async fn send_request(&self, request: Request<'_>) -> Result<Option<Reply>> {
        let in_flight = &self.state.in_flight;
        let number = pending_change(request).map(|change| in_flight.register(change));
        let reply = self.send_with_retries(request).await;
        if let Some(number) = number {
            in_flight.unregister(number);
        }
        reply
    }

    async fn send_with_retries(&self, request: Request<'_>) -> Result<Option<Reply>> {
        let Request { shard, change, .. } = request;
        let frame = self.encode_request(&to_wire(request, self.lock_tokens(), self.holder));
        let transfer_time = Duration::from_secs(frame.bytes().len() as u64 / RATE_BYTES_MIN);
        let mut retry = Retry::within(self.timeout()).with_warning();
        let has_files = has_embedded_files(change);
        let mut busy_wait = BusyWait::begin(self);
        let mut may_join = self.may_join(change, &frame);
        let mut attempts = 0u32;
        let mut late_attempts = 0;
        let mut maybe_executed = false;
        let first_sent = Instant::now();
        let is_overdue = || first_sent.elapsed() >= self.timeout();
        // The last error that a node returned.
        let mut last_error = None;
        loop {
            let limit = retry.attempt_timeout(CHANGE_ATTEMPT_TIMEOUT);
            let started = Instant::now();
            let attempt = self.attempt_change(shard, &frame, limit, take(&mut may_join));
            let (recipient, result) = attempt.await;
            // Transmission time does not count against the deadline. An attempt outlasts its limit
            // only while it moves, and one that got a response did not stall at all.
            let took = started.elapsed();
            let stalled = limit * u32::from(result.is_err());
            if took > limit && !transfer_time.is_zero() && late_attempts < LATE_ATTEMPTS_MAX {
                late_attempts += 1;
                retry.extend_deadline(took - stalled);
            }
            // A node responds `busy` without reading the request when this user's other requests
            // have used up the user's budget.
            let was_read = result.is_ok();
            let cause = match result {
                Ok(ClientResponse::Mutated {
                    results,
                    time,
                    tickets,
                }) if results.len() == change.ops.len() => {
                    let now = self.env().clock.now();
                    self.pool().routes(|it| it.record_time(shard, time, now));
                    if has_files {
                        busy_wait.succeeded();
                    }
                    return Ok(Some(Reply {
                        results,
                        tickets,
                        is_first_attempt: attempts == 0,
                    }));
                }
                Ok(ClientResponse::Failed(error)) => {
                    last_error = Some(error.message.clone());
                    error
                }
                Err(error) => with_previous_error(last_error.as_deref(), error),
                Ok(_) => {
                    let cause = invalid_response("one result per operation");
                    return Err(unknown_outcome_error(request.id, cause));
                }
            };
            if has_files {
                busy_wait.extend_if_busy(&cause, !was_read, &mut retry);
            }
            if cause.may_have_happened && !maybe_executed {
                retry.extend_deadline(change.outcome_wait);
            }
            maybe_executed |= cause.may_have_happened;
            if maybe_executed {
                retry.use_full_deadline();
            } else if was_read && cause.code != Code::Redirect {
                retry.record_rejection_time(started.elapsed().saturating_sub(transfer_time));
            }
            // A node that is busy or redirects has not processed the request.
            let processed = cause.may_have_happened || !cause.code.is_retryable();
            attempts = attempts.saturating_add(u32::from(processed));
            let last = if is_transient(&cause) {
                let backoff = Box::pin(self.fail_over(recipient, &cause)).await;
                let is_gone = cause.code == Code::Redirect && !self.knows_shard(shard);
                if is_gone && !maybe_executed {
                    return Ok(None);
                }
                // A shard that is gone never responds.
                if is_gone && !change.outcome_wait.is_zero() && is_overdue() {
                    Err(cause)
                } else {
                    retry.pause(&*self.env().rng, cause, backoff).await
                }
            } else {
                Err(cause)
            };
            last.map_err(|error| self.final_error(request, error, maybe_executed))?;
        }
    }

    /// Returns the error with which a request is given up. The unknown outcome of a request that
    /// changes nothing visible, such as a step of an upload, is not that of the user's command.
    fn final_error(&self, request: Request<'_>, cause: Error, maybe_executed: bool) -> Error {
        if maybe_executed && pending_change(request).is_some() {
            return unknown_outcome_error(request.id, cause);
        }
        self.user_error_for_shard(Some(request.shard), cause.without_effect())
    }

    /// Leases a session slot. `None`: the shard no longer exists.
    async fn lease_slot(&self, shard: GroupId) -> Result<Option<SlotLease>> {
        let mut time = None;
        loop {
            let now = self.env().clock.now();
            if let Some(lease) = self
                .state
                .sessions
                .lease(shard, time, now, &*self.env().rng)
            {
                return Ok(Some(lease));
            }
            time = Box::pin(self.shard_time(shard)).await?;
            if time.is_none() {
                return Ok(None);
            }
        }
    }

    /// Returns a recent time of the shard, fetching it if needed. `None`: the shard no longer
    /// exists.
    async fn shard_time(&self, shard: GroupId) -> Result<Option<ShardTime>> {
        let pool = self.pool();
        let mut retry = Retry::within(self.timeout()).with_warning();
        let known = || pool.routes(|routes| routes.time_of(shard, self.env().clock.now()));
        loop {
            if let Some(time) = known() {
                return Ok(Some(time));
            }
            pool.ensure_quorum(shard).await?;
            let cause = match pool
                .refresh(shard, retry.attempt_timeout(Duration::MAX))
                .await
            {
                Ok(()) if known().is_some() => continue,
                // Require a second lookup, because the first node may have had stale routes.
                Ok(()) if retry.failures > 0 && !self.knows_shard(shard) => return Ok(None),
                Ok(()) => Error::unavailable(format!("no node knows the time of shard {shard}"))
                    .hint("the shard may be electing a leader; try again"),
                Err(error) if is_transient(&error) => error,
                Err(error) => return Err(error),
            };
            let paused = retry.pause(&*self.env().rng, cause, Backoff::Quick).await;
            paused.map_err(|error| self.user_error_for_shard(Some(shard), error))?;
        }
    }
}

fn user_over_quota(error: &Error) -> Option<Uid> {
    match error.reason? {
        Reason::QuotaExceeded(QuotaExcess {
            holder: QuotaHolder::User(uid),
            ..
        }) => Some(uid),
        _ => None,
    }
}

fn to_wire(request: Request<'_>, tokens: &[LockToken], holder: Option<HolderId>) -> ClientRequest {
    let Request { change, id, .. } = request;
    let mut extensions = Extensions::default();
    if !tokens.is_empty() {
        extensions.set(&LockTokens(tokens.to_vec()));
    }
    if change.allows_lower_tolerance {
        extensions.set(&AllowLowerTolerance);
    }
    if let Some(holder) = &holder {
        extensions.set(holder);
    }
    if let Some(queued) = &change.queued {
        extensions.set(queued);
    }
    let mutation = Mutation {
        session: id.session,
        slot: id.slot,
        seq: id.seq,
        first_contact: request.session_start,
        digest: change.digest(),
        atomic: change.atomic,
        ops: change.ops.clone(),
        extensions,
    };
    ClientRequest::Mutate {
        shard: request.shard,
        mutation,
        proofs: change.proofs.clone(),
        ack: change.ack,
    }
}

/// Returns a redirect for each operation, for a shard that was removed and executed nothing.
fn redirect_all(change: &ChangeRequest) -> ChangeResponse {
    let count = change.ops.len();
    ChangeResponse {
        results: change.word(vec![Err(Reason::WrongShard.into()); count]),
        ids: vec![OpId::UNSENT; count],
        tickets: Vec::new(),
    }
}

/// Returns true if the change embeds file content, and so may have to wait for the same user's
/// other requests.
fn has_embedded_files(change: &ChangeRequest) -> bool {
    let mut extents = change.ops.iter().flat_map(Op::extents);
    extents.any(|extent| matches!(extent, Extent::Inline(_)))
}

fn unknown_outcome_error(id: OpId, cause: Error) -> Error {
    let message = format!("the outcome is unknown ({})", cause.message);
    let mut error = Error::unavailable(message).unknown_outcome();
    error.reason = cause.group_without_quorum().and(cause.reason);
    error.hint(op_status_hint(&id.to_string()))
}

/// Returns the hint that explains how to look up the result of the change `op_id`.
pub fn op_status_hint(op_id: &str) -> String {
    format!("ask later with `dfs op status {op_id}`")
}

/// Describes a request for the in-flight tracker. `None` if it changes nothing that is visible.
fn pending_change(Request { change, id, .. }: Request<'_>) -> Option<PendingChange> {
    let is_hidden = |op: &&Op| {
        matches!(
            op,
            Op::Reserve { .. } | Op::Stage { .. } | Op::Abort(_) | Op::Check { .. } | Op::Skip
        )
    };
    let visible = change.ops.iter().find(|op| !is_hidden(op))?;
    Some(PendingChange {
        path: change.path_of(visible).cloned(),
        op_id: Some(id.to_string()),
    })
}
