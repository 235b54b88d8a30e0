//! Pure: inspects and validates the body of a write.

use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use dfs_core::error::{Invalid, Reason};
use dfs_core::limits::LINK_TARGET_BYTES_MAX;
use dfs_core::types::{Extensions, FileInfo, Special};
use dfs_proto::{Body, Edit};

/// Returns whether a body leaves every existing byte as it is.
pub(super) fn only_appends(body: &Body) -> bool {
    let is_append = |edit: &Edit| matches!(edit, Edit::Append(_));
    matches!(body, Body::Edit(edits) if edits.iter().all(is_append))
}

pub(crate) fn validate_special(caller: &Caller<'_>, special: &Special) -> StepResult<()> {
    match special {
        Special::Symlink(target)
            if target.is_empty() || target.len() > LINK_TARGET_BYTES_MAX || target.contains(&0) =>
        {
            reject(Reason::Invalid(Invalid::LinkTarget))
        }
        Special::CharDevice(_) | Special::BlockDevice(_) if !caller.user.admin => {
            reject(Reason::OnlyAdminCreatesDevices)
        }
        _ => Ok(()),
    }
}

/// Returns the fields of the object that a body is the copy of.
pub(crate) fn object_fields(body: &Body) -> Option<Extensions> {
    let Body::Replace { checksum, .. } = body else {
        return None;
    };
    let mut fields = Extensions::default();
    fields.set(checksum.as_ref()?);
    Some(fields)
}

/// Returns whether a file has the S3 ETag that the body sets, if it sets one.
pub(super) fn has_checksum(current: &FileInfo, body: &Body) -> bool {
    match body {
        Body::Replace {
            checksum: Some(checksum),
            ..
        } => current.attrs.extensions.get() == Some(*checksum),
        _ => true,
    }
}
