//! The denials that do not come from mode bits, with the wording of each.

use crate::values::{KeyAction, PolicyAction};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Why an action is denied. Sent by position: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessReason {
    /// The path is outside the prefix of the access key.
    OutsidePrefix,
    /// The scope of the access key lacks this action.
    NotInScope(KeyAction),
    /// A Deny of a bucket policy applies. Statements are numbered from 1.
    PolicyDenies {
        action: PolicyAction,
        statement: u16,
    },
    /// Evaluating the bucket policy takes too many steps.
    PolicyTooCostly,
    /// The request has no signature, and nothing opens its path to the public.
    NotPublic,
    /// An administrator's ceiling forbids public access.
    PublicAccessForbidden,
    /// An administrator's ceiling forbids snapshots.
    SnapshotsForbidden,
    /// An administrator's ceiling forbids compliance mode.
    ComplianceForbidden,
    /// The retention is longer than an administrator's ceiling.
    RetentionAboveCeiling { ms_max: u64 },
    /// The trash time is longer than an administrator's ceiling.
    TrashAboveCeiling { ms_max: u64 },
    /// The operation would change an administrator's setting, or take its path from it.
    SetByAdmin,
    /// Deleting the key `d/` would drop the settings or permissions of its directory.
    HasOwnSettings,
    /// The bucket's public access block forbids it.
    PublicAccessBlocked,
    /// A rename would move a path below which all access is recorded.
    AuditedPath,
    /// The user is no administrator.
    OnlyAdmin,
    /// The user is neither an administrator nor in the group `object-lock`.
    NotInLockGroup,
    /// No lifecycle rules are in force at the path, or they cannot take this action.
    NoLifecycleRules,
    /// The user could not reach the old version where it was superseded.
    VersionWasPrivate,
    /// The version that would become current is one that the user may not read.
    WouldReopenVersion,
    /// An administrator has set the legal hold.
    HeldByAdmin,
    /// The rules at the new name could open a file that the user may not read.
    MoveWouldOpen,
    /// The directory has bucket documents, and would get another parent.
    OnlyAdminMovesBuckets,
    /// The policy of the session does not allow the action, or denies it.
    SessionPolicy,
    /// The session has expired, or the CA under which it was issued has been replaced.
    SessionExpired,
}

impl AccessReason {
    pub(super) fn message(self) -> String {
        let why = match self {
            Self::OutsidePrefix => "the access key is limited to another path",
            Self::NotInScope(action) => {
                &format!("the access key lacks the action `{}`", action.name())
            }
            Self::PolicyDenies { action, statement } => &format!(
                "the bucket policy denies {} in statement {statement}",
                action.name()
            ),
            Self::PolicyTooCostly => "the bucket policy takes too long to evaluate for this path",
            Self::NotPublic => "it is not public",
            Self::PublicAccessForbidden => "an administrator has forbidden public access here",
            Self::SnapshotsForbidden => "an administrator has forbidden snapshots here",
            Self::ComplianceForbidden => "an administrator has forbidden compliance mode here",
            Self::RetentionAboveCeiling { ms_max } => &format!(
                "an administrator has limited retentions to {} here",
                duration(ms_max)
            ),
            Self::TrashAboveCeiling { ms_max } => &format!(
                "an administrator has limited the trash time to {} here",
                duration(ms_max)
            ),
            Self::SetByAdmin => "this would change, move or drop an administrator's setting",
            Self::HasOwnSettings => "the directory has settings or permissions of its own",
            Self::PublicAccessBlocked => "the bucket's public access block forbids it",
            Self::AuditedPath => "a path at or below it is audited, so it cannot be renamed",
            Self::OnlyAdmin => "only an administrator may do this",
            Self::NotInLockGroup => {
                "only administrators and the group object-lock may configure Object Lock"
            }
            Self::NoLifecycleRules => "no lifecycle rules are in force here",
            Self::VersionWasPrivate => "the version was replaced while the file was private",
            Self::WouldReopenVersion => "a version that you may not read would become current",
            Self::HeldByAdmin => "an administrator has set the legal hold",
            Self::MoveWouldOpen => "the new name could open a file that you may not read",
            Self::OnlyAdminMovesBuckets => "a bucket with settings must stay in its directory",
            Self::SessionPolicy => "the policy of the session does not allow it",
            Self::SessionExpired => "the session has expired",
        };
        format!("permission denied ({why})")
    }

    pub(super) fn hint(self) -> &'static str {
        match self {
            Self::OutsidePrefix | Self::NotInScope(_) => "use another key, or an identity",
            Self::SessionPolicy => "request a session with another policy",
            Self::SessionExpired => "request new temporary credentials",
            Self::PolicyDenies { .. } => "the bucket's owner can change the policy",
            Self::PolicyTooCostly => "ask the bucket's owner to use fewer wildcards",
            Self::NotPublic => "sign the request; `dfs key create` makes an access key",
            Self::PublicAccessForbidden | Self::SnapshotsForbidden | Self::OnlyAdmin => {
                "ask an administrator"
            }
            Self::VersionWasPrivate | Self::MoveWouldOpen => "ask the file's owner",
            Self::WouldReopenVersion => "erase the older versions first, or ask the file's owner",
            Self::HeldByAdmin | Self::OnlyAdminMovesBuckets => "ask an administrator",
            Self::ComplianceForbidden | Self::RetentionAboveCeiling { .. } => {
                "ask for less, or lower the default retention; `dfs policy get` shows it and the ceilings"
            }
            Self::TrashAboveCeiling { .. } => "choose a shorter time, or ask an administrator",
            Self::SetByAdmin => {
                "ask an administrator, who has set a quota, ceiling, policy or bucket document at or below this path"
            }
            Self::HasOwnSettings => "to drop them with it, use `dfs rmdir`",
            Self::AuditedPath => "ask an administrator to run `dfs audit rm` first",
            Self::PublicAccessBlocked => "change the public access block first",
            Self::NotInLockGroup => {
                "ask an administrator to run `dfs group create object-lock` and `dfs user set USER --add-group object-lock`"
            }
            Self::NoLifecycleRules => "set the rules again if the bucket has another name or owner",
        }
    }
}

/// Whole days are not converted to months and years, which have no exact length.
fn duration(ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    if ms > 0 && ms.is_multiple_of(DAY_MS) {
        format!("{}d", ms / DAY_MS)
    } else {
        humantime::format_duration(Duration::from_millis(ms)).to_string()
    }
}
