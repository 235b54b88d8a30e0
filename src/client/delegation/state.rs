//! Pure: the state of a holder, and the rules for what enters its cache.

use super::apply::{apply, content_after};
use super::conditions::conditional;
use super::demand::Demand;
use super::footprint::Footprint;
use super::leases::{Delegation, Leases};
use super::losses::Losses;
use super::predict::Predictor;
use super::queue::{Queue, QueuedChange};
use super::tree::{Tree, ancestors};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, FileId, Timestamp};
use dfs_proto::delegation::{DelegationMode, HolderId, Stamp};
use dfs_proto::{Effect, Op, OpOutput, PosixAttrs, RequestedRole};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The figures of a client's delegations. The counters start with the client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DelegationStats {
    /// Read delegations that are in use now.
    pub read_held: u64,
    /// Write delegations that are in use now.
    pub write_held: u64,
    /// Delegations that were granted.
    pub grants: u64,
    /// Delegations that were recalled.
    pub recalls: u64,
    /// Stats, listings and opens that the cache has answered.
    pub hits: u64,
    /// Those that needed a request.
    pub misses: u64,
    /// Changes that are queued now.
    pub queued_changes: u64,
    /// Their size in bytes.
    pub queued_bytes: u64,
    /// Batches of queued changes that were committed.
    pub batches: u64,
    /// Queued changes that were committed with another result than predicted, as after a revocation.
    pub replayed_changes: u64,
    /// Queued changes that could not be committed.
    pub lost_changes: u64,
}

/// Everything that changes.
pub(super) struct State {
    pub holder: HolderId,
    pub tree: Tree,
    pub leases: Leases,
    pub demands: BTreeMap<DelegationMode, Demand>,
    pub queue: Queue,
    pub losses: Losses,
    /// Only its counters are kept up to date.
    pub stats: DelegationStats,
    /// The client asks for no further delegation.
    pub is_closed: bool,
    /// The requests in flight, by number.
    changes: BTreeMap<u64, PendingChange>,
    reads: BTreeMap<u64, PendingRead>,
    last_request: u64,
    /// The time of the holder's latest change. A queued one never gets an earlier time.
    last_time: Timestamp,
    /// The time in the latest reply to a change, and when that arrived.
    replied: (Timestamp, Duration),
}

struct PendingChange {
    /// For each operation.
    footprints: Vec<Vec<Footprint>>,
    /// The delegation under which the results can be applied. `None` also if the request overlaps with
    /// another, because their order is then unknown.
    delegation: Option<Arc<Delegation>>,
}

struct PendingRead {
    /// It reads at or below this path.
    top: DfsPath,
    delegation: Arc<Delegation>,
    /// The holder's changes that the reply may or may not include.
    concurrent: Vec<Footprint>,
}

impl State {
    pub fn new(holder: HolderId) -> State {
        State {
            holder,
            tree: Tree::default(),
            leases: Leases::default(),
            demands: BTreeMap::new(),
            queue: Queue::new(),
            losses: Losses::default(),
            stats: DelegationStats::default(),
            is_closed: false,
            changes: BTreeMap::new(),
            reads: BTreeMap::new(),
            last_request: 0,
            last_time: Timestamp::MIN,
            replied: (Timestamp::MIN, Duration::ZERO),
        }
    }

