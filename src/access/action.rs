//! Pure: what a caller can ask to do, and what policies and access keys call it.

use dfs_core::types::{KeyAction, PolicyAction};
use serde::{Deserialize, Serialize};

macro_rules! actions {
    ($($(#[$doc:meta])* $action:ident: $name:literal, [$($policy:ident)?], [$($key:ident)?];)*) => {
        /// What an operation or a read needs. One may need several. Sent by position: append only.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
        pub enum Action { $($(#[$doc])* $action,)* }

        impl Action {
            /// All of them, in order.
            pub const ALL: &[Action] = &[$(Action::$action,)*];

            /// Returns the name that users see, such as `read-version`.
            pub fn name(self) -> &'static str {
                match self { $(Action::$action => $name,)* }
            }

            /// Returns its name in bucket policies, if it has exactly one.
            pub fn in_policies(self) -> Option<PolicyAction> {
                match self { $(Action::$action => [$(PolicyAction::$policy)?].into_iter().next(),)* }
            }

            /// Returns what the scope of a key must contain; `None`: every key may.
            pub fn in_scopes(self) -> Option<KeyAction> {
                match self { $(Action::$action => [$(KeyAction::$key)?].into_iter().next(),)* }
            }
        }
    };
}

actions! {
    /// Learn whether an entry exists, and what `ls -l` shows of it. A policy allows it together with any
    /// other action on the name or below it, and denies it only by denying all.
    Lookup: "lookup", [], [];
    /// Learn the names in a directory.
    ListNames: "list-names", [ListBucket], [List];
    /// Learn the names in a directory with their attributes, and its totals.
    List: "list", [ListBucket], [List];
    /// Like `List`, with old versions and delete markers.
    ListVersions: "list-versions", [ListBucketVersions], [List];
    /// Learn of an unfinished upload in a listing.
    ListUploads: "list-uploads", [ListBucketMultipartUploads], [List];
    /// Read the content, digests and extended attributes of the current version.
    Read: "read", [GetObject], [Read];
    /// Like `Read`, for an old version.
    ReadVersion: "read-version", [GetObjectVersion], [Read];
    ReadTags: "read-tags", [GetObjectTagging], [Read];
    ReadRetention: "read-retention", [GetObjectRetention], [];
    ReadLegalHold: "read-legal-hold", [GetObjectLegalHold], [];
    /// Give a free name to an entry.
    Create: "create", [PutObject], [Write];
    /// Change the content of a file.
    Write: "write", [PutObject], [Write];
    /// Take its name from an entry: remove, replace or rename it.
    Delete: "delete", [DeleteObject], [Delete];
    /// Erase a version for good, or bypass the trash.
    Erase: "erase", [DeleteObjectVersion], [Erase];
    SetTags: "set-tags", [PutObjectTagging], [Write];
    /// Set extended attributes other than tags and ACLs.
    SetXattrs: "set-xattrs", [PutObject], [Write];
    SetTimes: "set-times", [PutObject], [Write];
    /// Set the mode, the group or an ACL.
    SetPermissions: "set-permissions", [PutObjectAcl], [Share];
    /// Give an object or a bucket a public S3 ACL, or a bucket a public policy.
    Publish: "publish", [PutObjectAcl], [Share];
    SetRetention: "set-retention", [PutObjectRetention], [Retain];
    SetLegalHold: "set-legal-hold", [PutObjectLegalHold], [Retain];
    ReleaseLegalHold: "release-legal-hold", [PutObjectLegalHold], [Bypass];
    /// End a retention in governance mode early, or ask for less than the default.
    BypassGovernance: "bypass-governance", [BypassGovernanceRetention], [Bypass];
    ListParts: "list-parts", [ListMultipartUploadParts], [];
    AbortUpload: "abort-upload", [AbortMultipartUpload], [Write];
    /// Read a bucket's documents.
    ReadSettings: "read-settings", [], [List];
    /// Change a directory's storage policy, versioning or bucket documents.
    ChangeSettings: "change-settings", [], [Settings];
    ConfigureObjectLock: "configure-object-lock", [PutBucketObjectLockConfiguration], [Settings];
    /// Create or schedule snapshots.
    Snapshot: "snapshot", [], [Settings];
    /// Set an owner, a quota, a ceiling or a redundancy. No policy applies to it.
    Administer: "administer", [], [Settings];
}
