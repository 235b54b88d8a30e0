//! Copies the entries of cross-shard renames to their new shards, before anything is locked.
//!
//! A file of any size and a small directory are copied piece by piece. Any other directory is split
//! off first, so that only its junction moves.

use crate::replica::group::Group;
use crate::txn::coordinator::Coordinator;
use crate::txn::finish::{PreparedTxns, StagedTree};
use crate::txn::plan::{CrossRename, Plan};
use crate::txn::step::{STEP_TIMEOUT, must_retry, unexpected_response};
use dfs_core::codec;
use dfs_core::error::{AccessReason, Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, GroupId, Kind, Replacement, Uid};
use dfs_proto::{Op, Rejection};
use dfs_shard::schema::command::{Principal, Request};
use dfs_shard::schema::cross_shard::{Incoming, Move, Staging};
use dfs_shard::schema::payload::Piece;
use dfs_shard::schema::steps::{TxnOutput, TxnStep};
use dfs_shard::transfer::export::Cursor;
use dfs_shard::transfer::renumber::Renumbering;
use dfs_shard::txn::call;
use dfs_shard::txn::query::{Export, Exported};
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Renames of one request that are copied concurrently. Each holds one piece in memory.
const RENAME_CONCURRENCY: usize = 16;

/// The time that a shard gets for each record of a piece, in addition to `STEP_TIMEOUT`.
const RECORD_TIMEOUT: Duration = Duration::from_micros(500);

/// Limits on a tree that is sent with the prepare step, which runs on its user's budget.
const PREPARED_PIECE_WEIGHT_MAX: usize = 64;
const PREPARED_PIECE_BYTES_MAX: usize = 64 << 10;

/// What the shards execute.
#[derive(Default)]
pub(super) struct Parts {
    /// The operations of each by index, with its half if it is a cross-shard rename. Of the
    /// coordinator's operations, only such halves are listed.
    pub ops: BTreeMap<GroupId, BTreeMap<usize, Option<Move>>>,
    /// The tree that the only participant of a single rename gets with its prepare step.
    pub piece: Option<Piece>,
}

/// The state of the transfers for one request.
struct Transfers<'c> {
    coordinator: &'c Arc<Coordinator>,
    /// The shard that has received the request.
    shard: GroupId,
    user: Uid,
    /// That user, if permissions restrict the request.
    restricted: Option<&'c Principal>,
    ops: &'c [Op],
    atomic: bool,
    staged: Mutex<Vec<StagedTree>>,
    /// See [`Parts::piece`].
    piece: Mutex<Option<Piece>>,
}

/// An entry that has been read, and what has become of it.
struct Sent {
    fingerprint: u64,
    /// What its new shard receives, or why that would reject it. `None`: see [`Parts::piece`].
    incoming: Result<Option<Incoming>, Rejection>,
}

impl Coordinator {
    /// Copies the entries of all cross-shard renames, and returns what each shard must execute.
    ///
    /// # Errors
    /// `busy` or `unavailable` if a shard cannot take part now. `prepared` lists what was staged.
    pub(super) async fn transfer_all(
        self: &Arc<Self>,
        shard: &Group,
        request: &Request,
        plan: &Plan,
        prepared: &mut PreparedTxns,
    ) -> Result<Parts> {
        let mut parts = Parts::default();
        for (index, shard) in &plan.remote {
            parts.ops.entry(*shard).or_default().insert(*index, None);
        }
        let is_restricted = request.user.role != dfs_access::Role::Node;
        let transfers = &Transfers {
            coordinator: self,
            shard: shard.id,
            user: request.user.uid,
            restricted: is_restricted.then_some(&request.user),
            ops: &request.mutation.ops,
            atomic: request.mutation.atomic,
            staged: Mutex::default(),
            piece: Mutex::default(),
        };
        // After a failure start no more, but wait for those in flight, so that they are discarded.
        let stopped = AtomicBool::new(false);
        let mut failed = Ok(());
        let mut pending = stream::iter(plan.renames.clone())
            .take_while(|_| std::future::ready(!stopped.load(Ordering::Relaxed)))
            .map(|rename| async move { (rename.index, transfers.halves(&rename).await) })
            .buffer_unordered(RENAME_CONCURRENCY);
        while let Some((index, halves)) = pending.next().await {
            match halves {
                Ok(halves) => halves.into_iter().for_each(|(shard, half)| {
                    parts.ops.entry(shard).or_default().insert(index, half);
                }),
                Err(error) => {
                    stopped.store(true, Ordering::Relaxed);
                    failed = Err(error);
                }
            }
        }
        prepared.staged.append(&mut transfers.staged.lock());
        parts.piece = transfers.piece.lock().take();
        failed.map(|()| parts)
    }

