//! The reasons of versioning and Object Lock, with their codes and texts.

use crate::error::code::Code;
use crate::limits::HISTORY_VERSIONS_MAX;
use crate::values::{FileVersion, RetentionMode, Timestamp};
use serde::{Deserialize, Serialize};
use std::time::{Duration, UNIX_EPOCH};

/// The end of the year 9999 in seconds since 1970. RFC 3339 has no later dates.
const SECONDS_MAX: i64 = 253_402_300_799;

/// Why versioning or Object Lock rejects a request. Shards store it: append variants, never reorder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VersioningReason {
    /// `EPERM`: a version has an active retention.
    Retained {
        version: FileVersion,
        mode: RetentionMode,
        until: Timestamp,
    },
    /// `EPERM`: the date of a retention has passed, but not its duration in shard time.
    NotElapsed {
        remaining_ms: u64,
    },
    /// `EPERM`: a version has a legal hold.
    LegalHold,
    /// `EPERM`: a version below the directory is locked.
    RetainedBelow,
    /// `EROFS`: a mount changes nothing below a default retention.
    ReadOnlyMount,
    /// Only the tree's owner bypasses governance mode, releases a hold or lowers the default.
    OnlyTreeOwner,
    OnlyOwnerErases,
    OnlyAdminRewrites,
    NoObjectLock,
    ObjectLockIsPermanent,
    /// An ancestor's setting applies to the directory.
    SetByAncestor,
    /// The date is in the past, or more than `RETENTION_MS_MAX` ahead.
    InvalidRetention,
    /// `EXDEV`: the rename would enter or leave a versioned tree, replace versions, take those of
    /// another user to another directory, or gain rights under the rules of a bucket.
    MustCopy,
    /// `ENOTEMPTY`: the directory cannot go to the trash, because it would take versions along.
    HasVersions,
    /// A file from the trash cannot take a name that has versions.
    NameHasVersions,
    TooManyVersions,
    /// The operation needs a version with content.
    IsDeleteMarker,
    /// Of two nested default retentions, one would be longer and the other in the stricter mode.
    DefaultsConflict,
    /// A version is restored outside a versioned tree.
    NotVersioned,
    /// A version cannot be restored under its number, or between the versions around that.
    NoPlaceForVersion,
    /// `ENOTEMPTY`: the directory holds only history, but is a shard's root or has settings that govern it.
    CannotHide,
    /// A hidden directory has kept some user out, and its versions cannot record that.
    WouldOpenHistory,
}

impl VersioningReason {
    /// Returns whether a retention or a legal hold is the cause.
    pub fn is_retained(self) -> bool {
        use VersioningReason as V;
        matches!(
            self,
            V::Retained { .. } | V::NotElapsed { .. } | V::LegalHold | V::RetainedBelow
        )
    }

    pub(super) fn code(self) -> Code {
        use VersioningReason as V;
        match self {
            V::Retained { .. }
            | V::NotElapsed { .. }
            | V::LegalHold
            | V::RetainedBelow
            | V::ReadOnlyMount
            | V::OnlyTreeOwner
            | V::OnlyOwnerErases
            | V::OnlyAdminRewrites => Code::Denied,
            V::NoObjectLock
            | V::ObjectLockIsPermanent
            | V::SetByAncestor
            | V::DefaultsConflict
            | V::NotVersioned
            | V::NoPlaceForVersion
            | V::MustCopy
            | V::WouldOpenHistory
            | V::NameHasVersions => Code::Conflict,
            V::InvalidRetention => Code::Usage,
            V::HasVersions | V::CannotHide => Code::NotEmpty,
            V::TooManyVersions => Code::NoSpace,
            V::IsDeleteMarker => Code::NotFound,
        }
    }

