//! Runs the cross-shard protocols on a [`ShardSet`], so that a test can act between their steps.
//! Where a node would retry or merge shards, this gives up with a rejection.

use crate::schema::command::{Command, Request};
use crate::schema::cross_shard::{Blocker, Incoming, Move, Participant, Reattachment, Role};
use crate::schema::payload::Piece;
use crate::schema::records::IdRange;
use crate::schema::steps::{
    Decision, Freeze, FreezePurpose, Merge, NewShard, Prepare, Split, TxnOutput, TxnStep,
};
use crate::testing::{mkdir_all, path};
use crate::tests::content_support::reserve;
use crate::tests::shards::shard_set::ShardSet;
use crate::transfer::export::Cursor;
use crate::transfer::renumber::Renumbering;
use crate::txn::query::{Exported, Query, Response, respond};
use crate::txn::{merge, split, trial};
use dfs_core::error::{Code, Reason};
use dfs_core::limits::MOVED_BYTES_MAX;
use dfs_core::types::{
    DfsPath, GroupId, NodeId, Precondition, Replacement, ReplicaId, RouteKey, UploadId,
};
use dfs_proto::{Effect, EntryRef, LockTokens, Op, OpOutput, OpResult, Rejection, UploadRef};
use std::collections::{BTreeMap, BTreeSet};

pub type Outcome<T> = Result<T, Rejection>;

/// The operations of each shard by index, with its halves of renames.
type Parts = BTreeMap<GroupId, Vec<(usize, Option<Move>)>>;

/// A request whose participants are prepared.
pub struct Pending {
    pub coordinator: GroupId,
    pub request: Request,
    /// The steps that have prepared them.
    pub steps: Vec<(GroupId, TxnStep)>,
}

fn key_of(op: &Op) -> RouteKey<'_> {
    op.route_key(op.path().unwrap())
}

impl ShardSet {
    /// Returns a tree with these directories, of which `shards` are split off in this order.
    pub fn with(dirs: &[&str], shards: &[&str]) -> ShardSet {
        let mut set = ShardSet::new();
        for dir in dirs.iter().chain(shards) {
            set.op(mkdir_all(dir));
        }
        for root in shards {
            set.split(root).unwrap();
        }
        set
    }

    /// Returns the shard that has the entries of a directory.
    pub fn at(&self, dir: &str) -> GroupId {
        self.owner(&path(dir))
    }

    /// Runs an operation, in however many shards.
    pub fn try_op(&mut self, op: Op) -> OpResult {
        let pending = self.prepare(vec![op], false)?;
        self.complete(&pending).remove(0)
    }

    #[track_caller]
    pub fn op(&mut self, op: Op) -> OpOutput {
        self.try_op(op).unwrap()
    }

    pub fn start_upload(&mut self, at: &str) -> UploadRef {
        let Effect::Reserved { dir, .. } = self.op(reserve(at, 1, Precondition::Any)).effect else {
            panic!("not reserved");
        };
        let name = path(at).name().unwrap();
        let id = UploadId([1; 16]);
        let entry = EntryRef { dir, name };
        UploadRef { entry, id }
    }

    /// Proposes a prepared request, and sends the decision to its participants.
    pub fn complete(&mut self, pending: &Pending) -> Vec<OpResult> {
        let results = self.send(pending.coordinator, &pending.request);
        self.finish(pending);
        results
    }

    /// Has the participants of a request learn the decision, and apply it. Each step arrives twice.
    pub fn finish(&mut self, pending: &Pending) {
        self.resolve(
            pending.coordinator,
            &pending.request.cross_shard.participants,
        );
    }

    pub fn resolve(&mut self, coordinator: GroupId, participants: &[Participant]) {
        for &Participant { shard, txn, .. } in participants {
            let Ok(TxnOutput::Resolved(decision)) = self.step(coordinator, TxnStep::Resolve(txn))
            else {
                panic!("a decision is never rejected");
            };
            for _ in 0..2 {
                self.step(shard, TxnStep::Finish { txn, decision }).unwrap();
                self.step(coordinator, TxnStep::Forget(txn)).unwrap();
            }
        }
    }

    /// Runs all steps before the commit.
    pub fn prepare(&mut self, ops: Vec<Op>, atomic: bool) -> Outcome<Pending> {
        let mut pending = Pending {
            coordinator: self.owner(key_of(&ops[0])),
            request: self.client.request(ops),
            steps: Vec::new(),
        };
        pending.request.mutation.atomic = atomic;
        loop {
            let known = pending.request.cross_shard.not_empty.len();
            let Err(why) = self.try_prepare(&mut pending) else {
                return Ok(pending);
            };
            let prepared = &mut pending.request.cross_shard;
            for Participant { shard, txn, .. } in prepared.participants.drain(..) {
                let decision = Decision::Abort;
                self.step(shard, TxnStep::Finish { txn, decision }).unwrap();
            }
            if prepared.not_empty.len() == known {
                return Err(why);
            }
            (prepared.roles, pending.steps) = Default::default();
        }
    }

