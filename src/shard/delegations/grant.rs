//! Pure: applies `TxnStep::Delegation`, which grants, renews, recalls and ends delegations.

use crate::delegations::conflicts::{Search, ensure_free, may};
use crate::delegations::{table, writable};
use crate::schema::delegations::{
    DELEGATED_PATH_BYTES_MAX, Delegation, DelegationEvent, Depth, ROWS, revoked_key,
};
use crate::schema::leases::Lease;
use crate::schema::records::{Entry, decode};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::schema::steps::{DelegationStep, Principal, TxnOutput};
use crate::schema::versioning::VersionStats;
use crate::state::intents::{ensure_attached, ensure_no_intent_below};
use crate::state::write_batch::{ResolvedDir, WriteBatch};
use crate::state::{leases, resolve};
use dfs_access::Action;
use dfs_core::codec;
use dfs_core::error::{Invalid, Reason, Result};
use dfs_core::types::{ChunkHash, DfsPath, Inode, ShardTime, Timestamp, Uid};
use dfs_proto::Rejection;
use dfs_proto::delegation::{
    DELEGATION_TTL_MS, Declined, DelegationGrant, DelegationMode, DelegationRequest,
    DelegationResponse, DelegationToken, TreeValidator,
};
use dfs_store::KeyspaceRead;
use std::ops::Range;
use std::sync::Arc;

/// Delegations of one shard, and of one user in it. One log entry may recall them all, and each is
/// renewed every second.
const DELEGATIONS_MAX: u32 = 8_192;
const USER_DELEGATIONS_MAX: u32 = 2_048;
/// File ids of one write delegation: some seconds of creates.
const FILE_IDS: u64 = 32_768;
/// With fewer ids left, a grant takes no more than an ordinary request could, so that grants cannot
/// use them up before the shard has its next range.
const SCARCE_IDS: u64 = 1 << 24;
const FILE_IDS_IF_SCARCE: u64 = 64;
/// A write delegation is renewed for this long after its recall, to commit its queue on a slow link.
const DRAIN_MS_MAX: u64 = 20_000;

const DECLINED: DelegationResponse = DelegationResponse::Declined(Declined::Directory);

/// Applies one step.
pub(crate) fn apply(
    batch: &mut WriteBatch<'_>,
    step: &DelegationStep,
    wall: Timestamp,
) -> StepResult<TxnOutput> {
    match step {
        DelegationStep::Request(user, request) => {
            return serve(batch, user, request, wall).map(TxnOutput::Delegation);
        }
        DelegationStep::Recall(access) => ensure_free(batch, access)?,
        DelegationStep::Revoke => revoke_recalled(batch)?,
    }
    Ok(TxnOutput::Applied)
}

/// Tries a step at shard time `now`. Returns its outcome if it changes nothing, and so needs no log
/// entry.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn outcome_without_change(
    view: &dyn KeyspaceRead,
    step: &DelegationStep,
    now: ShardTime,
) -> Result<Option<Result<TxnOutput, Rejection>>> {
    let mut batch = WriteBatch::new(view)?;
    batch.advance_time(now);
    let outcome = batch.attempt(|batch| apply(batch, step, Timestamp::default()))?;
    table::store_recalls(&mut batch)?;
    Ok((batch.bytes() == 0).then_some(outcome))
}

/// Returns the delegation that a user's token names, even an expired one.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn find_held(
    view: &dyn KeyspaceRead,
    user: Uid,
    token: &DelegationToken,
) -> Result<Option<Delegation>> {
    Ok(table::find(view, token.fence)?.filter(|row| row.lease.belongs_to(user, token.id)))
}

fn serve(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    request: &DelegationRequest,
    wall: Timestamp,
) -> StepResult<DelegationResponse> {
    match request {
        DelegationRequest::Acquire {
            path,
            id,
            holder,
            mode,
        } => {
            let wanted = Delegation {
                path: path.clone(),
                dir: Inode(0),
                mode: *mode,
                lease: Lease {
                    id: *id,
                    user: user.uid,
                    fence: 0,
                    expires: batch.header().time.plus_ms(DELEGATION_TTL_MS),
                },
                holder: *holder,
                rights: rights_of(user),
                granted: wall,
                recalled: None,
                file_ids: 0..0,
                sequence: 0,
                quota_dirs: Vec::new(),
            };
            acquire(batch, user, wanted)
        }
        DelegationRequest::Renew(token) => {
            let Some(mut row) = find_held(batch, user.uid, token)? else {
                return Ok(DECLINED);
            };
            Ok(renew(batch, user, &mut row)?.map_or(DECLINED, DelegationResponse::Renewed))
        }
        DelegationRequest::Return(token) => {
            if let Some(row) = find_held(batch, user.uid, token)? {
                table::remove(batch, &row, DelegationEvent::Returned)?;
            } else if table::find_revoked(batch, user.uid, token)?.is_some() {
                batch.delete(revoked_key(token.fence));
            }
            Ok(DelegationResponse::Returned)
        }
        DelegationRequest::AwaitRecall(_) => reject(Reason::Invalid(Invalid::Payload)),
    }
}

