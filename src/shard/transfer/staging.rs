//! Pure: the hidden directory in which a copied tree waits for its name.
//!
//! It is a row in the trash of the shard's root. So its records are reachable, checked and
//! referenced like any others, and a copy that its coordinator abandons is purged without further
//! ado. Giving the tree its name takes a few records, whatever its size, and cannot fail.

use crate::schema::cross_shard::Staging;
use crate::schema::keys;
use crate::schema::records::{Deleted, DirRecord, Entry, Newest, Reach, Released, decode, encode};
use crate::schema::reject::{StepResult, reject};
use crate::state::changelog::Stamp;
use crate::state::dir_delta::DirDelta;
use crate::state::trash::{self, StoredDeletion};
use crate::state::write_batch::WriteBatch;
use crate::state::{checksum, entries, resolve};
use bytes::Bytes;
use dfs_access::DirSettings;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{
    Attrs, DirOrigin, DirVersion, Extensions, FileId, FileVersion, Gid, Inode, Name, PageId,
    RecursiveStats, ShardTime, Timestamp, Uid,
};

/// A staged tree is purged after this much shard time, unless a prepared operation holds it.
pub(crate) const STAGING_TTL_MS: u64 = 15 * 60_000;

/// The due time of a staged tree that is held.
const HELD: ShardTime = ShardTime(u64::MAX);

/// Returns the name of the hidden directory, which is also that of the tree's top in it.
pub(super) fn name() -> Name {
    Name::parse("staged").expect("the literal is a valid name")
}

/// Creates an empty staging.
pub(super) fn create(batch: &mut WriteBatch<'_>) -> StepResult<Staging> {
    let inode = batch.next_inode()?;
    let id = FileId(inode.0);
    let never = Timestamp::default();
    let record = DirRecord {
        parent: batch.header().root,
        name: Some(batch.hidden_name(&name())),
        attrs: Attrs {
            id,
            uid: Uid(0),
            gid: Gid(0),
            mode: 0,
            created: never,
            ctime: never,
            mtime: never,
            xattrs: None,
            extensions: Extensions::default(),
        },
        origin: DirOrigin::Plain,
        settings: DirSettings::default(),
        version: DirVersion::first(id),
        stats: RecursiveStats::default(),
        newest: Newest::default(),
        reach: Reach::default(),
        checksum: 0,
    };
    create_dir(batch, inode, record)?;
    let header = batch.header();
    let root = header.root;
    let staging = Staging(header.next_deletion);
    let row = Deleted {
        entry: Entry::Dir { inode, id },
        at: header.time,
        due: header.time.plus_ms(STAGING_TTL_MS),
        user: None,
    };
    trash::insert(batch, root, &batch.hidden_name(&name()), &row)?;
    Ok(staging)
}

/// Stores the record of a hidden directory, which has no change row.
pub(super) fn create_dir(batch: &mut WriteBatch<'_>, inode: Inode, dir: DirRecord) -> Result<()> {
    let stamp = Stamp {
        revision: batch.header().revision,
        wall: dir.attrs.ctime,
    };
    entries::create_dir(batch, stamp, inode, dir)
}

fn find(batch: &WriteBatch<'_>, staging: Staging) -> Result<Option<StoredDeletion>> {
    let key = keys::deleted(batch.header().root, &batch.hidden_name(&name()), staging.0);
    let Some(raw) = batch.get(&key)? else {
        return Ok(None);
    };
    let row: Deleted = decode(&raw)?;
    Ok(row.is_hidden().then_some(StoredDeletion { key, raw, row }))
}

/// Returns the row of a staging that is neither held nor due, and so perhaps partly purged.
pub(super) fn open(batch: &WriteBatch<'_>, staging: Staging) -> StepResult<StoredDeletion> {
    match find(batch, staging)? {
        Some(found) if found.row.due > batch.header().time && found.row.due != HELD => Ok(found),
        _ => reject(Reason::PreparationOutdated),
    }
}

