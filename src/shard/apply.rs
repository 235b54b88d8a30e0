//! Pure: applies one command to a write batch. Called by the node for each committed entry of a
//! shard.
//!
//! Rejections are results. An error from [`apply`] itself means corruption or an unknown command:
//! the replica must stop and drop the write batch, because it cannot know what the other replicas
//! did.

use crate::delegations;
use crate::gc::{evict, expire, history, purge, released};
use crate::ops::{objects, pins};
use crate::quotas;
use crate::schema::command::{
    ApplyOutput, Command, MaintenanceProgress, MaintenanceTask, Proposal,
};
use crate::schema::records::STATE_MACHINE_VERSION;
use crate::schema::reject::StepResult;
use crate::schema::steps::{DelegationStep, TxnStep};
use crate::schema::txn_record::Transaction;
use crate::sessions;
use crate::state::changelog;
use crate::state::transactions::transactions;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::budget::USER_ENTRY_WORK_MAX;
use crate::txn::{self, merge, merge_range, split, split_range};
use dfs_core::codec;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{ShardTime, Timestamp, Uid};
use dfs_proto::OpOutput;
use dfs_proto::delegation::DelegationRequest;
use std::collections::BTreeMap;

/// The rejection of a request whose user has had its share of a log entry. It is not cached, and the
/// leader proposes the request again.
const POSTPONED: Reason = Reason::RateLimited;

/// Decodes one log entry's command and applies it to the write batch.
///
/// # Errors
/// `corrupt` for a corrupt record or a command that this build cannot decode; `failed` for an
/// unknown state machine version. After an error the write batch must not be finished.
pub fn apply_bytes(batch: &mut WriteBatch<'_>, command: &[u8]) -> Result<ApplyOutput> {
    let command: Command = codec::decode(command).map_err(|error| Error {
        message: format!("unknown command in the log: {}", error.message),
        ..error
    })?;
    let before = cfg!(debug_assertions).then(|| batch.header().clone());
    let output = apply(batch, &command)?;
    if let Some(old) = before {
        let new = batch.header();
        assert!(new.time >= old.time, "system invariant 9: time went back");
        assert!(
            new.state_machine >= old.state_machine,
            "system invariant 9: the version went back"
        );
    }
    Ok(output)
}

/// Applies one command to the write batch; see [`apply_bytes`].
pub fn apply(batch: &mut WriteBatch<'_>, command: &Command) -> Result<ApplyOutput> {
    assert!(!batch.has_new_layout(), "the batch must be finished first");
    // Replicas differ in which entries share a write batch, so none may use the paths of another.
    batch.start_budget();
    let output = run_command(batch, command)?;
    delegations::table::store_recalls(batch)?;
    Ok(output)
}

fn run_command(batch: &mut WriteBatch<'_>, command: &Command) -> Result<ApplyOutput> {
    match command {
        Command::Propose(proposal) => propose(batch, proposal),
        Command::StateMachine(version) => {
            if *version > STATE_MACHINE_VERSION {
                return Err(Error::failed(format!(
                    "the shard is being upgraded to state machine version {version}, but this \
                     build supports only up to {STATE_MACHINE_VERSION}"
                ))
                .hint("start a newer build on this node"));
            }
            // A prepared operation must be committed under the rules by which it was prepared. The
            // leader proposes the version again until it is in effect.
            let is_prepared = |(_, row): &(_, Transaction)| matches!(row, Transaction::Prepared(_));
            if !transactions(batch)?.iter().any(is_prepared) {
                let header = batch.header_mut();
                header.state_machine = header.state_machine.max(*version);
            }
            Ok(ApplyOutput::default())
        }
        Command::Split(split) => {
            change_boundary(batch, split.time, |batch| split::split(batch, split))
        }
        Command::Merge(merge) => {
            change_boundary(batch, merge.time, |batch| merge::merge(batch, merge))
        }
        Command::CountRange(time, names) => {
            change_boundary(batch, *time, |batch| split_range::begin_count(batch, names))
        }
        Command::SplitRange(split, counted) => change_boundary(batch, split.time, |batch| {
            split_range::split(batch, split, counted)
        }),
        Command::MergeRange(merge) => {
            change_boundary(batch, merge.time, |batch| merge_range::merge(batch, merge))
        }
    }
}

