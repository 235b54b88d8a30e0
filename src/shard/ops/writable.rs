//! Pure: authorizes a new version of a file, and says who owns what is created under a grant.

use crate::ops::access;
use crate::schema::records::Entry;
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, permission, tags};
use crate::versioning::tree;
use dfs_access::policy::{Fact, Values};
use dfs_access::{Acls, Action, Details, Role, Rule, Subject};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{
    Attrs, ChargedTo, FileInfo, Kind, OverwriteRule, Precondition, SET_ID_BITS, Uid,
};
use dfs_proto::{AttrChanges, NewLock};
use std::borrow::Cow;

/// What a step of a write says about the new version.
#[derive(Clone, Copy)]
pub(crate) struct WriteRequest<'a> {
    pub precondition: Precondition,
    pub kind: Kind,
    /// What conditions test. An edit requests the tags that it leaves.
    pub values: Values<'a>,
    /// The attribute changes of an edit; `None`: the whole content is replaced.
    pub edit: Option<&'a AttrChanges>,
    /// As in S3, every denial comes before a failed precondition.
    pub is_object: bool,
}

impl<'a> WriteRequest<'a> {
    /// Returns that of a reservation, whose commit is checked against all conditions.
    pub fn reservation(precondition: Precondition, is_object: bool) -> Self {
        WriteRequest {
            precondition,
            kind: Kind::File,
            values: Values::CHECKED_ELSEWHERE,
            edit: None,
            is_object,
        }
    }

    /// Returns that of an object with these tags and this lock.
    pub fn object(precondition: Precondition, tags: Option<&'a [u8]>, lock: NewLock) -> Self {
        let mut values = tags::requested(tags);
        if let Some(retention) = lock.retention {
            values.retention = Fact::Known((retention.mode, retention.until));
        }
        if lock.legal_hold {
            values.legal_hold = Fact::Known(true);
        }
        WriteRequest {
            values,
            ..WriteRequest::reservation(precondition, true)
        }
    }
}

/// Returns the file at a location, if any, and the grant under which the caller writes it. Rejects
/// unless the caller may write there, and the precondition holds.
///
/// Only a regular file has content that its mode lets others change. Any other replacement amounts
/// to removing the name and creating it again.
pub(crate) fn find(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    request: WriteRequest<'_>,
) -> StepResult<(Option<StoredEntry>, Option<Grant>)> {
    let wanted = request.precondition;
    let found = resolve::find(batch, location.parent, &location.name)?;
    let entry = found.as_ref().map(|found| &found.entry);
    if entry.is_some_and(|entry| entry.file().is_none()) {
        return reject(Reason::IsDir);
    }
    let replaced = entry.filter(|_| wanted != Precondition::Absent);
    let (action, subject) = action_on(replaced, request.kind);
    if let (Action::Create, Some(entry)) = (action, replaced) {
        access::unlink(batch, caller, location, entry)?;
        access::take_over(batch, caller, location, entry)?;
    }
    let mut details = Details::from(request.values);
    // The owner may have opened the file before it became read-only.
    details.owner_overrides = caller.posix.is_some();
    let mut old_tags = None;
    if let Some((changes, file)) = request.edit.zip(subject.file()) {
        old_tags = tags::of(batch, &file.attrs)?;
        details.values = tags::requested(tags::after(changes, old_tags.as_deref()));
    }
    let verdict = permission::verdict(batch, caller, action, location, subject, details)?;
    // Linux says that a name is taken before it looks at the mode of the directory.
    if request.is_object || verdict.denial != Some(Reason::NoParentWritePermission) {
        permission::enforce(caller, verdict)?;
    }
    if entry.is_some()
        && wanted.supersedes()
        && location.settings().overwrite == OverwriteRule::Conditional
    {
        return reject(Reason::PreconditionRequired);
    }
    access::precondition(batch, caller, location, wanted, entry)?;
    tree::ensure_writable(caller, location)?;
    let rule = permission::enforce(caller, verdict)?;
    if old_tags.is_some() || matches!(details.values.request_tags, Fact::Known(_)) {
        tags::authorize(batch, caller, Some(location), subject, details)?;
    }
    Ok((found, Grant::of(rule, caller, location)))
}