    /// Takes a new delegation, and drops the cached entries below it that may be outdated (rule 1).
    pub fn add_delegation(
        &mut self,
        delegation: &Arc<Delegation>,
        requested_at: Duration,
        now: Duration,
    ) {
        let path = delegation.path();
        let mut current = Vec::from_iter(self.leases.live_paths(now).map(|(dir, _)| dir.clone()));
        let is_unchanged = self.leases.add(delegation, requested_at);
        self.stats.grants += 1;
        // A queued change that recalls the delegation would wait for those queued under it later.
        let recalls = |change: &QueuedChange| change.footprints.iter().any(|it| it.recalls(path));
        let blocks_queue = self.queue.iter().any(recalls);
        if self.is_closed || delegation.holder != self.holder || blocks_queue {
            self.leases.end_all();
        }
        if is_unchanged || current.iter().any(|dir| path.is_at_or_below(dir)) {
            return;
        }
        current.retain(|dir| dir.is_at_or_below(path));
        let kept = Vec::from_iter(current.iter().map(|dir| self.tree.take(dir)));
        self.tree.reset(path);
        // In reverse, because they may be nested.
        for (dir, node) in current.iter().zip(kept).rev() {
            self.tree.replace(dir, node);
        }
    }

    /// Returns the footprints of the changes that are in flight and not queued.
    pub fn in_flight(&self) -> impl Iterator<Item = &Footprint> {
        self.changes
            .values()
            .flat_map(|change| change.footprints.iter().flatten())
    }

    pub fn footprints(&self, op: &Op) -> Option<Vec<Footprint>> {
        Footprint::of(op, |path, id| {
            self.tree.file(path).is_some_and(|file| file.attrs.id == id)
        })
    }

    // --- reads ---

    /// Records the start of a read at or below `top`, and returns its number.
    pub fn begin_read(&mut self, top: &DfsPath, now: Duration) -> u64 {
        self.last_request += 1;
        if let Some(delegation) = self.leases.use_for([top], DelegationMode::Read, now) {
            let queued = self.queue.iter().flat_map(|change| &change.footprints);
            let concurrent = self.in_flight().chain(queued).filter(|it| it.overlaps(top));
            let read = PendingRead {
                top: top.clone(),
                delegation,
                concurrent: concurrent.cloned().collect(),
            };
            self.reads.insert(self.last_request, read);
        }
        self.last_request
    }

    /// Records the end of a read. If its reply may be cached, returns the changes whose paths are
    /// excepted (rule 2).
    pub fn end_read(&mut self, number: u64, now: Duration) -> Option<Vec<Footprint>> {
        let read = self.reads.remove(&number)?;
        self.leases
            .is_live(&read.delegation, now)
            .then_some(read.concurrent)
    }

    fn note_in_reads(&mut self, change: &Footprint) {
        for read in self
            .reads
            .values_mut()
            .filter(|read| change.overlaps(&read.top))
        {
            read.concurrent.push(change.clone());
        }
    }

    // --- changes that are sent at once ---

    /// Records the start of a request with these footprints for each operation, and returns its number.
    pub fn begin_change(&mut self, footprints: Vec<Vec<Footprint>>, now: Duration) -> u64 {
        let paths = Vec::from_iter(footprints.iter().flatten().map(|it| &it.path));
        let mut delegation = None;
        if !paths.is_empty() {
            delegation = self.leases.use_for(paths, DelegationMode::Read, now);
        }
        for own in footprints.iter().flatten() {
            self.note_in_reads(own);
            for other in self.changes.values_mut() {
                if other
                    .footprints
                    .iter()
                    .flatten()
                    .any(|it| it.overlaps(&own.path))
                {
                    other.delegation = None;
                    delegation = None;
                }
            }
        }
        self.last_request += 1;
        self.changes.insert(
            self.last_request,
            PendingChange {
                footprints,
                delegation,
            },
        );
        self.last_request
    }

    /// Records the results of a request; none if it was not executed.
    pub fn end_change(
        &mut self,
        number: u64,
        ops: &[Op],
        results: &[Result<OpOutput>],
        now: Duration,
    ) {
        let Some(change) = self.changes.remove(&number) else {
            return;
        };
        let delegation = change.delegation.filter(|it| self.leases.is_live(it, now));
        for ((op, result), footprints) in ops.iter().zip(results).zip(change.footprints) {
            let Ok(output) = result else {
                continue;
            };
            if let Effect::Attrs(PosixAttrs { ctime, .. }) | Effect::ChangedAt(ctime) =
                output.effect
            {
                self.last_time = ctime;
                self.replied = (ctime, now);
            }
            let applied = delegation.as_ref().and_then(|delegation| {
                let content = content_after(&self.tree, op);
                apply(&mut self.tree, &delegation.grant, op, output, content)
            });
            if applied.is_none() {
                footprints.iter().for_each(|it| self.tree.invalidate(it));
            }
        }
    }

