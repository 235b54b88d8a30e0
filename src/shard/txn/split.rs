//! Pure: splits a directory off into a shard of its own. No tree record moves: on this shard's
//! nodes the new shard uses the records in place. It gets its own header and a copy of the session
//! slots, so both shards return the same reply to a retry. It also gets a copy of the pins, and the
//! parent notes the split, so that a running read can follow its pages. The leases below the
//! directory go to the new shard.
//!
//! # Shard-wide counters
//! The header holds a deletion count and a content checksum for the entire shard. The child's share
//! of them is unknown without reading all its records. So the child starts at 0 and counts only
//! changes. The missing amount is constant, regardless of when or on which replica it is computed.
//! The child's leader computes it once in the background, and both shards then **reconcile** their
//! headers.
//!
//! 1. A shard reconciles after its children, whose shares must first be subtracted from its own
//!    counters.
//! 2. The header of a reconciled shard matches its records, which fsck verifies.

use crate::delegations;
use crate::ops::rename::resolve_source;
use crate::quotas::boundary;
use crate::schema::command::MaintenanceProgress;
use crate::schema::cross_shard::Reattachment;
use crate::schema::delegations::DelegationCounts;
use crate::schema::history::JunctionChange;
use crate::schema::keys;
use crate::schema::payload::SplitOff;
use crate::schema::ranges::{Anchor, RangeCount};
use crate::schema::records::{
    ChildShard, DirRecord, Entry, Header, LoggedChange, ParentLink, encode,
};
use crate::schema::reject::{StepResult, corrupt_record, reject};
use crate::schema::steps::{Access, AccessKind, NewShard, Principal, Split};
use crate::schema::versioning::is_deletion_key;
use crate::state::caller::Caller;
use crate::state::changelog::{Stamp, junction_log};
use crate::state::dir_delta::DirDelta;
use crate::state::intents::{ensure_attached, ensure_no_intent_below};
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::subtree::{self, SubtreeIter};
use crate::state::write_batch::WriteBatch;
use crate::state::{changelog, entries, junctions, leases, transactions};
use crate::{read, sessions};
use bytes::Bytes;
use dfs_access::User;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, GroupId, Inode};
use dfs_proto::{Effect, OpOutput};
use dfs_store::record::record_hash;
use dfs_store::{KeyspaceRead, RecordChange};

/// The tables of which a new shard gets a copy.
const COPIED_TABLES: [u8; 6] = [
    keys::SESSION_SLOTS,
    keys::SESSION_SLOTS_BY_AGE,
    keys::EVICTED,
    keys::PINS,
    keys::SNAPSHOTS,
    keys::SNAPSHOTS_BY_AGE,
];

/// Checks against one state whether a directory can become a shard.
///
/// # Errors
/// The rejection that the command itself would get.
pub fn ensure_splittable(view: &dyn KeyspaceRead, path: &DfsPath) -> Result<()> {
    let valid = WriteBatch::new(view)?.attempt(|batch| validate(batch, path).map(drop))?;
    valid.map_err(|rejection| rejection.reason.at(path))
}

/// Returns the reattachments of the shards below a directory that is to become the shard `new`.
///
/// # Errors
/// As [`ensure_splittable`].
pub fn plan(view: &dyn KeyspaceRead, path: &DfsPath, new: GroupId) -> Result<Vec<Reattachment>> {
    let planned = WriteBatch::new(view)?.attempt(|batch| {
        let (_, found) = validate(batch, path)?;
        Ok(reattachments(batch, found.entry.inode(), new)?)
    })?;
    planned.map_err(|rejection| rejection.reason.at(path))
}

/// Resolves a directory that can become a shard.
fn validate(
    batch: &mut WriteBatch<'_>,
    path: &DfsPath,
) -> StepResult<(EntryLocation, StoredEntry)> {
    ensure_attached(batch)?;
    if resolve::is_own_root(batch, path)? {
        return reject(Reason::AlreadyShardRoot);
    }
    let (location, found) = resolve_source(batch, path)?;
    let inode = match &found.entry {
        Entry::Dir { inode, .. } => *inode,
        Entry::Junction { .. } => return reject(Reason::AlreadyShardRoot),
        Entry::File { file, .. } => return reject(Reason::NotDir { kind: file.kind() }),
    };
    // Intents stay in this shard, so none may be below the directory.
    ensure_no_intent_below(batch, inode)?;
    let children = junctions::child_rows_below(batch, inode)?;
    if children.iter().all(|(_, child)| child.reconciled) {
        Ok((location, found))
    } else {
        reject(Reason::Unreconciled)
    }
}

/// The shards below the directory keep their paths, but get `new` as their parent.
fn reattachments(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    new: GroupId,
) -> Result<Vec<Reattachment>> {
    let children = junctions::child_rows_below(batch, dir)?;
    handover(batch, &children, new)
}