    fn try_prepare(&mut self, pending: &mut Pending) -> Outcome<()> {
        let view = self.state(pending.coordinator);
        let mutation = &pending.request.mutation;
        let now = self.now();
        let wall = self.client.wall();
        let mut forbidden = trial::forbidden_ops(&view, &pending.request, now, wall).unwrap();
        forbidden.retain(|_| !mutation.atomic);
        let mut piece = None;
        let mut parts = self.transfer(&mutation.ops, &forbidden, &mut piece)?;
        let own = parts.remove(&pending.coordinator).into_iter().flatten();
        let own = own.filter_map(|(at, half)| Some((at as u32, Role::Move(half?))));
        pending.request.cross_shard.roles = own.collect();
        let mut reattachments = Vec::new();
        for (shard, part) in parts {
            reattachments.extend(self.prepare_part(pending, shard, part, piece.take())?);
        }
        let view = self.state(pending.coordinator);
        let trial = trial::of_request(&view, &pending.request, now, wall).unwrap();
        let ops = &pending.request.mutation.ops;
        let prepared = &mut pending.request.cross_shard;
        prepared.reattachments = Reattachment::digest(&trial.reattachments);
        let mut combined: BTreeMap<GroupId, Reattachment> = BTreeMap::new();
        for reattachment in reattachments.into_iter().chain(trial.reattachments) {
            let known = combined
                .entry(reattachment.shard)
                .or_insert(reattachment.clone());
            known.from = known.from.take().or(reattachment.from);
            known.to = known.to.take().or(reattachment.to);
            known.require_empty |= reattachment.require_empty;
        }
        for root in combined.values().filter_map(|it| it.from.as_ref()) {
            let root = path(&format!("{}/", root.prefix()));
            let is_inside = |op: &Op| match op {
                Op::Rename { to, .. } if *to != root && to.is_at_or_below(&root) => true,
                _ => key_of(op).path().is_at_or_below(&root),
            };
            if ops.len() > 1 && ops.iter().any(is_inside) {
                return Err(Reason::PreparationOutdated.into());
            }
        }
        if trial.is_aborted {
            prepared.reattachments = Reattachment::NOT_FROZEN;
            combined.retain(|_, reattachment| reattachment.require_empty);
        }
        for reattachment in combined.into_values() {
            let shard = reattachment.shard;
            let frozen = self.freeze(
                pending.coordinator,
                reattachment,
                &mut prepared.participants,
            );
            let found = frozen
                .as_ref()
                .err()
                .and_then(|why| Blocker::of(why.reason));
            prepared.not_empty.extend(found.map(|it| (shard, it)));
            for reattachment in frozen?.into_iter().filter(Reattachment::loses_path) {
                let is_purge = (ops.iter()).any(|op| matches!(op, Op::Remove { purge: true, .. }));
                let shard = reattachment.shard;
                let user = self.client.user.clone();
                let reattachment = Box::new(reattachment);
                let query = Query::MayReattach {
                    user,
                    reattachment,
                    is_purge,
                };
                self.query(shard, query)?;
            }
        }
        Ok(())
    }

    /// The tree of a single rename goes into `piece`, if it is only one.
    fn transfer(
        &mut self,
        ops: &[Op],
        forbidden: &BTreeSet<usize>,
        piece: &mut Option<Piece>,
    ) -> Outcome<Parts> {
        let mut parts = Parts::new();
        for (at, op) in ops.iter().enumerate() {
            let source = self.owner(key_of(op));
            let mut add = |shard, half| parts.entry(shard).or_default().push((at, half));
            let Op::Rename {
                from, to, replace, ..
            } = op
            else {
                add(source, None);
                continue;
            };
            let target = self.owner(RouteKey::entry(to));
            let swaps = *replace == Replacement::Exchange;
            let is_local =
                source == target || to.is_at_or_below(from) || swaps && from.is_at_or_below(to);
            let sent = if is_local || forbidden.contains(&at) {
                None
            } else {
                self.copy(
                    source,
                    from,
                    target,
                    (ops.len() == 1 && !swaps).then_some(&mut *piece),
                )?
            };
            if sent.is_none() {
                add(source, None);
                continue;
            }
            let back = if swaps {
                self.copy(target, to, source, None)?
            } else {
                None
            };
            for (shard, out, arriving) in [(source, sent, back), (target, back, sent)] {
                let half = Move {
                    is_target: shard == target,
                    outgoing: out.map(|(fingerprint, _)| fingerprint),
                    incoming: arriving.and_then(|(_, incoming)| incoming),
                    rejection: None,
                };
                add(shard, Some(half));
            }
        }
        Ok(parts)
    }

