//! Pure: checks a request against the delegations of a shard.
//!
//! Before it runs, its paths must be outside the write delegations of others, because queued changes
//! could alter any result. After it has run, its change rows must be outside all their delegations.
//! Every change of the tree writes such a row, so that check knows nothing about operations.

use crate::delegations::conflicts::{Blockers, Search, can_reach};
use crate::delegations::writable;
use crate::schema::command::Request;
use crate::schema::delegations::{Delegation, Depth};
use crate::schema::keys;
use crate::schema::records::{ChangeRow, LoggedChange};
use crate::schema::reject::{StepResult, corrupt_record};
use crate::schema::steps::Principal;
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Revision};
use dfs_proto::delegation::{DelegationMode, HolderId};
use dfs_proto::{Address, Op, PathRole, Rejection};
use std::collections::{BTreeMap, BTreeSet};

/// Who makes a change.
#[derive(Clone, Copy)]
pub(crate) enum Sender {
    /// A client, or the shard's maintenance. The holder's own delegations permit the change.
    Local(Option<HolderId>),
    /// A cross-shard transaction, which no delegation permits. It may come from any holder.
    Transaction,
}

impl Sender {
    pub fn of(request: &Request) -> Sender {
        if request.cross_shard.participants.is_empty() {
            Sender::Local(request.mutation.extensions.get())
        } else {
            Sender::Transaction
        }
    }
}

/// The check of one request. It reads no record in a shard without delegations.
pub(crate) struct Guard<'a> {
    user: &'a Principal,
    sender: Sender,
    /// The last revision that is in `changes`, or that precedes the request.
    revision: Revision,
    /// The changed paths, each with whether only its attributes have changed.
    changes: BTreeSet<(String, bool)>,
    /// The sender's own write delegations that the request names, by fence.
    own: BTreeMap<u64, Delegation>,
}

impl<'a> Guard<'a> {
    /// Starts the check of a request that has not changed anything yet.
    pub fn new(batch: &WriteBatch<'_>, user: &'a Principal, sender: Sender) -> Guard<'a> {
        Guard {
            user,
            sender,
            revision: batch.header().revision,
            changes: BTreeSet::new(),
            own: BTreeMap::new(),
        }
    }

    fn is_own(&self, row: &Delegation) -> bool {
        matches!(self.sender, Sender::Local(holder) if row.is_held_by(self.user.uid, holder))
    }

    fn block(&self, blockers: &mut Blockers, row: &Delegation, path: &str, mode: DelegationMode) {
        blockers.add(row, path, mode, matches!(self.sender, Sender::Local(_)));
    }

    /// Rejects operations that name a path in the write delegation of another client. Must be called
    /// in an attempt.
    pub fn check_paths<'o>(
        &mut self,
        batch: &mut WriteBatch<'_>,
        ops: impl Iterator<Item = &'o Op>,
    ) -> Result<Result<(), Rejection>> {
        if batch.header().delegation_counts().write == 0 {
            return Ok(Ok(()));
        }
        let check = |batch: &mut WriteBatch<'_>| {
            let mut search = Search::new(batch.header(), DelegationMode::Write);
            let mut blockers = Blockers::default();
            for op in ops {
                for path in paths_of(batch, op)? {
                    for row in search.overlapping(batch, &path, Depth::Entry)? {
                        if self.is_own(&row) {
                            self.own.insert(row.lease.fence, row);
                        } else if !is_stage(op) && can_reach(batch, self.user, &row)? {
                            self.block(&mut blockers, &row, &path, DelegationMode::Write);
                        }
                    }
                }
            }
            blockers.recall(batch)
        };
        batch.within_budget(|batch| batch.attempt(check))
    }

    /// Notes the change rows since the last call, before a trial rolls them back.
    pub fn note_changes(&mut self, batch: &mut WriteBatch<'_>) -> Result<()> {
        if batch.header().delegation_counts().total() == 0 {
            return Ok(());
        }
        let prefix = batch.prefix()?;
        while self.revision < batch.header().revision {
            self.revision = self.revision.next();
            let row = batch.get(&keys::change(self.revision))?;
            let row = ChangeRow::decode(
                &row.ok_or_else(|| corrupt_record("a new change row is missing"))?,
            )?;
            let only_attrs = row.change == LoggedChange::Attributes;
            self.changes.extend(
                row.local_paths()
                    .map(|path| (format!("{prefix}/{path}"), only_attrs)),
            );
        }
        Ok(())
    }

    /// Rejects a request that has run, if a delegation forbids one of its changes.
    pub fn check_changes(&mut self, batch: &mut WriteBatch<'_>) -> StepResult<()> {
        self.note_changes(batch)?;
        let mut search = Search::new(batch.header(), DelegationMode::Read);
        let mut blockers = Blockers::default();
        for (path, only_attrs) in &self.changes {
            let path = path.trim_end_matches('/');
            for row in search.overlapping(batch, path, Depth::Tree)? {
                let dir = row.path.as_str().trim_end_matches('/');
                let is_inside = path.len() > dir.len() || path == dir && *only_attrs;
                if !self.is_own(&row) {
                    self.block(&mut blockers, &row, path, DelegationMode::Read);
                } else if !is_inside {
                    blockers.add_own(&row);
                }
            }
        }
        blockers.recall(batch)
    }

    /// Recalls the write delegations that their holder's request has made ineligible. The request stands.
    pub fn recall_ineligible(&self, batch: &mut WriteBatch<'_>, ops: &[Op]) -> Result<()> {
        for (fence, row) in &self.own {
            if ops.iter().any(|op| outdates_survey(op, row))
                || !writable::is_still_eligible(batch, self.user, row)?
            {
                batch.delegation_log.recalls.entry(*fence).or_default();
            }
        }
        Ok(())
    }
}

/// Returns whether an operation may change which directories of a delegation have a policy or a quota.
fn outdates_survey(op: &Op, row: &Delegation) -> bool {
    let facts = op.facts();
    let is_inside = |path: &DfsPath| path.is_at_or_below(&row.path);
    let crosses_boundary = facts.paths().any(is_inside) && !facts.paths().all(is_inside);
    matches!(facts.role, PathRole::Settings | PathRole::Restored)
        || facts.role.moves_subtree() && crosses_boundary
}

/// Returns whether an operation depends on no entry, but uses the quotas that its sender's queue needs.
fn is_stage(op: &Op) -> bool {
    matches!(op, Op::Stage { .. })
}

/// Returns the paths on whose entries the result of an operation depends.
fn paths_of(batch: &mut WriteBatch<'_>, op: &Op) -> Result<Vec<String>> {
    let facts = op.facts();
    if facts.is_continuation && matches!(op, Op::Lease(_)) {
        return Ok(Vec::new());
    }
    let mut paths = Vec::from_iter(facts.paths().map(|path| path.as_str().to_owned()));
    if let Some(Address::Entry(entry)) = facts.address
        && (facts.role != PathRole::Unchanged || is_stage(op))
    {
        let prefix = batch.prefix()?;
        let location = batch.attempt(|batch| resolve::target_entry(batch, entry))?;
        paths.extend(location.map(|it| format!("{prefix}/{}", it.path())));
    }
    Ok(paths)
}