/// Returns the reattachments that make `new` the parent of those of `children` that are attached.
pub(super) fn handover(
    batch: &mut WriteBatch<'_>,
    children: &[(GroupId, ChildShard)],
    new: GroupId,
) -> Result<Vec<Reattachment>> {
    let mut reattachments = Vec::new();
    for (shard, _) in children {
        let link = junctions::link_of(batch, *shard)?;
        reattachments.extend(link.map(|link| Reattachment::handover(*shard, link, new)));
    }
    Ok(reattachments)
}

/// Applies `Command::Split`.
pub(crate) fn split(batch: &mut WriteBatch<'_>, request: &Split) -> StepResult<OpOutput> {
    let shard = request.new.group;
    // The command is a duplicate.
    if let Some(child) = junctions::child_row(batch, shard)?
        && let Some(found) = resolve::find(batch, child.dir, &child.name)?
    {
        return Ok(found.entry.output(Effect::Unchanged));
    }
    let (location, found) = validate(batch, &request.path)?;
    let inode = found.entry.inode();
    let id = found.entry.id();
    let children = junctions::child_rows_below(batch, inode)?;
    let record_change = |batch: &mut WriteBatch<'_>, caller: &Caller<'_>| {
        Ok(changelog::record(
            batch,
            caller,
            id,
            &location,
            LoggedChange::Split(shard),
        ))
    };
    let (stamp, mut records) = commit(
        batch,
        request,
        request.path.as_str(),
        children,
        record_change,
    )?;
    let quotas = boundary::before_split(batch, inode, None)?;
    let moved = leases::all_below(batch, inode)?;
    records.extend(leases::split_off(batch, moved, shard)?);
    let junction = Entry::Junction { inode, id, shard };
    entries::set(batch, stamp, &location, Some(&found), Some(&junction))?;
    make_root(batch, location, inode, shard)?;
    records.extend(quotas.into_records(batch, |batch, dir| Ok(!resolve::is_own(batch, dir)?))?);
    sessions::trim_for_split(batch)?;
    let header = initial_header(batch, inode, &request.new);
    records.extend(initial_records(batch, &header)?);
    batch.split_off(SplitOff {
        group: shard,
        root: inode,
        voters: request.new.voters.clone(),
        records,
    });
    Ok(junction.output(Effect::Changed))
}

/// Commits the split of a directory or a range, logs it, and hands these children over to the new
/// shard at `prefix`. Returns their rows there.
pub(super) fn commit(
    batch: &mut WriteBatch<'_>,
    request: &Split,
    prefix: &str,
    children: Vec<(GroupId, ChildShard)>,
    record_change: impl FnOnce(&mut WriteBatch<'_>, &Caller<'_>) -> Result<Stamp>,
) -> StepResult<(Stamp, Vec<RecordChange>)> {
    let shard = request.new.group;
    let handed_over = handover(batch, &children, shard)?;
    if Reattachment::digest(&handed_over) != request.reattachments {
        return reject(Reason::PreparationOutdated);
    }
    // Snapshots tell the age of a record by its id, so the child must not issue lower ones.
    if request.new.ids.next < batch.header().ids.next {
        return reject(Reason::PreparationOutdated);
    }
    let access = Access::tree(request.path.clone(), AccessKind::Change);
    delegations::ensure_free(batch, &access)?;
    transactions::commit(batch, &request.frozen, None)?;

    let mut records = Vec::new();
    for (child, row) in children {
        batch.delete(keys::child_shard(child));
        records.push((keys::child_shard(child), Some(encode(&row))));
    }
    let user = Principal::from(User {
        uid: request.user,
        ..User::default()
    });
    let mut caller = Caller::new(&user, request.wall);
    caller.txn = request.frozen.first().map(|first| first.txn);
    let stamp = record_change(batch, &caller)?;
    let revision = stamp.revision;
    batch.put(keys::split(revision), encode(&shard));
    junction_log::record_child(batch, revision, shard, prefix, JunctionChange::Attached)?;
    for Reattachment { shard, from, .. } in handed_over {
        let path = from.as_ref().map_or(String::new(), ParentLink::prefix);
        junction_log::record_child(batch, revision, shard, &path, JunctionChange::HandedOver)?;
    }
    Ok((stamp, records))
}

/// Makes a directory that no longer counts in its parent the root of a child shard.
fn make_root(
    batch: &mut WriteBatch<'_>,
    location: EntryLocation,
    inode: Inode,
    shard: GroupId,
) -> Result<()> {
    // The upward walk now ends here, on every replica that still sees this record.
    let root = DirRecord {
        parent: inode,
        ..batch.dir(inode)?.clone()
    };
    let hash = batch.set_dir(inode, Some(root))?;
    batch.apply_delta(inode, DirDelta::checksum(hash))?;
    let child = ChildShard {
        dir: location.parent,
        name: location.name,
        root: inode,
        names: None,
        reconciled: false,
    };
    batch.put(keys::child_shard(shard), encode(&child));
    Ok(())
}