/// Completes and stores `row`, unless something speaks against it.
fn acquire(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    mut row: Delegation,
) -> StepResult<DelegationResponse> {
    let path = &row.path;
    if path.is_snapshot_path() || path.as_str().len() > DELEGATED_PATH_BYTES_MAX {
        return Ok(DelegationResponse::Declined(Declined::Subtree));
    }
    let dir = match resolve_dir(batch, path) {
        Ok(dir) => dir,
        Err(OpError::Rejected(why)) if why.reason != Reason::WrongShard => return Ok(DECLINED),
        other => return other.map(|_| DECLINED),
    };
    match may(batch, user, Action::List, path, dir.inode)? {
        Some(true) => {}
        Some(false) => return Ok(DECLINED),
        None => return Ok(DelegationResponse::Declined(Declined::Subtree)),
    }
    let record = batch.dir(dir.inode)?;
    let below = record.version_stats();
    // The shards below may still grant delegations.
    if record.stats.junctions > 0 || below.buckets > 0 {
        return Ok(DECLINED);
    }
    let mut search = Search::new(batch.header(), DelegationMode::Read);
    let others = search.overlapping(batch, path.as_str(), Depth::Tree)?;
    if let Some(earlier) = others.iter().find(|it| is_same_request(it, &row)) {
        row = Delegation {
            granted: row.granted,
            ..earlier.clone()
        };
        let validator = renew(batch, user, &mut earlier.clone())?;
        return Ok(validator.map_or(DECLINED, |it| granted(batch, user, row, it, below)));
    }
    if let Some(declined) = objection(batch, user, &row, &dir, &others)? {
        return Ok(DelegationResponse::Declined(declined));
    }
    if row.mode == DelegationMode::Write {
        let Some(quota_dirs) = writable::survey(batch, dir.inode)? else {
            return Ok(DECLINED);
        };
        row.file_ids = take_file_ids(batch)?;
        row.quota_dirs = quota_dirs;
    }
    row.dir = dir.inode;
    row.lease.fence = leases::next_fence(batch);
    table::insert(batch, &row)?;
    let validator = validator(batch, user, &dir)?;
    Ok(granted(batch, user, row, validator, below))
}

fn take_file_ids(batch: &mut WriteBatch<'_>) -> StepResult<Range<u64>> {
    let header = batch.header();
    let ranges = header.next_ids.iter().chain([&header.ids]);
    let ids_left: u64 = ranges.map(|it| it.end.saturating_sub(it.next)).sum();
    let count = if ids_left < SCARCE_IDS {
        FILE_IDS_IF_SCARCE
    } else {
        FILE_IDS
    };
    batch.next_ids(count).map(|first| first..first + count)
}

fn is_same_request(one: &Delegation, other: &Delegation) -> bool {
    one.lease.belongs_to(other.lease.user, other.lease.id)
        && (&one.path, one.mode, one.holder) == (&other.path, other.mode, other.holder)
}

/// Resolves a directory that no undecided transaction may change.
fn resolve_dir(batch: &mut WriteBatch<'_>, path: &DfsPath) -> StepResult<Arc<ResolvedDir>> {
    ensure_attached(batch)?;
    let dir = if resolve::is_own_root(batch, path)? {
        resolve::root_dir(batch)?
    } else {
        let location = resolve::locate(batch, path)?.ok_or(Reason::WrongShard)?;
        match resolve::find(batch, location.parent, &location.name)?.map(|it| it.entry) {
            Some(Entry::Dir { inode, .. }) => location.enter(batch, inode)?,
            Some(Entry::Junction { .. }) => return reject(Reason::WrongShard),
            _ => return reject(Reason::NoSuchEntry),
        }
    };
    ensure_no_intent_below(batch, dir.inode)?;
    Ok(dir)
}

