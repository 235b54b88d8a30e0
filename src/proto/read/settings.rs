//! What a copy of a directory needs of its settings, beyond the policy and the quota.

use dfs_access::{Document, DocumentKind, PolicyFields};
use dfs_core::types::{Extension, Uid};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The response to [`ClientRequest::Documents`](crate::ClientRequest::Documents).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DocumentsInfo {
    /// The directory's own that the user may read.
    pub documents: BTreeMap<DocumentKind, Document>,
    /// The others, each with whether it restricts access.
    pub withheld: BTreeMap<DocumentKind, bool>,
    /// The directory as `BUCKET` or `BUCKET/KEY`, for each bucket with a Deny that may apply in it.
    pub denied_as: Vec<String>,
    /// In a snapshot: the directory, or the bucket that has taken its name, has a Deny that it lacked then.
    pub has_later_deny: bool,
}

/// A field of a directory in a response. It is never stored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FurtherSettings {
    /// The fields of its policy that an administrator has set.
    pub admin_fields: PolicyFields,
    /// Shortest interval first. Snapshots record no schedules, so these are always the present ones.
    pub schedules: Vec<ScheduleSetting>,
}

impl Extension for FurtherSettings {
    const TAG: u16 = 95;
}

/// A field of a directory in a snapshot that was changed or replaced since and has a bucket policy, so it
/// [may have a later Deny](DocumentsInfo::has_later_deny). It is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HasPolicyNow;

impl Extension for HasPolicyNow {
    const TAG: u16 = 96;
}

/// A field of a directory in a snapshot whose subtree may have changed since. So its validator does not
/// tell whether a bucket in it has a [later Deny](DocumentsInfo::has_later_deny). It is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedSinceSnapshot;

impl Extension for ChangedSinceSnapshot {
    const TAG: u16 = 97;
}

/// A snapshot schedule, without the state of its runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleSetting {
    pub every_ms: u64,
    pub keep: u32,
    /// The user who has set it; `None`: an administrator.
    pub user: Option<Uid>,
}