    pub fn query(&self, shard: GroupId, query: Query) -> Outcome<Response> {
        respond(&self.state(shard), query, self.now(), MOVED_BYTES_MAX).unwrap()
    }

    /// Stages a piece, and checks the state between two pieces.
    pub fn stage(&mut self, shard: GroupId, ids: &mut Renumbering, piece: Piece) -> Outcome<()> {
        let step = TxnStep::Stage(Box::new(ids.stage(piece)));
        let TxnOutput::Staged { staging, ids: new } = self.step(shard, step)? else {
            panic!("not staged");
        };
        ids.record(staging, new);
        self.check();
        Ok(())
    }

    /// Copies an entry to another shard, and returns its fingerprint and what that shard receives.
    fn copy(
        &mut self,
        owner: GroupId,
        at: &DfsPath,
        to: GroupId,
        for_prepare: Option<&mut Option<Piece>>,
    ) -> Outcome<Option<(u64, Option<Incoming>)>> {
        let mut ids = Renumbering::default();
        let mut resume = None;
        loop {
            let query = Query::Export {
                path: at.clone(),
                resume: resume.take(),
            };
            let export = match self.query(owner, query) {
                Ok(Response::Export(export)) => export,
                Err(why) if why.reason.code() == Code::Busy => return Err(why),
                _ => return Ok(None),
            };
            match export.content {
                Exported::Junction(incoming) => {
                    return Ok(Some((export.fingerprint, Some(incoming))));
                }
                Exported::OnlyAsShard => drop(self.split(at.as_str())?),
                Exported::Piece(piece, None)
                    if for_prepare.is_some() && ids.staging().is_none() =>
                {
                    *for_prepare.unwrap() = Some(piece);
                    return Ok(Some((export.fingerprint, None)));
                }
                Exported::Piece(piece, next) => {
                    self.stage(to, &mut ids, piece)?;
                    resume = next.map(|cursor| (export.fingerprint, cursor));
                    if resume.is_none() {
                        let staged = Incoming::Staged(ids.staging().unwrap());
                        return Ok(Some((export.fingerprint, Some(staged))));
                    }
                }
            }
        }
    }

    fn prepare_part(
        &mut self,
        pending: &mut Pending,
        shard: GroupId,
        part: Vec<(usize, Option<Move>)>,
        piece: Option<Piece>,
    ) -> Outcome<Vec<Reattachment>> {
        let Request {
            mutation,
            user,
            cross_shard,
            ..
        } = &mut pending.request;
        let ops = part
            .iter()
            .map(|(at, half)| (mutation.ops[*at].clone(), half.clone()));
        let LockTokens(tokens) = mutation.extensions.get().unwrap_or_default();
        let prepare = Box::new(Prepare {
            coordinator: pending.coordinator,
            user: user.clone(),
            atomic: mutation.atomic,
            pinned_at: None,
            ops: ops.collect(),
            not_empty: cross_shard.not_empty.clone(),
            tokens,
            piece,
        });
        let step = TxnStep::Prepare(prepare);
        let TxnOutput::Prepared {
            participant,
            results,
            reattachments,
        } = self.step(shard, step.clone())?
        else {
            panic!("not prepared");
        };
        cross_shard.participants.extend(participant);
        pending.steps.extend(participant.map(|_| (shard, step)));
        let results = results
            .into_iter()
            .chain(std::iter::repeat(Err(Reason::NotExecuted.into())));
        for ((at, _), result) in part.iter().zip(results) {
            if result.is_err_and(|why| why.reason.code().is_retryable()) {
                return Err(Reason::PreparationOutdated.into());
            }
            match cross_shard
                .roles
                .entry(*at as u32)
                .or_insert(Role::Remote(result))
            {
                Role::Move(half) => half.rejection = result.err(),
                Role::Remote(known) => *known = known.and(result),
            }
        }
        Ok(reattachments)
    }

    /// Freezes a shard and its descendants, and adds them to `frozen`. Returns their reattachments.
    pub fn freeze(
        &mut self,
        coordinator: GroupId,
        reattachment: Reattachment,
        frozen: &mut Vec<Participant>,
    ) -> Outcome<Vec<Reattachment>> {
        let user = self.client.user.uid;
        let step = TxnStep::Freeze(Box::new(Freeze {
            coordinator,
            user,
            reattachment: reattachment.clone(),
            purpose: FreezePurpose::Reattach,
        }));
        let TxnOutput::Frozen {
            participant,
            children,
        } = self.step(reattachment.shard, step)?
        else {
            panic!("not frozen");
        };
        frozen.push(participant);
        let mut all = vec![reattachment.clone()];
        for child in children {
            all.extend(self.freeze(coordinator, reattachment.of_child(&child), frozen)?);
        }
        Ok(all)
    }

