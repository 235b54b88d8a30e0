//! Pure: asks what a caller may do with the versions of one name.

use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission::{self, STEPS_PER_UNIT};
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use crate::versioning::chain::VersionChain;
use dfs_access::{Action, Details, PublicObject, Rule, Subject, Superseded, Verdict};
use dfs_core::error::{AccessReason, Reason, Result};
use dfs_core::types::{FileInfo, Kind};

/// Decides an action that an operation implies, even if the caller is not checked.
pub(crate) fn implied(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    action: Action,
    location: &EntryLocation,
    subject: Subject<'_>,
) -> Result<Verdict> {
    permission::verdict(batch, caller, action, location, subject, implied_details())
}

/// Returns the details of an implied action. An owner needs no bit that a `chmod` would give.
pub(super) fn implied_details() -> Details<'static> {
    Details {
        is_implied: true,
        owner_overrides: true,
        ..Details::default()
    }
}

/// Returns whether a Deny or the credential's scope is the cause, rather than a missing right.
pub(crate) fn is_forbidden(verdict: Verdict) -> bool {
    !verdict.is_allowed() && matches!(verdict.rule, Rule::Statement { .. } | Rule::Scope)
}

/// Returns whether the caller may erase a version, or has written it and is not forbidden to.
pub(crate) fn may_withdraw(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
) -> Result<bool> {
    let verdict = implied(batch, caller, Action::Erase, location, Subject::File(file))?;
    Ok(verdict.is_allowed() || file.author == caller.user.author() && !is_forbidden(verdict))
}

/// Rejects unless the caller may erase all versions of an entry in a versioned tree. A user who creates
/// a removed name again owns the entry, but not the earlier versions.
pub(crate) fn ensure_may_erase_all(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> StepResult<()> {
    // The custodian needs no version to be read, unless a policy tests its tags.
    let may_erase_any = !location.ancestors().test_existing_tags()
        && implied(batch, caller, Action::Erase, location, Subject::Name)?.is_allowed();
    if let Some(chain) =
        VersionChain::of(entry.clone()).filter(|_| caller.checked && !may_erase_any)
    {
        for number in chain.numbers() {
            let file = chain.read(batch, number)?;
            implied(batch, caller, Action::Erase, location, Subject::File(&file))?.result()?;
        }
    }
    Ok(())
}

/// Adjusts a version that becomes the latest again because its successor is `erased`. Rejects if that
/// opens content which the caller may not read.
pub(crate) fn reinstate(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &mut FileInfo,
    erased: &FileInfo,
) -> StepResult<()> {
    let as_old = Subject::OldVersion { file, guard: file };
    let is_closed = caller.checked
        && file.kind() != Kind::DeleteMarker
        && !implied(batch, caller, Action::ReadVersion, location, as_old)?.is_allowed();
    let owner = (erased.attrs.uid, erased.attrs.gid);
    // In a versioned tree each version keeps its owner, who decides whether it is erased.
    if location.versioned_tree().is_none() {
        // A symlink has mode 0777, which would let all users read the older versions.
        if file.kind() != Kind::File {
            return reject(Reason::NotRegularFile { kind: file.kind() });
        }
        // A former owner must not get the file back. The present one gets the content, as by a
        // restore, so the caller must be able to read it.
        if owner != (file.attrs.uid, file.attrs.gid) {
            if is_closed {
                return reject(Reason::NoReadPermission);
            }
            (file.attrs.uid, file.attrs.gid) = owner;
        }
    }
    if is_closed && would_open(batch, caller, location, file)? {
        return reject(AccessReason::WouldReopenVersion);
    }
    file.attrs.extensions.take::<Superseded>();
    file.attrs.extensions.take::<PublicObject>();
    file.attrs.ctime = caller.wall;
    file.attr_changes += 1;
    Ok(())
}

/// Returns whether an old version that is closed to the caller has more readers as the current one.
fn would_open(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
) -> Result<bool> {
    let path = &location.absolute_path();
    let mut steps = 0;
    let is_public = location.ancestors().buckets.iter().any(|bucket| {
        let key = bucket.split(path).1;
        bucket
            .policy()
            .is_some_and(|it| it.may_publish(key, &mut steps))
    });
    batch.charge(steps / STEPS_PER_UNIT)?;
    let record = file.attrs.extensions.get::<Superseded>();
    Ok(is_public
        || record.is_some_and(|it| it.restricts(path, location.ancestors()))
        || implied(batch, caller, Action::Read, location, Subject::File(file))?.is_allowed())
}