    pub(super) fn message(self) -> String {
        use VersioningReason as V;
        let text = match self {
            V::Retained {
                version,
                mode,
                until,
            } => {
                let seconds = until.seconds().clamp(0, SECONDS_MAX).unsigned_abs();
                let until = humantime::format_rfc3339(UNIX_EPOCH + Duration::from_secs(seconds));
                return format!(
                    "version {version} is retained until {until} ({} mode)",
                    mode.name()
                );
            }
            V::NotElapsed { remaining_ms } => {
                let left = Duration::from_secs(remaining_ms.div_ceil(1_000));
                let left = humantime::format_duration(left);
                return format!("a version is retained for another {left}, beyond its date");
            }
            V::LegalHold => "a version has a legal hold",
            V::RetainedBelow => "a version below it is retained or has a legal hold",
            V::ReadOnlyMount => "a mount is read-only below a default retention",
            V::OnlyTreeOwner => "permission denied (only the owner of the tree may weaken a lock)",
            V::OnlyOwnerErases => "permission denied (the version belongs to another user)",
            V::OnlyAdminRewrites => "permission denied (the file is in a versioned tree)",
            V::NoObjectLock => "Object Lock is not enabled here",
            V::ObjectLockIsPermanent => "versioning cannot be suspended with Object Lock",
            V::SetByAncestor => "a directory above it sets the versioning",
            V::InvalidRetention => "a retention must end in the future, within 100 years",
            V::MustCopy => {
                "a rename cannot enter or leave a versioned tree, replace versions, move those of \
                 another user, separate hard links, or gain rights under a bucket's rules"
            }
            V::HasVersions => "the directory holds versions or delete markers",
            V::CannotHide => {
                "the directory holds delete markers, and sets versioning or a ceiling, is a bucket or \
                 is the root of a shard that cannot be merged"
            }
            V::WouldOpenHistory => {
                "other permissions could open the old versions below a removed directory of this \
                 name"
            }
            V::NameHasVersions => "the name has a delete marker without a version",
            V::TooManyVersions => {
                return format!("too many versions (the limit is {HISTORY_VERSIONS_MAX})");
            }
            V::IsDeleteMarker => "the version is a delete marker",
            V::NotVersioned => "versioning is not enabled here",
            V::NoPlaceForVersion => {
                "other versions of the name are in the place of those that the backup has"
            }
            V::DefaultsConflict => {
                "a directory above or below it has another default retention, and neither is at \
                 least as strict in both mode and duration"
            }
        };
        text.to_owned()
    }

    pub(super) fn hint(self) -> &'static str {
        use VersioningReason as V;
        match self {
            V::Retained { mode, .. } => match mode {
                RetentionMode::Governance => {
                    "to erase it, or change to an earlier date or another mode, the owner of the tree \
                     needs --bypass-governance"
                }
                RetentionMode::Compliance => {
                    "until then it can only be extended, in compliance mode"
                }
            },
            V::NotElapsed { .. } => "downtime does not count; if there was none, check the clocks",
            V::LegalHold => "`dfs versions` shows it, and `dfs retention release` clears it",
            V::RetainedBelow => {
                "erase or release those versions, or wait for their retentions; after that, a tree \
                 of over 20,000 versions may need an hour"
            }
            V::ReadOnlyMount => "write with `dfs put`, S3 or HTTP",
            V::OnlyTreeOwner | V::OnlyOwnerErases => "ask the tree's owner or an administrator",
            V::OnlyAdminRewrites => "ask an administrator",
            V::NoObjectLock => "enable it with `dfs policy set DIR --object-lock`",
            V::ObjectLockIsPermanent => "use another directory for files without versions",
            V::SetByAncestor => "change it there; `dfs policy get` names that directory",
            V::InvalidRetention => "choose another date",
            V::MustCopy => "copy it with `dfs cp -r`, then remove it",
            V::HasVersions => "`dfs rm -r --purge` erases them for good",
            V::CannotHide => "rename it, or erase them for good with `dfs rm -r --purge`",
            V::WouldOpenHistory => {
                "use its owner, group and mode, or another name; `dfs undelete` brings it back"
            }
            V::NameHasVersions => "erase the marker first with `dfs rm --purge`",
            V::TooManyVersions => "erase some with `dfs rm --version`, or with a lifecycle rule",
            V::IsDeleteMarker => "`dfs versions` shows the versions with content",
            V::NotVersioned => "enable it with `dfs policy set DIR --versioning enabled`",
            V::NoPlaceForVersion => {
                "restore it to another path, or first erase the name with `dfs rm --purge`"
            }
            V::DefaultsConflict => "use the same mode for both; `dfs policy get` shows each",
        }
    }
}
