//! Pure: decides on the public ACL of an object, and says whose rights it lends.

use crate::schema::reject::StepResult;
use crate::state::caller::Caller;
use crate::state::permission::{ancestors_of_root, enforce, require, verdict};
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use dfs_access::{Action, Details, Document, DocumentKind, PublicObject, Rule, Subject, User};
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::{DfsPath, FileInfo, PolicyAction};
use dfs_proto::NewPublicAcl;

/// Returns the field that publishes a subject, if the caller may. The subject of a new content is its name.
pub(crate) fn publish(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<&EntryLocation>,
    subject: Subject<'_>,
    details: Details<'_>,
    wanted: NewPublicAcl,
) -> StepResult<PublicObject> {
    let rule = enforce(
        caller,
        verdict(batch, caller, Action::Publish, location, subject, details)?,
    )?;
    let (path, buckets) = match location {
        Some(location) => (
            location.absolute_path(),
            location.ancestors().buckets.clone(),
        ),
        None => (
            batch.prefix()?.to_string(),
            ancestors_of_root(batch.parent_link()?.as_ref()).buckets,
        ),
    };
    let author_of = |depth, kind| {
        buckets
            .iter()
            .find(|it| it.depth == depth)?
            .author(kind, &path)
    };
    let grantor = match rule {
        Some(Rule::Statement { depth, .. }) => author_of(depth, DocumentKind::Policy),
        Some(Rule::BucketAcl { depth }) => author_of(depth, DocumentKind::Acl),
        _ => None,
    };
    let end = path.match_indices('/').nth(wanted.bucket_depth.into());
    let bucket = end.and_then(|(end, _)| DfsPath::parse(&path[..end]).ok());
    Ok(PublicObject {
        acl: wanted.acl,
        bucket: bucket.ok_or(Reason::Invalid(Invalid::Payload))?,
        author: grantor.unwrap_or(caller.actor()).clone(),
    })
}

/// Replaces the ACL of `file`, which is a copy of the existing version `subject`.
pub(crate) fn replace(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    subject: Subject<'_>,
    file: &mut FileInfo,
    wanted: Option<NewPublicAcl>,
) -> StepResult<()> {
    let details = Details {
        policy_action: Some(PolicyAction::PutObjectAcl),
        ..Details::default()
    };
    let Some(wanted) = wanted else {
        file.attrs.extensions.take::<PublicObject>();
        return require(batch, caller, Action::SetXattrs, location, subject, details);
    };
    let public = publish(batch, caller, Some(location), subject, details, wanted)?;
    file.attrs.extensions.set(&public);
    ensure_read_not_forbidden(batch, caller, Some(location), subject)
}

/// Makes a published version lend the rights of `author` instead of those of the caller, who must be an
/// administrator.
pub(crate) fn set_author(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &mut FileInfo,
    author: &User,
) -> StepResult<()> {
    let details = Details::default();
    require(
        batch,
        caller,
        Action::Administer,
        location,
        Subject::Name,
        details,
    )?;
    let public = file.attrs.extensions.get::<PublicObject>();
    let public = public.filter(|_| author.groups.len() <= Document::AUTHOR_GROUPS_MAX);
    file.attrs.extensions.set(&PublicObject {
        author: author.clone(),
        ..public.ok_or(Reason::Invalid(Invalid::Payload))?
    });
    Ok(())
}

/// Rejects a caller who would evade a Deny or the key's scope by publishing what exists. As in AWS, an
/// Allow to publish needs no Allow to read.
pub(crate) fn ensure_read_not_forbidden(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<&EntryLocation>,
    subject: Subject<'_>,
) -> StepResult<()> {
    let read = verdict(
        batch,
        caller,
        Action::Read,
        location,
        subject,
        Details::default(),
    )?;
    if matches!(read.rule, Rule::Scope | Rule::Statement { .. }) {
        enforce(caller, read)?;
    }
    Ok(())
}
