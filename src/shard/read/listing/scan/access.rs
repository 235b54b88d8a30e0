//! Pure: a scan as the access decision sees it.

use crate::read::decisions::PathAccess;
use crate::schema::records::DirRecord;
use dfs_access::{Action, Details, Subject};
use dfs_core::error::{Reason, Result};
use dfs_proto::{ScanMode, ScanRequest};

pub(super) fn action_of(mode: ScanMode) -> Action {
    match mode {
        ScanMode::Keys => Action::List,
        ScanMode::Versions { .. } | ScanMode::Subdirs => Action::ListVersions,
    }
}

/// To a policy, the digests of the listed objects are a part of the listing. `prefix` is absolute.
pub(super) fn details_of<'a>(
    request: &'a ScanRequest,
    mode: ScanMode,
    prefix: &'a str,
) -> Details<'a> {
    let mut details = Details {
        policy_action: action_of(mode).in_policies(),
        ..Details::default()
    };
    details.values.prefix = Some(prefix);
    details.values.delimiter = Some(request.delimiter.as_str()).filter(|it| !it.is_empty());
    details
}

/// Ensures that the user may list the first directory of a scan in this shard, or see it as a common prefix.
pub(super) fn ensure_may_start(
    access: PathAccess<'_>,
    request: &ScanRequest,
    mode: ScanMode,
    dir: &DirRecord,
) -> Result<()> {
    let action = action_of(mode);
    let Some(reason) = access.verdict(action, dir.inherited().subject())?.denial else {
        return Ok(());
    };
    let depth = access.ancestors.count;
    if request.top_dir().depth() < depth && access.may(action, Subject::DirName)? {
        return Ok(());
    }
    Err(access.error(as_unreadable(reason, depth)))
}

/// S3 knows no search permission, so the directory at `depth` is just as unreadable without it.
pub(super) fn as_unreadable(reason: Reason, depth: usize) -> Reason {
    match reason {
        Reason::NoSearchPermission { depth: at } if usize::from(at) == depth => {
            Reason::NoReadPermission
        }
        other => other,
    }
}