/// Applies a split or merge. These commands belong to no session, so no reply is cached.
fn change_boundary(
    batch: &mut WriteBatch<'_>,
    time: ShardTime,
    change: impl FnOnce(&mut WriteBatch<'_>) -> StepResult<OpOutput>,
) -> Result<ApplyOutput> {
    batch.advance_time(time);
    Ok(ApplyOutput {
        requests: vec![vec![batch.attempt(change)?]],
        ..ApplyOutput::default()
    })
}

fn propose(batch: &mut WriteBatch<'_>, proposal: &Proposal) -> Result<ApplyOutput> {
    batch.advance_time(proposal.time);
    let mut applied = ApplyOutput::default();
    let mut shares = Shares::default();
    for request in &proposal.requests {
        let run =
            |batch: &mut WriteBatch<'_>| sessions::apply_request(batch, request, proposal.wall);
        let results = shares.run(batch, request.user.uid, run)?;
        let postponed = || vec![Err(POSTPONED.into()); request.mutation.ops.len()];
        applied.requests.push(results.unwrap_or_else(postponed));
    }
    for task in &proposal.tasks {
        batch.start_budget();
        applied
            .tasks
            .push(run_maintenance(batch, task, proposal.wall)?);
    }
    for step in &proposal.steps {
        let run = |batch: &mut WriteBatch<'_>| txn::apply_step(batch, step, proposal.wall);
        let output = match charged_user(step) {
            Some(user) => {
                batch.clear_path_cache();
                let output = shares.run(batch, user, run)?;
                output.unwrap_or(Err(POSTPONED.into()))
            }
            None => {
                batch.start_budget();
                run(batch)?
            }
        };
        applied.steps.push(output);
    }
    Ok(applied)
}

/// Returns the user against whose share of a log entry a step counts.
fn charged_user(step: &TxnStep) -> Option<Uid> {
    match step {
        TxnStep::Prepare(prepare) => Some(prepare.user.uid),
        TxnStep::Delegation(step) => match &**step {
            DelegationStep::Request(user, DelegationRequest::Acquire { .. }) => Some(user.uid),
            _ => None,
        },
        _ => None,
    }
}

/// The work that each user has caused in one log entry.
#[derive(Default)]
struct Shares(BTreeMap<Uid, u64>);

impl Shares {
    /// Runs a user's request under a new budget. Returns `None` instead if that user has had its
    /// share of the entry.
    fn run<T>(
        &mut self,
        batch: &mut WriteBatch<'_>,
        user: Uid,
        run: impl FnOnce(&mut WriteBatch<'_>) -> Result<T>,
    ) -> Result<Option<T>> {
        let used = self.0.entry(user).or_default();
        if *used >= USER_ENTRY_WORK_MAX {
            return Ok(None);
        }
        let before = batch.work();
        batch.start_request_budget();
        let output = run(batch)?;
        *used += batch.work() - before;
        Ok(Some(output))
    }
}

fn run_maintenance(
    batch: &mut WriteBatch<'_>,
    task: &MaintenanceTask,
    wall: Timestamp,
) -> Result<MaintenanceProgress> {
    use MaintenanceTask as Task;
    match task {
        Task::Purge { rows, records, now } => purge::purge(batch, rows, *records, *now),
        Task::Evict(items) => evict::evict(batch, items),
        Task::DropUploads(rows) => expire::drop_uploads(batch, rows),
        Task::ClearRetentions(rows) => expire::clear_retentions(batch, rows, wall),
        Task::DropVersions(files) => expire::drop_versions(batch, files),
        Task::DropReleased { rows, records } => released::drop_released(batch, rows, *records),
        Task::DropHistory { rows, records } => history::drop_history(batch, rows, *records),
        Task::ReleaseRetained { rows, records } => history::release_retained(batch, rows, *records),
        Task::ReleaseEarly => released::release_early(batch),
        Task::Pin {
            inode,
            version,
            pin,
            user,
            release,
        } => pins::pin(batch, *inode, *version, *pin, *user, *release),
        Task::DropPins(rows) => pins::drop_pins(batch, rows),
        Task::DropLeases(rows) => expire::drop_leases(batch, rows),
        Task::PruneDirs(rows) => objects::prune_dirs(batch, rows, wall),
        Task::ExpireSessionSlots { slots } => sessions::expire(batch, *slots),
        Task::TrimChanges { upto, rows } => changelog::trim(batch, *upto, *rows),
        Task::AddIds(range) => {
            batch.add_ids(*range);
            Ok(MaintenanceProgress::default())
        }
        Task::Reconcile {
            content_checksum,
            deletions,
        } => split::reconcile(batch, *content_checksum, *deletions),
        Task::ReconcileChild {
            shard,
            content_checksum,
            deletions,
        } => split::reconcile_child(batch, *shard, *content_checksum, *deletions),
        Task::ForgetChild(shard) => split::forget_child(batch, *shard),
        Task::Quotas(task) => quotas::tasks::apply(batch, task),
    }
}
