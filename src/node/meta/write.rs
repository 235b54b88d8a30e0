//! Handler for client requests that change the namespace. Runs on the leader of the shard that owns
//! the path.

mod buckets;
mod division;
mod embedded;
mod storage_policy;
mod validate;

use crate::caller::{Caller, Cancellation, cancelled};
use crate::chunk::confirm::referenced_chunks;
use crate::meta::component::Meta;
use crate::meta::turns::Turn;
use crate::meta::write::division::Division;
use crate::meta::write::embedded::cut_embedded;
use crate::meta::write::storage_policy::changes_storage;
use crate::meta::write::validate::{count_extents, validate_mutation, verify_proofs};
use crate::replica::group::Group;
use crate::replica::group::clock::Leadership;
use crate::txn::recall::{RecallWait, is_delegated};
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{Ack, ChunkId, Epoch, GroupId, SessionId, ShardTime};
use dfs_proto::{ClientResponse, Mutation, Op, OpResult, Proof, is_deferred, redirect_deferred};
use dfs_shard::schema::command::{CHUNK_PIN_MS, Request};
use dfs_shard::schema::cross_shard::{ChildTrash, CrossShard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A mutation that must wait for another shard is retried after about this delay, then twice this
/// delay, and so on. After the last retry the client is told to try again.
const BUSY_RETRY_DELAY_MS: u64 = 2;
const BUSY_RETRIES_MAX: u32 = 8;
/// Embedded content that took this long to store is confirmed like any other chunk. Its own arrival
/// protects it from GC only for `CHUNK_PIN_MS`, however slow the link is.
const CONFIRM_EMBEDDED_AFTER: Duration = Duration::from_millis(CHUNK_PIN_MS / 4);

/// The result of each operation of a request, and the shard time.
type Applied = (Vec<OpResult>, ShardTime);

/// A request on its way to the log, with what the leader has found out about it.
struct Attempt {
    request: Request,
    /// The leadership in which the attempt started.
    leadership: Leadership,
    /// The ring epoch under which its embedded content was stored, if it has any as chunks.
    stored_under: Option<Epoch>,
    /// The chunks that the client named, with their lengths.
    to_confirm: BTreeMap<ChunkId, u64>,
    /// The work of applying it beyond that of its operations, counted in extents.
    weight: u64,
}

impl Meta {
    /// Executes a mutation. `proofs` has one proof for each range of a chunk that it names.
    pub(crate) async fn mutate(
        &self,
        caller: &Caller,
        shard: GroupId,
        mut mutation: Mutation,
        proofs: &[Proof],
        ack: Ack,
    ) -> Result<ClientResponse> {
        self.cluster.ensure_quorum(shard)?;
        let shard = self.replicas.shard(shard)?;
        ensure_leader(&shard)?;
        buckets::admit_bucket_changes(caller, &self.buckets, &mutation.ops)?;
        validate_mutation(&mutation)?;
        if mutation.ops.iter().any(changes_storage) {
            Box::pin(self.admit_storage_changes(caller, &mut mutation)).await?;
        }
        mutation.session = user_scoped_session(caller, mutation.session);
        // Only the leader may set this field.
        mutation.extensions.take::<ChildTrash>();
        let request = Request {
            mutation,
            user: caller.principal(),
            pinned_at: None,
            cross_shard: CrossShard::default(),
        };
        let ops = &request.mutation.ops;
        self.cluster
            .log_quota_updates(&shard, &request.user, ops)
            .await?;
        let verified = verify_proofs(&self.cluster, caller, ops, proofs);
        let mut applied = match verified.clone() {
            Ok(()) => self.execute(caller, &shard, &request, ack, None).await?,
            Err(error) => cached_reply_or(&shard, &request, error).await?,
        };
        if applied.0.iter().any(is_deferred) {
            // Some operations may have been executed, so the client must keep the request's id.
            verified.map_err(Error::unknown_outcome)?;
            let rest = self.execute_deferred(caller, &shard, &request, ack, applied);
            applied = Box::pin(rest).await.map_err(Error::unknown_outcome)?;
        }
        let (results, time) = applied;
        for (op, result) in ops.iter().zip(&results) {
            if let (Op::Lease(op), Ok(_)) = (op, result) {
                self.lock_waiters.note_executed(shard.id, caller.uid, op);
            }
        }
        let reserved = ops.iter().zip(&results);
        let tickets = reserved
            .filter_map(|(op, result)| op.facts().new_upload.filter(|_| result.is_ok()))
            .map(|upload| self.cluster.signer(caller.uid).sign(upload))
            .collect::<Result<_>>()
            .map_err(Error::unknown_outcome)?;
        Ok(ClientResponse::Mutated {
            results,
            time,
            tickets,
        })
    }

    /// Executes the operations that the shard has deferred, in as many log entries as they need.
    async fn execute_deferred(
        &self,
        caller: &Caller,
        shard: &Arc<Group>,
        request: &Request,
        ack: Ack,
        (results, mut time): Applied,
    ) -> Result<Applied> {
        let mut division = Division::new(&request.mutation, results);
        let mut part = request.clone();
        while let Some(ops) = division.next_part() {
            part.mutation.ops = ops;
            let turn = self.turns.take(shard.id, caller.uid).await;
            let (results, now) = self.execute(caller, shard, &part, ack, Some(turn)).await?;
            division.record(&results);
            time = now;
        }
        // The client has skipped those that are still deferred.
        redirect_deferred(&mut division.results);
        Ok((division.results, time))
    }

    /// Executes a request, retrying briefly while it must wait for another shard or for its turn.
    async fn execute(
        &self,
        caller: &Caller,
        shard: &Arc<Group>,
        request: &Request,
        ack: Ack,
        mut turn: Option<Turn>,
    ) -> Result<Applied> {
        if request.mutation.ops.iter().any(|op| op.facts().needs_space) {
            match self.replicas.ensure_leader_has_space(&shard.raft) {
                Err(full) if full.code == Code::NoSpace => {
                    return Box::pin(cached_reply_or(shard, request, full)).await;
                }
                checked => checked?,
            }
        }
        caller
            .check_session_slot_limit(&self.env, shard, &request.mutation)
            .await?;
        if self.coordinator.is_behind_barrier(&request.mutation.ops) {
            return Box::pin(cached_reply_or(shard, request, Reason::NameLocked.into())).await;
        }
        let mut barriers = Vec::new();
        let mut tries = 0;
        let mut wait = RecallWait::default();
        loop {
            if caller.cancellation.is_cancelled() {
                return Err(cancelled());
            }
            if has_lease_ops(&request.mutation)
                && let Some(results) =
                    Box::pin(self.reject_newcomer(caller, shard, request)).await?
            {
                return Ok((results, shard.applied_time()));
            }
            let attempt = match self.start_attempt(shard, request.clone(), ack).await {
                Ok(attempt) => attempt,
                Err(error) => return cached_reply_or(shard, request, error).await,
            };
            let finished = match self
                .finish_attempt(caller, shard, attempt, ack, tries > 0)
                .await
            {
                Err(error) if error.code == Code::NotStored => {
                    return cached_reply_or(shard, request, error).await;
                }
                finished => finished?,
            };
            match finished {
                Ok(applied) => return Ok(applied),
                Err(error) if error.is(Reason::RateLimited) && turn.is_none() => {
                    turn = Some(Box::pin(self.turns.take(shard.id, caller.uid)).await);
                    ensure_leader(shard)?;
                }
                Err(error) if is_delegated(&error) => {
                    // The holder's queue may need both.
                    (turn, barriers) = (None, Vec::new());
                    self.await_recall(caller, error, &mut wait).await?;
                }
                Err(error) if tries == BUSY_RETRIES_MAX => return Err(error),
                // The other shard will decide soon. Jitter spreads out requests that compete for
                // one name.
                Err(error) => {
                    if barriers.is_empty() && error.is(Reason::PreparationOutdated) {
                        barriers =
                            Box::pin(self.coordinator.set_write_barriers(shard, request)).await?;
                    }
                    tries += 1;
                    let pause = BUSY_RETRY_DELAY_MS * 1_000 * u64::from(tries);
                    let pause = pause / 2 + self.env.rng.u64() % pause;
                    tokio::time::sleep(Duration::from_micros(pause)).await;
                    ensure_leader(shard)?;
                }
            }
        }
    }

    /// Weighs a request, and stores the embedded content that becomes chunks.
    async fn start_attempt(
        &self,
        shard: &Group,
        mut request: Request,
        ack: Ack,
    ) -> Result<Attempt> {
        let leadership = shard.proposer.leadership();
        let foreign = self.foreign_settings(shard.id, &request.mutation).await?;
        let ops = &mut request.mutation.ops;
        let mut to_confirm = referenced_chunks(ops)?;
        let embedded = cut_embedded(shard, ops, foreign.as_ref())?;
        let weight = count_extents(ops)?;
        let mut stored_under = None;
        if !embedded.is_empty() {
            stored_under = Some(self.cluster.view().newest_epoch());
            let time = shard.proposer.time();
            let started = self.env.clock.now();
            let lengths = (embedded.iter()).map(|(id, (data, _))| (*id, data.len() as u64));
            let lengths = Vec::from_iter(lengths);
            self.store_embedded(shard, embedded, ack).await?;
            if self.env.clock.now().saturating_sub(started) < CONFIRM_EMBEDDED_AFTER {
                request.pinned_at = Some(time);
            } else {
                to_confirm.extend(lengths)
            }
        }
        Ok(Attempt {
            request,
            leadership,
            stored_under,
            to_confirm,
            weight,
        })
    }

    /// Prepares the other shards that a request involves, and proposes it. The inner error means
    /// that the request must wait for another shard and nothing was executed.
    async fn finish_attempt(
        &self,
        caller: &Caller,
        shard: &Arc<Group>,
        mut attempt: Attempt,
        ack: Ack,
        is_retry: bool,
    ) -> Result<Result<Applied>> {
        let request = &mut attempt.request;
        // An operation on an object rarely removes a child shard, so it is first proposed without
        // preparation. If it does remove one, the state machine has it retried.
        let is_on_object = |op: &Op| op.facts().is_on_object || *op == Op::Skip;
        let preparation = if !is_retry && request.mutation.ops.iter().all(is_on_object) {
            Ok(None)
        } else {
            self.coordinator.prepare_cross_shard(shard, request).await
        };
        let preparation = match preparation {
            Err(error) if error.code == Code::Busy => return Ok(Err(error)),
            preparation => preparation?,
        };
        let (prepared, since) = preparation.unzip();
        pin_since(request, since);
        // Count the load only here, because a request that waits for another shard is retried many
        // times.
        let ops = &request.mutation.ops;
        (shard.load).record_entries(ops.len(), |at| ops[at].path());
        // A prepared transaction goes on without its client. Preparing may take longer than a client
        // waits for one attempt, and its retry then gets the cached reply.
        let cancellation = match prepared {
            Some(_) => Cancellation::default(),
            None => caller.cancellation.clone(),
        };
        let proposed = self
            .propose_mutation(shard, attempt, ack, cancellation)
            .await;
        if let Some(prepared) = prepared {
            self.coordinator
                .finish_cross_shard(shard, prepared, &proposed)
                .await?;
        }
        let (results, time) = proposed?;
        let finished = results.iter().filter(|result| !is_deferred(result));
        let mut rejections = finished.filter_map(|result| result.err());
        Ok(match rejections.find(|it| it.reason.code() == Code::Busy) {
            Some(busy) => Err(busy.reason.into()),
            None => Ok((results, time)),
        })
    }

    /// Confirms the chunks that a request references, proposes the request, and waits until it is
    /// applied.
    ///
    /// The commit guard is held only here, never while waiting for another shard. Otherwise a
    /// ring change would wait for that shard too, and block every request that references chunks.
    /// So if the ring has changed since the embedded content was stored, it must be stored again.
    ///
    /// The chunks of a file in a cross-shard rename need no guard: they are not confirmed, and this
    /// shard keeps referencing them until the destination has done so for a while. Chunks of batch
    /// operations that are prepared in other shards count as referenced there.
    ///
    /// # Errors
    /// As `Chunks::confirm_for_request` and `Proposer::propose`; `busy` if the ring has changed.
    async fn propose_mutation(
        &self,
        shard: &Group,
        attempt: Attempt,
        ack: Ack,
        cancellation: Cancellation,
    ) -> Result<Applied> {
        let Attempt {
            mut request,
            leadership,
            stored_under,
            to_confirm,
            weight,
        } = attempt;
        let mut _commit_guard = None;
        if stored_under.is_some() || !to_confirm.is_empty() {
            _commit_guard = Some(self.chunks.commit_guard().await);
            if stored_under.is_some_and(|epoch| epoch != self.cluster.view().newest_epoch()) {
                let error = Error::new(Code::Busy, "the ring has just changed");
                return Err(error.hint("try again"));
            }
            let confirmed = self.chunks.confirm_for_request(shard, to_confirm, ack);
            let since = confirmed.await?;
            pin_since(&mut request, since);
        }
        let bytes = codec::encoded_len(&request);
        let proposer = &shard.proposer;
        proposer
            .propose(leadership, request, bytes, weight, cancellation)
            .await
    }
}

/// Returns the cached reply of a request that could not be proposed, or else the reason. A retry
/// needs neither proofs nor chunks, because it creates no references.
async fn cached_reply_or(shard: &Group, request: &Request, error: Error) -> Result<Applied> {
    let cached = shard.cached_reply(request).await?;
    Ok((cached.ok_or(error)?, shard.applied_time()))
}

/// Records that the request relies on something that was confirmed at this time. The earliest time
/// counts: every confirmation must still be valid when the request is applied.
fn pin_since(request: &mut Request, since: Option<ShardTime>) {
    request.pinned_at = request.pinned_at.into_iter().chain(since).min();
}

/// Checks leadership. Call it before any node-local check, such as for a full disk, can reject a
/// request that the leader would accept.
///
/// # Errors
/// `redirect` unless this replica leads its shard.
pub(crate) fn ensure_leader(shard: &Group) -> Result<()> {
    if shard.raft.is_leader() {
        return Ok(());
    }
    let why = format!("this node does not lead shard {}", shard.id);
    Err(Error::new(Code::Redirect, why))
}

/// Scopes a session id to its user. User-supplied operation ids become session ids by a public
/// hash, so two users could otherwise collide, by accident or on purpose.
pub(crate) fn user_scoped_session(caller: &Caller, session: SessionId) -> SessionId {
    let mut hasher = blake3::Hasher::new();
    hasher.update(b"dfs session 2");
    hasher.update(&caller.uid.0.to_le_bytes());
    hasher.update(&session.0);
    let mut own = [0; 16];
    own.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    SessionId(own)
}

fn has_lease_ops(mutation: &Mutation) -> bool {
    mutation.ops.iter().any(|op| matches!(op, Op::Lease(_)))
}
