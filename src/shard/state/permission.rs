//! Pure: puts the questions of reads and changes to [`dfs_access::decide`], with what the shard's
//! records say.

use crate::schema::records::{Entry, ParentLink};
use crate::schema::reject::StepResult;
use crate::state::caller::Caller;
use crate::state::content::blobs;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use dfs_access::policy::Fact;
use dfs_access::{
    Action, Ancestors, Details, Principal, Rule, Subject, TAGS_XATTR, Target, Verdict,
};
use dfs_core::error::Result;
use dfs_store::KeyspaceRead;

/// Steps of a policy's evaluation that take as long as one unit of the work budget.
pub(crate) const STEPS_PER_UNIT: u64 = 8;
/// Group ids that are compared in one such step.
const GROUPS_PER_STEP: usize = 16;

/// Like [`dfs_access::decide`], and reads the tags of a file if a policy tests them. The caller must
/// charge the verdict's steps.
pub(crate) fn decide(
    view: &dyn KeyspaceRead,
    user: &Principal,
    action: Action,
    target: Target<'_>,
) -> Result<Verdict> {
    let file = target
        .subject
        .file()
        .filter(|_| target.ancestors.test_existing_tags());
    let xattrs = blobs::xattrs(view, file.and_then(|file| file.attrs.xattrs))?;
    let mut target = target;
    if let Some(tags) = xattrs.0.get(TAGS_XATTR) {
        target.details.values.existing_tags = Fact::Known(tags);
    }
    Ok(dfs_access::decide(user, action, &target))
}

/// Decides an action of a change, even if the caller is not checked, and charges the work.
pub(crate) fn verdict_on(
    batch: &WriteBatch<'_>,
    caller: &Caller<'_>,
    action: Action,
    target: Target<'_>,
) -> Result<Verdict> {
    let verdict = decide(batch, caller.user, action, target)?;
    // Each entry of an ancestor's ACL may be compared with all groups of the caller.
    let dirs = target.ancestors.restricted.iter();
    let entries: usize = dirs
        .map(|(_, dir)| dir.acl.as_ref().map_or(1, |acl| acl.entries().len()))
        .sum();
    let searched = entries * (1 + caller.user.groups.len() / GROUPS_PER_STEP);
    batch.charge((verdict.steps + searched as u64) / STEPS_PER_UNIT)?;
    Ok(verdict)
}

/// Like [`verdict_on`], for the subject at a location. The shard's root has none.
pub(crate) fn verdict<'l>(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    action: Action,
    location: impl Into<Option<&'l EntryLocation>>,
    subject: Subject<'_>,
    details: Details<'_>,
) -> Result<Verdict> {
    let of_root;
    let (path, ancestors) = match location.into() {
        Some(location) => (location.absolute_path(), location.ancestors()),
        None => {
            of_root = ancestors_of_root(batch.parent_link()?.as_ref());
            (batch.prefix()?.to_string(), &of_root)
        }
    };
    let path = if path.is_empty() { "/" } else { &path };
    let target = Target {
        path,
        ancestors,
        subject,
        details,
    };
    verdict_on(batch, caller, action, target)
}

/// Like [`verdict`], and rejects a checked caller who may not take the action.
pub(crate) fn require<'l>(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    action: Action,
    location: impl Into<Option<&'l EntryLocation>>,
    subject: Subject<'_>,
    details: Details<'_>,
) -> StepResult<()> {
    if caller.checked {
        verdict(batch, caller, action, location, subject, details)?.result()?;
    }
    Ok(())
}

/// Rejects a checked caller whom a verdict denies. Returns the rule that allows, if one does.
pub(crate) fn enforce(caller: &Caller<'_>, verdict: Verdict) -> StepResult<Option<Rule>> {
    match verdict.result() {
        Err(denial) if caller.checked => Err(denial.into()),
        result => Ok(result.ok()),
    }
}

/// Rejects a checked caller who may not take an action on an entry. The shard's root has no location.
pub(crate) fn authorize(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    action: Action,
    location: Option<&EntryLocation>,
    entry: &Entry,
    details: Details<'_>,
) -> StepResult<()> {
    if !caller.checked {
        return Ok(());
    }
    let dir;
    let subject = match entry {
        Entry::File { file, .. } => Subject::File(file),
        Entry::Junction { .. } => Subject::DirName,
        Entry::Dir { inode, .. } => {
            dir = batch.dir(*inode)?.inherited();
            Subject::Dir(&dir.permissions, &dir.settings)
        }
    };
    require(batch, caller, action, location, subject, details)
}

/// Returns the ancestors of the root of a shard with this link.
pub(crate) fn ancestors_of_root(link: Option<&ParentLink>) -> Ancestors {
    let mut ancestors = Ancestors::default();
    for step in link.iter().flat_map(|link| &link.dirs) {
        ancestors.enter(step.within.permissions.clone(), &step.within.settings);
    }
    ancestors
}
