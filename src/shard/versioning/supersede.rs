//! Pure: adds a version or a delete marker to a name, and drops the versions that this replaces.

use crate::links;
use crate::schema::links::clear_links;
use crate::schema::records::{Displaced, OldVersion};
use crate::schema::reject::{StepResult, reject};
use crate::schema::usage::{VersionBytes, counted_bytes};
use crate::state::caller::Caller;
use crate::state::permission::STEPS_PER_UNIT;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, versions};
use crate::versioning::chain::{ChainRow, VersionChain};
use crate::versioning::{markers, object_lock, rights};
use dfs_access::{Acls, Superseded};
use dfs_core::error::{Result, VersioningReason};
use dfs_core::limits::HISTORY_VERSIONS_MAX;
use dfs_core::types::{
    Attrs, ChargedTo, Content, ETag, FileId, FileInfo, FileVersion, Inode, Kind, VersionHistory,
};

/// Old versions that one write drops at most. It adds one, so a file catches up with a lowered
/// limit even before maintenance drops the rest.
const WRITE_DROPS_MAX: u32 = 4;
/// The age from which its author can no longer discard a version. A mount keeps one an hour anyway.
const DISCARD_AGE_MS_MAX: i64 = 3_600_000;

/// A version that is about to become the latest of its name.
pub(crate) struct NewVersion {
    pub inode: Inode,
    pub file: FileInfo,
    /// See [`OldVersion::unseen`], which its predecessor gets.
    pub is_blind: bool,
    /// It gets the id `null`, and erases the version that has it, unless that is another user's.
    pub is_null: bool,
    /// The bytes that it has unchanged from its predecessor.
    pub shared_bytes: u64,
}

/// Turns the latest of the `previous` versions into an old one, and returns the chain to store.
pub(crate) fn push(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    previous: Option<VersionChain>,
    new: NewVersion,
) -> StepResult<VersionChain> {
    let NewVersion {
        inode, mut file, ..
    } = new;
    let settings = location.settings();
    let history = previous
        .as_ref()
        .map(|chain| chain.latest.history())
        .unwrap_or_default();
    if settings.versioning.is_some() {
        let history = VersionHistory {
            null: new.is_null.then_some(file.version).or(history.null),
            may_be_locked: history.may_be_locked
                || file.retention().is_some()
                || file.has_legal_hold(),
        };
        file.attrs.extensions.set(&history);
    }
    let mut chain = VersionChain {
        inode,
        old_versions: 0,
        latest: file,
    };
    let Some(previous) = previous else {
        return Ok(chain);
    };
    let is_removal =
        chain.latest.kind() == Kind::DeleteMarker && previous.latest.kind() != Kind::DeleteMarker;
    let displaced = Displaced {
        by: caller.user.author(),
        bytes: counted_bytes(&previous.latest).saturating_sub(new.shared_bytes),
    };
    append(
        batch,
        location,
        previous,
        &mut chain,
        new.is_blind,
        displaced,
    )?;

    // That version may have expired while the file was in `lost+found`.
    if let Some(null) = history.null.filter(|_| new.is_null)
        && let Some(OldVersion { file: replaced, .. }) = versions::find(batch, inode, null)?
        && rights::may_withdraw(batch, caller, location, &replaced)?
    {
        object_lock::ensure_unlocked(batch, caller.wall, &replaced)?;
        chain.erase(batch, &replaced)?;
    }
    if let Some(discarded) = discarded(batch, caller, &chain)?
        && rights::may_withdraw(batch, caller, location, &discarded)?
    {
        chain.erase(batch, &discarded)?;
    }
    let count = chain.old_versions;
    if settings.versioning.is_none() {
        chain.old_versions -= versions::drop_expired(
            batch,
            inode,
            count,
            &chain.latest,
            &settings,
            WRITE_DROPS_MAX,
        )?;
    } else if count >= HISTORY_VERSIONS_MAX && !is_removal {
        return reject(VersioningReason::TooManyVersions);
    }
    Ok(chain)
}

