//! Queues a change, or sends it and updates the cache.

use super::demand::common_dir;
use super::holder::Holder;
use crate::rpc::change::{ChangeRequest, ChangeResponse};
use crate::rpc::component::Rpc;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, GroupId, Precondition};
use dfs_proto::delegation::{DelegationMode, HolderId};
use dfs_proto::{LeaseOp, Op, OpOutput, RequestedRole};

/// A change in flight. Unless its results are recorded first, dropping it makes its outcome unknown.
struct InFlight<'a> {
    holder: &'a Holder,
    number: u64,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let new_holder = || HolderId(self.holder.rpc.env().rng.bytes16());
        if self
            .holder
            .locked(|state, _| state.abandon_change(self.number, new_holder))
        {
            self.holder.wake();
        }
    }
}

impl Holder {
    /// Queues an operation and returns its output; `None`: the caller must send it.
    pub(super) async fn try_queue(&self, op: &Op, role: RequestedRole) -> Result<Option<OpOutput>> {
        if !self.options.write_behind {
            return Ok(None);
        }
        let mut paths = inputs(op);
        let Some(dir) = paths
            .iter()
            .cloned()
            .reduce(|one, other| common_dir(one, &other))
        else {
            return Ok(None);
        };
        let Some(delegation) =
            self.locked(|state, now| state.leases.use_for(&paths, DelegationMode::Write, now))
        else {
            self.count_request(
                &if paths.len() == 1 {
                    self.dir_of(&dir)
                } else {
                    dir
                },
                DelegationMode::Write,
            );
            return Ok(None);
        };
        self.locked(|state, _| paths.retain(|path| state.tree.get(path).is_none()));
        if !paths.is_empty() {
            Box::pin(self.cached_stat(&paths)).await?;
        }
        let queued = self.wait_for(|state, now| {
            if state.queue.is_full() {
                return None;
            }
            if let Err(error) = state.losses.admit(op) {
                return Some(Err(error));
            }
            let was_due = state.queue.is_due();
            let output = state.enqueue(op, role, &delegation, now);
            let needs_sender =
                output.is_some() && !std::mem::replace(&mut state.queue.has_sender, true);
            Some(Ok((output, needs_sender, !was_due && state.queue.is_due())))
        });
        let (output, needs_sender, has_become_due) = self.in_time(queued).await??;
        if needs_sender {
            self.rpc
                .env()
                .spawn
                .spawn("write-behind", Box::pin(self.clone().send_queue()));
        } else if has_become_due {
            self.wake();
        }
        Ok(output)
    }

    /// Sends a change after those that are queued (rule 4), with the lock tokens of `rpc`.
    pub(super) async fn send_change(
        &self,
        rpc: &Rpc,
        shard: GroupId,
        change: &ChangeRequest,
    ) -> Result<ChangeResponse> {
        let ops = &change.ops;
        let started = self.locked(|state, now| {
            let footprints = ops
                .iter()
                .map(|op| state.footprints(op))
                .collect::<Option<_>>()?;
            Some((state.holder, state.begin_change(footprints, now)))
        });
        let in_flight = started.map(|(_, number)| InFlight {
            holder: self,
            number,
        });
        // Without the holder's id, the shard recalls the delegations that the change affects.
        let rpc = rpc.as_holder(started.map(|(id, _)| id));
        let sent = async {
            if !ops.iter().all(may_overtake_queue) {
                self.in_time(self.drain(|_| true)).await?;
            }
            self.send_admitted(&rpc, shard, change).await
        };
        let sent = sent.await;
        let results = sent.as_ref().map_or(&[][..], |response| &response.results);
        let mut errors = results
            .iter()
            .filter_map(|it| it.as_ref().err())
            .chain(sent.as_ref().err());
        if let Some(in_flight) = &in_flight
            && !errors.any(|error| error.may_have_happened)
        {
            self.locked(|state, now| state.end_change(in_flight.number, ops, results, now));
        }
        sent
    }

    /// Sends the operations that depend on no lost change. They may be those of several callers.
    async fn send_admitted(
        &self,
        rpc: &Rpc,
        shard: GroupId,
        change: &ChangeRequest,
    ) -> Result<ChangeResponse> {
        let refused: Vec<(usize, Error)> = self.locked(|state, _| {
            let ops = change.ops.iter().enumerate();
            ops.filter_map(|(index, op)| Some((index, state.losses.admit(op).err()?)))
                .collect()
        });
        let Some((_, error)) = refused.first() else {
            return rpc.send_to_shard(shard, change).await;
        };
        if change.atomic || refused.len() == change.ops.len() {
            return Err(error.clone());
        }
        let is_admitted = |index: &usize| refused.iter().all(|it| it.0 != *index);
        let admitted = Vec::from_iter((0..change.ops.len()).filter(is_admitted));
        let rest = change.restrict(&admitted);
        let mut response = Box::pin(rpc.send_to_shard(shard, &rest)).await?;
        for (index, error) in refused {
            response.results[index] = Err(error);
        }
        Ok(response)
    }
}

/// Returns the paths whose entries decide whether an operation succeeds; none if it is never queued.
fn inputs(op: &Op) -> Vec<DfsPath> {
    let Some(options) = op.posix_options() else {
        return Vec::new();
    };
    let names = match op {
        Op::Rename { from, to, .. } => vec![from, to],
        Op::Mkdir { path, .. } | Op::Remove { path, .. } => vec![path],
        Op::Write(write) if write.precondition == Precondition::Absent => Vec::from_iter(op.path()),
        Op::Write(_) | Op::SetAttrs { .. } if options.dir.is_none() => {
            return Vec::from_iter(op.path().cloned());
        }
        _ => Vec::new(),
    };
    names
        .into_iter()
        .flat_map(|path| path.parent().into_iter().chain([path.clone()]))
        .collect()
}

/// Returns whether an operation neither depends on queued changes nor shows a later call to other clients.
fn may_overtake_queue(op: &Op) -> bool {
    matches!(op, Op::Stage { .. } | Op::Abort(_))
        || matches!(op, Op::Lease(lease) if matches!(**lease, LeaseOp::Renew { .. } | LeaseOp::Shrink { .. }))
}