    /// Splits a directory off, and reconciles the new shard.
    pub fn split(&mut self, at: &str) -> Outcome<GroupId> {
        let new = self.split_with(at, |_| {})?;
        self.reconcile(new);
        Ok(new)
    }

    /// Splits a directory off, after `edit` has seen the command.
    pub fn split_with(&mut self, at: &str, edit: impl FnOnce(&mut Split)) -> Outcome<GroupId> {
        let parent = self.owner(RouteKey::entry(&path(at)));
        let group = self.ids().last().unwrap().next();
        let reattachments = split::plan(&self.state(parent), &path(at), group).unwrap_or_default();
        self.commit_split(parent, at, reattachments, |mut split| {
            edit(&mut split);
            Command::Split(split)
        })
    }

    /// Freezes the shards that are handed over, and applies the command that creates the next shard.
    pub fn commit_split(
        &mut self,
        parent: GroupId,
        at: &str,
        reattachments: Vec<Reattachment>,
        finish: impl FnOnce(Split) -> Command,
    ) -> Outcome<GroupId> {
        let group = self.ids().last().unwrap().next();
        let next = group.0 << 41;
        let end = (group.0 << 41) + (1 << 24);
        let mut command = Split {
            time: self.now(),
            wall: self.client.wall(),
            user: self.client.user.uid,
            path: path(at),
            new: NewShard {
                group,
                voters: vec![(ReplicaId(9), NodeId(1))],
                ids: IdRange { next, end },
            },
            frozen: Vec::new(),
            reattachments: Reattachment::digest(&reattachments),
        };
        let mut reattachments = reattachments.into_iter();
        let all_frozen = reattachments
            .try_for_each(|one| self.freeze(parent, one, &mut command.frozen).map(drop));
        let frozen = command.frozen.clone();
        let command = finish(command);
        let result = all_frozen.and_then(|()| self.apply(parent, &command).requests[0][0]);
        self.resolve(parent, &frozen);
        result.map(|_| group)
    }

    pub fn merge(&mut self, at: &str) -> Outcome<()> {
        self.merge_with(at, |_| Ok(()))
    }

    /// Merges a shard into its parent. `before_commit` runs once all is staged, and may give up.
    pub fn merge_with(
        &mut self,
        at: &str,
        before_commit: impl FnOnce(&mut ShardSet) -> Outcome<()>,
    ) -> Outcome<()> {
        let parent = self.owner(RouteKey::entry(&path(at)));
        let reattachment = merge::plan(&self.state(parent), &path(at));
        let reattachment = reattachment.map_err(|why| why.reason.unwrap())?;
        let shard = reattachment.shard;
        let step = TxnStep::Freeze(Box::new(Freeze {
            coordinator: parent,
            user: self.client.user.uid,
            reattachment,
            purpose: FreezePurpose::Merge,
        }));
        let TxnOutput::Frozen { participant, .. } = self.step(shard, step)? else {
            panic!("not frozen");
        };
        let merged = self
            .copy_child(parent, at, participant)
            .and_then(|command| {
                before_commit(self)?;
                self.apply(parent, &Command::Merge(command)).requests[0][0].map(drop)
            });
        self.resolve(parent, &[participant]);
        merged
    }

    pub fn copy_child(&mut self, parent: GroupId, at: &str, child: Participant) -> Outcome<Merge> {
        let mut ids = Renumbering::default();
        let mut cursor = Cursor::default();
        let txn = child.txn;
        let last = loop {
            let query = Query::MergeTree {
                txn,
                cursor,
                names_max: 10_000,
            };
            let Response::MergeTree { piece, next, last } = self.query(child.shard, query)? else {
                panic!("not a piece");
            };
            self.stage(parent, &mut ids, piece)?;
            match next {
                Some(next) => cursor = next,
                None => break last,
            }
        };
        let slots = self.query(child.shard, Query::MergeSlots { txn, from: None })?;
        let Response::MergeSlots { slots, next: None } = slots else {
            panic!("not all slots");
        };
        let slots = merge::new_slots(&self.state(parent), slots).unwrap();
        self.step(parent, TxnStep::AdoptSlots(Box::new(slots)))?;
        Ok(Merge {
            time: self.now(),
            wall: self.client.wall(),
            user: self.client.user.uid,
            path: path(at),
            child,
            staging: ids.staging().unwrap(),
            last,
        })
    }
}
