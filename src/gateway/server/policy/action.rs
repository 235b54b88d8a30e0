//! Pure: the actions that a policy may name. Some belong to operations that dfs rejects anyway, and
//! are listed because common policies name them.

macro_rules! actions {
    (objects: $($object:ident)*; bucket: $($bucket:ident)*; owner: $($owner:ident)*;) => {
        /// An action, named as in AWS without `s3:`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[allow(missing_docs)]
        pub enum Action { $($object,)* $($bucket,)* $($owner,)* }

        impl Action {
            pub(super) const ALL: &[Action] =
                &[$(Action::$object,)* $(Action::$bucket,)* $(Action::$owner,)*];

            /// Returns the name, such as `s3:GetObject`.
            pub fn name(self) -> &'static str {
                match self {
                    $(Action::$object => concat!("s3:", stringify!($object)),)*
                    $(Action::$bucket => concat!("s3:", stringify!($bucket)),)*
                    $(Action::$owner => concat!("s3:", stringify!($owner)),)*
                }
            }

            pub(super) fn is_on_objects(self) -> bool {
                matches!(self, $(Action::$object)|*)
            }

            /// Returns whether the action changes the bucket itself, which no Allow grants.
            pub(super) fn is_for_owner(self) -> bool {
                matches!(self, $(Action::$owner)|*)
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
        GetBucketWebsite GetBucketOwnershipControls;
    owner:
        CreateBucket DeleteBucket PutBucketAcl PutBucketTagging PutBucketCORS
        PutBucketPolicy DeleteBucketPolicy PutBucketPublicAccessBlock PutEncryptionConfiguration
        PutBucketVersioning PutLifecycleConfiguration PutBucketObjectLockConfiguration;
}

impl Action {
    /// Returns the action that does the same to a given version.
    pub fn on_version(self) -> Action {
        match self {
            Action::GetObject => Action::GetObjectVersion,
            Action::DeleteObject => Action::DeleteObjectVersion,
            Action::GetObjectAttributes => Action::GetObjectVersionAttributes,
            Action::GetObjectAcl => Action::GetObjectVersionAcl,
            Action::PutObjectAcl => Action::PutObjectVersionAcl,
            Action::GetObjectTagging => Action::GetObjectVersionTagging,
            Action::PutObjectTagging => Action::PutObjectVersionTagging,
            Action::DeleteObjectTagging => Action::DeleteObjectVersionTagging,
            Action::ListBucket => Action::ListBucketVersions,
            other => other,
        }
    }

    /// Returns whether the action is needed to repair a policy.
    pub(crate) fn manages_policy(self) -> bool {
        matches!(
            self,
            Action::GetBucketPolicy | Action::PutBucketPolicy | Action::DeleteBucketPolicy
        )
    }

    /// Returns the action's bit in a set of actions.
    pub(super) fn bit(self) -> u128 {
        1 << self as u32
    }
}