    /// Records that a request may still be executed at any time. No delegation of the present holder
    /// would stop it, so the client continues as a new one. Returns whether it does.
    pub fn abandon_change(&mut self, number: u64, new_holder: impl FnOnce() -> HolderId) -> bool {
        let change = self.changes.remove(&number);
        let is_visible = change.is_some_and(|it| it.footprints.iter().any(|it| !it.is_empty()));
        if is_visible {
            self.holder = new_holder();
            self.leases.end_all();
        }
        is_visible
    }

    // --- queued changes ---

    /// Queues an operation if it is certain to succeed, and returns its output.
    pub fn enqueue(
        &mut self,
        op: &Op,
        role: RequestedRole,
        delegation: &Arc<Delegation>,
        now: Duration,
    ) -> Option<OpOutput> {
        let footprints = self.footprints(op)?;
        let is_blocked = |own: &Footprint| {
            let mut dirs = self.leases.held.iter().map(|lease| lease.delegation.path());
            dirs.any(|dir| own.recalls(dir))
                || self.in_flight().any(|other| other.overlaps(&own.path))
        };
        // Behind the changes of a shard that is down, it could not be committed at a recall.
        let shard = delegation.grant.token.shard;
        let has_other_shard = self
            .queue
            .iter()
            .next()
            .is_some_and(|it| it.delegation.grant.token.shard != shard);
        if has_other_shard || self.losses.is_full() || footprints.iter().any(is_blocked) {
            return None;
        }
        let lease = self
            .leases
            .get(delegation)
            .filter(|lease| lease.is_live(now))?;
        let content = content_after(&self.tree, op);
        let time = delegation
            .leader_time(self.replied, now)
            .max(self.last_time);
        let new_id = FileId(lease.file_ids.clone().next()?);
        let predictor = Predictor {
            tree: &self.tree,
            grant: &delegation.grant,
            time,
            new_id,
            content: content.as_ref(),
        };
        let output = predictor.predict(op)?;
        let file_id = Some(new_id).filter(|id| *id == output.etag.id);
        if file_id.is_some() {
            lease.file_ids.start += 1;
            lease.is_ending = lease.file_ids.is_empty();
        }
        self.last_time = time;
        let (sent, check) = conditional(op, &self.tree);
        let dirs = footprints.iter().flat_map(|it| ancestors(&it.path));
        let dirs = Vec::from_iter(dirs.filter_map(|dir| Some(self.tree.dir(&dir)?.attrs.id)));
        if apply(
            &mut self.tree,
            &delegation.grant,
            op,
            &output,
            content.clone(),
        )
        .is_none()
        {
            footprints.iter().for_each(|it| self.tree.invalidate(it));
        }
        footprints.iter().for_each(|it| self.note_in_reads(it));
        self.queue.push(QueuedChange {
            number: self.queue.last + 1,
            op: sent,
            check,
            role,
            stamp: Stamp { time, file_id },
            output,
            footprints,
            dirs,
            content,
            delegation: delegation.clone(),
        });
        Some(output)
    }

    /// Gives up the queued changes that match, their dependants, and the cache that shows them (rule 5).
    pub fn lose(&mut self, matches: impl Fn(&QueuedChange) -> bool, cause: Error) {
        let changes = self.queue.remove(matches);
        self.stats.lost_changes += changes.len() as u64;
        self.losses.add(changes, cause);
        self.leases.end_all();
        self.tree = Tree::default();
    }
}