/// Returns why a delegation is not granted. `others` are those that overlap it.
fn objection(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    wanted: &Delegation,
    dir: &ResolvedDir,
    others: &[Delegation],
) -> Result<Option<Declined>> {
    let header = batch.header();
    let record = table::user_record(batch, user.uid)?;
    let is_write = wanted.mode == DelegationMode::Write;
    let mut conflicts = others.iter().filter(|it| {
        if it.is_held_by(user.uid, Some(wanted.holder)) {
            // The holder would keep what it has cached with its former rights.
            it.rights != wanted.rights
        } else {
            is_write || it.mode == DelegationMode::Write
        }
    });
    if header.time < record.penalty_until
        || header.delegation_counts().total() >= DELEGATIONS_MAX
        || record.delegations >= USER_DELEGATIONS_MAX
        || conflicts
            .clone()
            .any(|it| wanted.path.is_at_or_below(&it.path))
    {
        return Ok(Some(Declined::Subtree));
    }
    if conflicts.next().is_some() || table::is_contended(batch, &wanted.path, wanted.mode)? {
        return Ok(Some(Declined::Directory));
    }
    if is_write {
        writable::objection(batch, user, dir)
    } else {
        Ok(None)
    }
}

fn granted(
    batch: &WriteBatch<'_>,
    user: &Principal,
    row: Delegation,
    validator: TreeValidator,
    below: VersionStats,
) -> DelegationResponse {
    DelegationResponse::Granted(Box::new(DelegationGrant {
        token: DelegationToken {
            shard: batch.header().group,
            path: row.path,
            id: row.lease.id,
            fence: row.lease.fence,
        },
        validator,
        file_ids: row.file_ids,
        time: row.granted,
        incarnation: batch.header().incarnation,
        // An attachment owns no entries: its mount acts as root.
        uid: if user.uid.is_attachment() {
            Uid(0)
        } else {
            user.uid
        },
        gid: user.gid,
        is_admin: user.admin,
        has_admin_dirs: below.admin_dirs > 0,
    }))
}

/// Extends a delegation. Returns `None` if it is declined.
fn renew(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    row: &mut Delegation,
) -> Result<Option<TreeValidator>> {
    let now = batch.header().time;
    let is_write = row.mode == DelegationMode::Write;
    let may_continue = row
        .recalled
        .is_none_or(|at| is_write && now.since(at) < DRAIN_MS_MAX);
    if !row.is_in_force(now) || !may_continue || row.rights != rights_of(user) {
        return Ok(None);
    }
    let may_list = may(batch, user, Action::List, &row.path, row.dir)? == Some(true);
    let Some(dir) = resolve::live_dir(batch, row.dir)?.filter(|_| may_list) else {
        return Ok(None);
    };
    // The holder may have moved a bucket here, and other clients may have used up a quota.
    if batch.dir(row.dir)?.version_stats().buckets > 0
        || is_write && !writable::is_still_eligible(batch, user, row)?
    {
        batch
            .delegation_log
            .recalls
            .entry(row.lease.fence)
            .or_default();
    }
    row.lease.expires = now.plus_ms(DELEGATION_TTL_MS);
    table::update(batch, row);
    validator(batch, user, &dir).map(Some)
}

fn revoke_recalled(batch: &mut WriteBatch<'_>) -> Result<()> {
    for (_, row) in batch.collect(&ROWS, &ROWS, usize::MAX)? {
        let row: Delegation = decode(&row)?;
        if row
            .revocable_at()
            .is_some_and(|at| at <= batch.header().time)
        {
            table::remove(batch, &row, DelegationEvent::Revoked)?;
        }
    }
    Ok(())
}

fn rights_of(user: &Principal) -> u64 {
    codec::with_encoded(&(&user.user, &user.scope), xxhash_rust::xxh3::xxh3_64)
}

/// Every change row at or below a directory raises its newest revision, except for its own rename,
/// which sets its ctime. The subtree checksum would let a user test a guess of private data.
fn validator(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    dir: &ResolvedDir,
) -> Result<TreeValidator> {
    let shard = (batch.header().group, batch.header().incarnation);
    let record = batch.dir(dir.inode)?;
    let identity = (dir.inode, record.attrs.id, record.attrs.ctime);
    let state = (
        shard,
        identity,
        record.newest.revision,
        dir.policy,
        dir.ancestors.ceilings,
        &user.user,
    );
    let hash = codec::with_encoded(&state, ChunkHash::of).0;
    Ok(TreeValidator(
        *hash.first_chunk().expect("a hash has 32 bytes"),
    ))
}