/// Stores the latest of the `previous` versions as an old one of `chain`.
fn append(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    previous: VersionChain,
    chain: &mut VersionChain,
    unseen: bool,
    displaced: Displaced,
) -> Result<()> {
    let kinds = [previous.latest.kind(), chain.latest.kind()];
    let has_content = kinds[0] != Kind::DeleteMarker;
    // Another kind does not inherit the mode that has guarded the old versions.
    if kinds[0] != kinds[1] && !kinds.contains(&Kind::DeleteMarker) {
        previous.narrow_before(batch, &previous.latest, usize::MAX)?;
    }
    let mut old = OldVersion {
        file: previous.latest,
        superseded: batch.header().time,
        unseen,
        displaced,
    };
    if location.versioned_tree().is_some() {
        let mut sums =
            versions::version_bytes(batch, chain.inode, previous.old_versions, &old.file)?;
        sums.add(&old);
        chain.latest.attrs.extensions.set(&sums);
    }
    old.file.attrs.extensions.take::<VersionBytes>();
    if has_content {
        let path = &location.absolute_path();
        let mut steps = 0;
        let record = Superseded::at(path, location.ancestors(), &mut steps);
        batch.charge(steps / STEPS_PER_UNIT)?;
        old.file.attrs.extensions.set(&record);
    }
    old.file.attrs.extensions.take::<VersionHistory>();
    clear_links(&mut old.file);
    versions::pass_on_gaps(previous.old_versions, &mut old.file, &mut chain.latest);
    versions::put_old(batch, chain.inode, &old);
    chain.old_versions = previous.old_versions + 1;
    Ok(())
}

/// Returns the old version that a mount's write asks to drop, if it may.
fn discarded(
    batch: &WriteBatch<'_>,
    caller: &Caller<'_>,
    chain: &VersionChain,
) -> Result<Option<FileInfo>> {
    let new = &chain.latest;
    let etag = caller.posix.and_then(|options| options.discards);
    let Some(etag) = etag.filter(|_| new.kind() != Kind::DeleteMarker) else {
        return Ok(None);
    };
    let may_go = |OldVersion { file, unseen, .. }: &OldVersion| {
        let now = caller.wall.wall_time();
        let then = file.committed().wall_time();
        let is_recent = now.0.saturating_sub(then.0) < DISCARD_AGE_MS_MAX;
        let is_own = file.etag() == etag && file.author == caller.user.author();
        let lives_on = file.content == Content::Empty || file.generation() == new.generation();
        let is_unlocked = object_lock::ensure_unlocked(batch, caller.wall, file).is_ok();
        is_own && is_recent && lives_on && !unseen && is_unlocked
    };
    let old = versions::find(batch, chain.inode, etag.version)?;
    Ok(old.filter(may_go).map(|old| old.file))
}

/// Adds a delete marker to a name in a versioned tree, and returns the marker's ETag. The marker has
/// the owner and mode of its predecessor, which go on guarding the old versions.
pub(crate) fn add_marker(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    is_null: bool,
) -> StepResult<ETag> {
    let mut found = VersionChain::find(batch, location)?;
    if let Some((ChainRow::Entry(stored), _)) = &found
        && stored.entry.is_linked()
    {
        links::separate_for_removal(batch, caller, location, &stored.entry)?;
        found = VersionChain::find(batch, location)?;
    }
    let (row, previous) = found.unzip();
    let (inode, version, attrs) = match &previous {
        Some(VersionChain { inode, latest, .. }) => {
            let mut attrs = Attrs {
                uid: latest.attrs.uid,
                gid: latest.attrs.gid,
                ..attrs::new(caller, latest.attrs.id, latest.attrs.mode)
            };
            if let Some(charged) = latest.attrs.extensions.get::<ChargedTo>() {
                attrs.extensions.set(&charged);
            }
            Acls::of(&latest.attrs).store_in(&mut attrs);
            (
                *inode,
                versions::number_after(latest.version, latest),
                attrs,
            )
        }
        None => {
            let inode = batch.next_inode()?;
            (
                inode,
                FileVersion(1),
                attrs::new(caller, FileId(inode.0), 0o644),
            )
        }
    };
    let file = FileInfo {
        attrs,
        version,
        incarnation: batch.header().incarnation,
        attr_changes: 0,
        author: caller.user.author(),
        rewritten: None,
        size: 0,
        content_hash: None,
        content: Content::DeleteMarker,
    };
    let etag = file.etag();
    let new = NewVersion {
        inode,
        file,
        is_blind: true,
        shared_bytes: 0,
        is_null,
    };
    let chain = push(batch, caller, location, previous, new)?;
    if let Some(row) = row {
        batch.usage_log.is_removal = true;
        row.remove(batch, caller, location, Some(&chain.latest))?;
    }
    markers::insert(batch, location, chain.into_entry())?;
    Ok(etag)
}