/// Returns the header of a new shard that has an entire directory.
pub(super) fn initial_header(batch: &WriteBatch<'_>, root: Inode, new: &NewShard) -> Header {
    let mut parent = batch.header().clone();
    parent.extensions.take::<Anchor>();
    parent.extensions.take::<RangeCount>();
    parent.extensions.take::<DelegationCounts>();
    Header {
        group: new.group,
        root,
        names: None,
        ids: new.ids,
        next_ids: None,
        changes_trimmed: parent.revision,
        changes_bytes: 0,
        deletions: 0,
        content_checksum: 0,
        ..parent
    }
}

/// Returns the new shard's initial records outside the tree tables.
pub(super) fn initial_records(
    batch: &mut WriteBatch<'_>,
    header: &Header,
) -> Result<Vec<RecordChange>> {
    let link = junctions::link_of(batch, header.group)?;
    let mut link = link.ok_or_else(|| corrupt_record("a new shard has no path"))?;
    link.take_range_step();
    let mut records = vec![
        (keys::header(), Some(encode(header))),
        (keys::parent_link(), Some(encode(&link))),
        (keys::unreconciled(), Some(Bytes::new())),
    ];
    for table in COPIED_TABLES.map(keys::table) {
        let rows = batch.collect(&table, &table, usize::MAX)?;
        records.extend(rows.into_iter().map(|(key, row)| (key, Some(row))));
    }
    Ok(records)
}

/// Applies `MaintenanceTask::Reconcile`: adds the share that this shard inherited in its split.
pub(crate) fn reconcile(
    batch: &mut WriteBatch<'_>,
    content_checksum: u64,
    deletions: u64,
) -> Result<MaintenanceProgress> {
    if batch.get(&keys::unreconciled())?.is_some() {
        batch.delete(keys::unreconciled());
        add_to_counters(batch, content_checksum, deletions);
    }
    Ok(MaintenanceProgress::default())
}

/// Applies `MaintenanceTask::ReconcileChild`: subtracts the same share from the parent shard.
pub(crate) fn reconcile_child(
    batch: &mut WriteBatch<'_>,
    shard: GroupId,
    content_checksum: u64,
    deletions: u64,
) -> Result<MaintenanceProgress> {
    let key = keys::child_shard(shard);
    let row = junctions::child_row(batch, shard)?;
    if let Some(row) = row.filter(|row| !row.reconciled) {
        let reconciled = ChildShard {
            reconciled: true,
            ..row
        };
        batch.put(key, encode(&reconciled));
        add_to_counters(
            batch,
            content_checksum.wrapping_neg(),
            deletions.wrapping_neg(),
        );
    }
    Ok(MaintenanceProgress::default())
}

/// Applies `MaintenanceTask::ForgetChild`.
pub(crate) fn forget_child(
    batch: &mut WriteBatch<'_>,
    shard: GroupId,
) -> Result<MaintenanceProgress> {
    if batch.get(&keys::to_destroy(shard))?.is_some() {
        batch.delete(keys::child_shard(shard));
        batch.delete(keys::to_destroy(shard));
    }
    Ok(MaintenanceProgress::default())
}

fn add_to_counters(batch: &mut WriteBatch<'_>, content_checksum: u64, deletions: u64) {
    let header = batch.header_mut();
    header.content_checksum = header.content_checksum.wrapping_add(content_checksum);
    header.deletions = header.deletions.wrapping_add(deletions);
}

/// Computes the content checksum and deletion count that a split-off shard's header lacks, for
/// `MaintenanceTask::Reconcile`. The result is the same in every state in which all child shards
/// are reconciled. Reads the entire shard.
///
/// # Errors
/// `busy` while a child shard is not reconciled; `corrupt` for a corrupt record.
pub fn inherited_counters(view: &dyn KeyspaceRead) -> Result<(u64, u64)> {
    if !junctions::all_children_reconciled(view)? {
        return Err(Reason::Unreconciled.into());
    }
    let header = read::header(view)?;
    let mut content_checksum = 0u64;
    let mut deletions = 0u64;
    let mut records = SubtreeIter::new(header.root);
    while let Some((key, value)) = records.next(view)? {
        deletions += u64::from(is_deletion_key(&key));
        if subtree::is_content(&key) {
            content_checksum = content_checksum.wrapping_add(record_hash(&key, &value));
        }
    }
    Ok((
        content_checksum.wrapping_sub(header.content_checksum),
        deletions.wrapping_sub(header.deletions),
    ))
}
