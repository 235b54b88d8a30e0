//! The actions that a bucket policy may name. Some belong to operations that dfs rejects anyway, and
//! are listed because common policies name them.

use serde::{Deserialize, Serialize};

macro_rules! actions {
    (objects: $($object:ident)*; bucket: $($bucket:ident)*; owner: $($owner:ident)*;) => {
        /// An action, named as in AWS without `s3:`. Sent by position.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[allow(missing_docs)]
        pub enum PolicyAction { $($object,)* $($bucket,)* $($owner,)* }

        impl PolicyAction {
            /// The bits of the actions on objects.
            pub const OBJECT_BITS: u128 = $(PolicyAction::$object.bit())|*;
            /// All of them.
            pub const ALL: &[PolicyAction] =
                &[$(PolicyAction::$object,)* $(PolicyAction::$bucket,)* $(PolicyAction::$owner,)*];

            /// Returns the name, such as `s3:GetObject`.
            pub fn name(self) -> &'static str {
                match self {
                    $(PolicyAction::$object => concat!("s3:", stringify!($object)),)*
                    $(PolicyAction::$bucket => concat!("s3:", stringify!($bucket)),)*
                    $(PolicyAction::$owner => concat!("s3:", stringify!($owner)),)*
                }
            }

            /// Returns whether its resource is an object, and not the bucket.
            pub fn is_on_objects(self) -> bool {
                matches!(self, $(PolicyAction::$object)|*)
            }

            /// Returns whether the action changes the bucket itself, which no Allow grants.
            pub fn is_for_owner(self) -> bool {
                matches!(self, $(PolicyAction::$owner)|*)
            }
        }
    };
}

actions! {
    objects:
        GetObject GetObjectVersion PutObject DeleteObject DeleteObjectVersion
        GetObjectAttributes GetObjectVersionAttributes
        GetObjectAcl GetObjectVersionAcl PutObjectAcl PutObjectVersionAcl
        GetObjectTagging GetObjectVersionTagging PutObjectTagging PutObjectVersionTagging
        DeleteObjectTagging DeleteObjectVersionTagging
        AbortMultipartUpload ListMultipartUploadParts
        GetObjectRetention PutObjectRetention GetObjectLegalHold PutObjectLegalHold
        BypassGovernanceRetention;
    bucket:
        ListBucket ListBucketVersions ListBucketMultipartUploads
        GetBucketLocation GetBucketVersioning GetBucketAcl GetBucketTagging GetBucketCORS
        GetBucketPolicy GetBucketPolicyStatus GetBucketPublicAccessBlock GetEncryptionConfiguration
        GetLifecycleConfiguration GetBucketObjectLockConfiguration GetReplicationConfiguration
        GetBucketWebsite GetBucketOwnershipControls GetBucketNotification ListenBucketNotification;
    owner:
        CreateBucket DeleteBucket PutBucketAcl PutBucketTagging PutBucketCORS
        PutBucketPolicy DeleteBucketPolicy PutBucketPublicAccessBlock PutEncryptionConfiguration
        PutBucketVersioning PutLifecycleConfiguration PutBucketObjectLockConfiguration
        PutBucketNotification ListAllMyBuckets
        PutBucketOwnershipControls;
}

impl PolicyAction {
    /// Returns the action that does the same to a given version.
    pub fn on_version(self) -> PolicyAction {
        match self {
            PolicyAction::GetObject => PolicyAction::GetObjectVersion,
            PolicyAction::DeleteObject => PolicyAction::DeleteObjectVersion,
            PolicyAction::GetObjectAttributes => PolicyAction::GetObjectVersionAttributes,
            PolicyAction::GetObjectAcl => PolicyAction::GetObjectVersionAcl,
            PolicyAction::PutObjectAcl => PolicyAction::PutObjectVersionAcl,
            PolicyAction::GetObjectTagging => PolicyAction::GetObjectVersionTagging,
            PolicyAction::PutObjectTagging => PolicyAction::PutObjectVersionTagging,
            PolicyAction::DeleteObjectTagging => PolicyAction::DeleteObjectVersionTagging,
            PolicyAction::ListBucket => PolicyAction::ListBucketVersions,
            other => other,
        }
    }

    /// Returns whether its requests have a prefix and a delimiter.
    pub fn is_listing(self) -> bool {
        matches!(
            self,
            Self::ListBucket | Self::ListBucketVersions | Self::ListBucketMultipartUploads
        )
    }

    /// Returns whether the action is needed to repair a policy.
    pub fn manages_policy(self) -> bool {
        matches!(
            self,
            PolicyAction::GetBucketPolicy
                | PolicyAction::PutBucketPolicy
                | PolicyAction::DeleteBucketPolicy
        )
    }

    /// Returns the action's bit in a set of actions.
    pub const fn bit(self) -> u128 {
        1 << self as u32
    }
}