    /// Stores the next piece of a tree in `target`.
    ///
    /// # Errors
    /// `busy` or `unavailable` if the target cannot take it now.
    pub(in crate::txn) async fn stage_piece(
        self: &Arc<Self>,
        target: GroupId,
        renumbering: &mut Renumbering,
        piece: Piece,
    ) -> Result<Staging> {
        let timeout = STEP_TIMEOUT + RECORD_TIMEOUT * piece.weight() as u32;
        let step = TxnStep::Stage(Box::new(renumbering.stage(piece)));
        match self.send_before_decision(target, step, timeout).await? {
            Ok(TxnOutput::Staged { staging, ids }) => {
                renumbering.record(staging, ids);
                Ok(staging)
            }
            Ok(_) => Err(unexpected_response()),
            Err(rejection) => Err(must_retry(rejection)),
        }
    }
}

impl Transfers<'_> {
    /// Copies the entries of one rename, and returns what each shard must execute of it.
    async fn halves(&self, rename: &CrossRename) -> Result<Vec<(GroupId, Option<Move>)>> {
        let sent = if self.is_source_denied(rename).await? {
            None
        } else {
            self.send(rename, false).await?
        };
        let Some(sent) = sent else {
            // The source shard rejects the plain operation, or has the request prepared again.
            return Ok(vec![(rename.source, None)]);
        };
        let mut source = Move {
            is_target: false,
            outgoing: Some(sent.fingerprint),
            incoming: None,
            rejection: sent.incoming.err(),
        };
        let Ok(incoming) = sent.incoming else {
            return Ok(vec![(rename.source, Some(source))]);
        };
        let mut target = Move {
            is_target: true,
            outgoing: None,
            incoming,
            rejection: None,
        };
        if rename.replace == Replacement::Exchange {
            match self.send(rename, true).await? {
                Some(back) => match back.incoming {
                    Ok(incoming) => {
                        target.outgoing = Some(back.fingerprint);
                        source.incoming = incoming;
                    }
                    Err(why) => {
                        source.rejection = Some(why);
                        return Ok(vec![(rename.source, Some(source))]);
                    }
                },
                // The target will reject its half, and only a coordinator can pass that on.
                None if rename.source != self.shard => {
                    return Ok(vec![(rename.target, Some(target))]);
                }
                None => {}
            }
        }
        Ok(vec![
            (rename.source, Some(source)),
            (rename.target, Some(target)),
        ])
    }

    /// Sends the source of a rename to the target shard or, with `back`, the target of an exchange
    /// to the source shard. Returns `None` if there is no such entry.
    async fn send(&self, rename: &CrossRename, back: bool) -> Result<Option<Sent>> {
        let (owner, path, receiver) = if back {
            (rename.target, &rename.to, rename.source)
        } else {
            (rename.source, &rename.from, rename.target)
        };
        let mut renumbering = Renumbering::default();
        let mut resume = None;
        loop {
            let is_first = resume.is_none();
            let Some(export) = self.export(owner, path, resume.take()).await? else {
                return Ok(None);
            };
            let fingerprint = export.fingerprint;
            let sent = |incoming| {
                Ok(Some(Sent {
                    fingerprint,
                    incoming,
                }))
            };
            let is_costly = matches!(
                export.content,
                Exported::OnlyAsShard | Exported::Piece(_, Some(_))
            );
            if is_first
                && is_costly
                && let Some(why) = self.probe(rename, export.kind).await?
            {
                return sent(Err(why));
            }
            match export.content {
                Exported::Junction(incoming) => return sent(Ok(Some(incoming))),
                Exported::OnlyAsShard => self.split_off(owner, path).await?,
                Exported::Piece(piece, None) if is_first && self.fits_prepare(rename, &piece) => {
                    *self.piece.lock() = Some(piece);
                    return sent(Ok(None));
                }
                Exported::Piece(piece, next) => {
                    if is_first {
                        renumbering = Renumbering::default();
                    }
                    let staging = self
                        .coordinator
                        .stage_piece(receiver, &mut renumbering, piece);
                    let staging = staging.await?;
                    if is_first {
                        // A tree that later turns out too large is of no use to its operation.
                        let used_by = next.is_none().then_some(rename.index);
                        let tree = StagedTree {
                            shard: receiver,
                            staging,
                            used_by,
                        };
                        self.staged.lock().push(tree);
                    }
                    match next {
                        Some(cursor) => resume = Some((fingerprint, cursor)),
                        None => return sent(Ok(Some(Incoming::Staged(staging)))),
                    }
                }
            }
        }
    }

    /// Returns whether an entire tree can go to its target with the prepare step.
    fn fits_prepare(&self, rename: &CrossRename, piece: &Piece) -> bool {
        self.ops.len() == 1
            && rename.replace != Replacement::Exchange
            && rename.target != self.shard
            && piece.weight() <= PREPARED_PIECE_WEIGHT_MAX
            && codec::encoded_len(piece) <= PREPARED_PIECE_BYTES_MAX
    }

    /// Reads a piece of an entry; `None` if its shard has no such entry.
    async fn export(
        &self,
        owner: GroupId,
        path: &DfsPath,
        resume: Option<(u64, Cursor)>,
    ) -> Result<Option<Export>> {
        let query = call::Export {
            path: path.clone(),
            resume,
        };
        match self.coordinator.send_query(owner, query).await? {
            Ok(export) => Ok(Some(export)),
            Err(why) if why.reason.code() == Code::Busy => Err(why.reason.at(path)),
            Err(_) => Ok(None),
        }
    }

    /// Returns whether the user is denied the source of a rename in an atomic batch, so that nothing
    /// is copied or split off. Any other request has been tried already. Does not ask if an earlier
    /// operation of the batch may grant the permission.
    async fn is_source_denied(&self, rename: &CrossRename) -> Result<bool> {
        let from = rename.from.clone();
        let may_grant =
            |op: &Op| matches!(op, Op::SetAttrs { path, .. } if from.is_at_or_below(path));
        if !self.atomic || self.ops[..rename.index].iter().any(may_grant) {
            return Ok(false);
        }
        let denial = self.denial(rename.source, &from, from.parent() != rename.to.parent());
        Ok(denial.await?.is_some())
    }

    /// Returns why the user may not rename an entry of `owner`.
    async fn denial(
        &self,
        owner: GroupId,
        path: &DfsPath,
        changes_parent: bool,
    ) -> Result<Option<Reason>> {
        let Some(user) = self.restricted.cloned() else {
            return Ok(None);
        };
        let from = path.clone();
        let response = (self.coordinator).send_query(
            owner,
            call::MayMove {
                user,
                from,
                changes_parent,
            },
        );
        let reason = response.await?.err().map(|why| why.reason);
        Ok(reason.filter(|reason| reason.code() == Code::Denied))
    }

    /// Returns why the target would reject a rename, so that no effort is spent on it. Does not ask
    /// if an earlier operation of a batch may change the response.
    async fn probe(&self, rename: &CrossRename, kind: Kind) -> Result<Option<Rejection>> {
        if self.atomic && rename.index > 0 {
            return Ok(None);
        }
        let query = call::Accepts {
            user: self.restricted.cloned(),
            kind,
            to: rename.to.clone(),
            replace: rename.replace,
            changes_parent: rename.from.parent() != rename.to.parent(),
        };
        match self.coordinator.send_query(rename.target, query).await? {
            Ok(()) => Ok(None),
            Err(why) if why.reason.code().is_retryable() => Err(must_retry(why)),
            Err(why) => Ok(Some(why)),
        }
    }

    /// Makes a directory a shard, so that it can move as a junction. That shows its path to all
    /// users, so the user must be able to reach it now, whatever a batch would do first.
    async fn split_off(&self, owner: GroupId, path: &DfsPath) -> Result<()> {
        if let Some(
            reason @ (Reason::NoSearchPermission { .. }
            | Reason::Access(AccessReason::OutsidePrefix)),
        ) = self.denial(owner, path, false).await?
        {
            return Err(reason.at(path));
        }
        match self.coordinator.split_shard(path.clone(), self.user).await {
            Ok(new) => {
                tracing::info!(%path, %new, "split off a directory for a cross-shard rename");
                Ok(())
            }
            Err(Error {
                reason: Some(reason @ Reason::TooManyUserShards { .. }),
                ..
            }) => Err(reason.at(path)),
            // The directory has changed, or is a shard already.
            Err(error) if error.reason.is_some() && error.code != Code::Unavailable => {
                Err(Reason::PreparationOutdated.at(path))
            }
            // Whatever the outcome of the split, nothing has been renamed yet.
            Err(error) => Err(Error {
                may_have_happened: false,
                code: if error.code.is_retryable() {
                    Code::Busy
                } else {
                    error.code
                },
                ..error
            }),
        }
    }
}