/// Rejects unless the caller may still add content to an upload.
pub(crate) fn continue_upload(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<()> {
    let found = resolve::find(batch, location.parent, &location.name)?;
    let (action, subject) = action_on(found.as_ref().map(|found| &found.entry), Kind::File);
    let details = access::as_if_open();
    let writable = access::require(batch, caller, action, location, subject, details);
    unless_replaceable(batch, caller, location, writable)
}

/// Lifts the denial of an upload if the caller may remove the file and create another. A move by a
/// copy does that in one request, after its upload.
pub(crate) fn unless_replaceable(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    writable: StepResult<()>,
) -> StepResult<()> {
    if !matches!(&writable, Err(OpError::Rejected(why)) if why.reason.code() == Code::Denied) {
        return writable;
    }
    let Some(found) = resolve::find(batch, location.parent, &location.name)? else {
        return writable;
    };
    let action = Action::Create;
    let details = access::as_if_open();
    let replaceable = access::unlink(batch, caller, location, &found.entry)
        .and_then(|()| access::require(batch, caller, action, location, Subject::Name, details));
    match replaceable {
        Err(OpError::Rejected(_)) => writable,
        other => other,
    }
}

fn action_on(replaced: Option<&Entry>, new: Kind) -> (Action, Subject<'_>) {
    match replaced.and_then(Entry::file) {
        Some(file) if (file.kind(), new) == (Kind::File, Kind::File) => {
            (Action::Write, Subject::File(file))
        }
        _ => (Action::Create, Subject::Name),
    }
}

/// Returns those changes of a write that apply to an existing file. As with the mode of open(2), the
/// file keeps its permissions, unless it is the caller's and the caller may set them.
pub(crate) fn changes_of<'c>(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
    changes: &'c AttrChanges,
) -> Result<Cow<'c, AttrChanges>> {
    let mut applies_all = caller.counts_as_owner(&file.attrs);
    if applies_all && attrs::sets_permissions(changes) {
        let action = Action::SetPermissions;
        let subject = Subject::File(file);
        applies_all =
            permission::verdict(batch, caller, action, location, subject, Details::default())?
                .is_allowed();
    }
    Ok(if applies_all {
        Cow::Borrowed(changes)
    } else {
        Cow::Owned(of_content(changes))
    })
}

/// Returns the changes that only describe a content.
fn of_content(changes: &AttrChanges) -> AttrChanges {
    AttrChanges {
        mtime: changes.mtime,
        xattrs: changes.xattrs.clone(),
        source: changes.source.clone(),
        ..AttrChanges::default()
    }
}

/// An Allow or a bucket's ACL, without which the caller could not write.
#[derive(Clone, Copy)]
pub(crate) struct Grant {
    /// The owner of new entries: that of the bucket, or the caller in the caller's own directory.
    pub owner: Uid,
}

impl Grant {
    /// Returns the grant, if the rule that has allowed a change is one.
    pub fn of(rule: Option<Rule>, caller: &Caller<'_>, location: &EntryLocation) -> Option<Grant> {
        let depth = rule?.granting_bucket()?;
        let ancestors = location.ancestors();
        let bucket = ancestors.buckets.iter().find(|it| it.depth == depth)?;
        let owner = if ancestors.parent.uid == caller.user.uid {
            caller.user.uid
        } else {
            bucket.owner
        };
        Some(Grant { owner })
    }

    /// Returns those changes that apply to a new entry. It must not run as its owner, nor stay
    /// writable for the caller after the grant has ended.
    pub fn limit(location: &EntryLocation, changes: &AttrChanges) -> AttrChanges {
        let mut mode = changes.mode;
        mode.set &= !SET_ID_BITS;
        // It does not get the requested ACL, whose mask must not become the rights of its group.
        if let Some(change) = &changes.acls
            && let Ok((acls, _)) = change.apply(Kind::Dir, Acls::default(), mode.set)
        {
            mode.set = acls.plain_mode(mode.set);
        }
        AttrChanges {
            mode,
            umask: changes.umask | 0o022 & !location.parent_permissions().plain_mode(),
            ..of_content(changes)
        }
    }
}

/// Gives a new entry another owner than its creator, and the group of its directory.
pub(crate) fn give_to(owner: Uid, location: &EntryLocation, attrs: &mut Attrs) {
    attrs.uid = owner;
    attrs.gid = location.parent_permissions().gid;
}

/// Lets another user's entry count against the quota of a caller who has signed in.
pub(crate) fn charge_caller(caller: &Caller<'_>, attrs: &mut Attrs) {
    if caller.user.role == Role::User && caller.user.uid != attrs.uid {
        attrs.extensions.set(&ChargedTo(caller.user.uid));
    }
}