/// Returns whether one of the shard's own directories is part of a staged tree.
pub(crate) fn contains(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<bool> {
    let root = batch.header().root;
    let mut top = dir;
    while top != root && batch.dir(top)?.parent != root {
        top = batch.dir(top)?.parent;
    }
    let name = batch.hidden_name(&name());
    if top == root || batch.dir(top)?.name.as_ref() != Some(&name) {
        return Ok(false);
    }
    let prefix = keys::deletions_of(root, &name);
    let mut is_staged = false;
    batch.scan(&prefix, keys::after(&prefix).as_deref(), &mut |_, row| {
        let row: Deleted = decode(row)?;
        is_staged = row.is_hidden() && row.entry.inode() == top;
        Ok(!is_staged)
    })?;
    Ok(is_staged)
}

/// Ends a staging and returns the top of its tree, which the caller must give an entry.
pub(crate) fn take(batch: &mut WriteBatch<'_>, staging: Staging) -> StepResult<Entry> {
    let found = open(batch, staging)?;
    let dir = found.row.entry.inode();
    let top = resolve::find(batch, dir, &name())?.ok_or(Reason::PreparationOutdated)?;
    trash::take(batch, &found)?;
    checksum::replace(batch, keys::entry(dir, &name()), Some(&top.raw), None)?;
    batch.set_dir(dir, None)?;
    Ok(top.entry)
}

/// Keeps a staged tree for a prepared operation, however long that waits for its decision.
pub(crate) fn hold(batch: &mut WriteBatch<'_>, staging: Staging) -> StepResult<()> {
    let found = open(batch, staging)?;
    Ok(set_due(batch, found, HELD)?)
}

/// Ends the hold on a staged tree, and keeps it for `keep_ms` more.
pub(crate) fn release(batch: &mut WriteBatch<'_>, staging: Staging, keep_ms: u64) -> Result<()> {
    let due = batch.header().time.plus_ms(keep_ms);
    find(batch, staging)?.map_or(Ok(()), |found| set_due(batch, found, due))
}

/// Applies `TxnStep::Discard`: makes a staged tree due, unless it is held.
pub(crate) fn discard(batch: &mut WriteBatch<'_>, staging: Staging) -> Result<()> {
    let now = batch.header().time;
    match find(batch, staging)? {
        Some(found) if found.row.due != HELD => set_due(batch, found, now),
        _ => Ok(()),
    }
}

fn set_due(batch: &mut WriteBatch<'_>, found: StoredDeletion, due: ShardTime) -> Result<()> {
    let row = encode(&Deleted { due, ..found.row });
    let hash = checksum::replace(batch, found.key, Some(&found.raw), Some(row))?;
    checksum::propagate(batch, batch.header().root, DirDelta::checksum(hash))
}

/// The row that owns the pages of a version until the version itself arrives in a later piece. It
/// is a [`Released`] row whose delay starts when the staging expires, so an abandoned one is
/// dropped like any other.
pub(super) struct LoosePages {
    key: Bytes,
}

impl LoosePages {
    /// Returns the row of a staging that was created at `created`.
    pub fn of(batch: &WriteBatch<'_>, staging: Staging, created: ShardTime) -> LoosePages {
        // Other rows are numbered by an id, which is never that high.
        let at = created.plus_ms(STAGING_TTL_MS);
        let number = !staging.0;
        let key = keys::released(batch.header().root, at, number);
        LoosePages { key }
    }

    pub fn get(&self, batch: &WriteBatch<'_>) -> Result<Vec<PageId>> {
        let row = batch.get(&self.key)?.map(|row| decode::<Released>(&row));
        Ok(row.transpose()?.map_or(Vec::new(), |row| row.pages))
    }

    pub fn set(self, batch: &mut WriteBatch<'_>, pages: Vec<PageId>) -> Result<()> {
        let row = Released {
            // No reader pins a directory.
            of: Some((batch.header().root, FileVersion(0))),
            index: None,
            pages,
        };
        let row = (!row.pages.is_empty()).then(|| encode(&row));
        checksum::set_content(batch, self.key, row)
    }
}
