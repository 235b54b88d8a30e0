//! Pure: the documents of an S3 bucket and the ACL of an object, as shards store them.

use crate::lifecycle::Lifecycle;
use crate::policy::Policy;
use crate::principal::User;
use crate::tags;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Extension, PolicyAction, Uid};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The extended attribute with the tags of an object, as `a=1&b=2`.
pub const TAGS_XATTR: &str = "user.s3.tags";
/// The only text of [`DocumentKind::Ownership`].
pub const OWNER_ENFORCED: &str = "BucketOwnerEnforced";

/// The documents of one bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Documents {
    /// The BLAKE3 hash of `by_kind`, under which their parsed form is cached. So a node must never
    /// take this type from a client.
    pub(crate) digest: [u8; 32],
    by_kind: BTreeMap<DocumentKind, Document>,
}

impl Documents {
    /// Returns whether they include a policy or an S3 ACL.
    pub fn decide_access(&self) -> bool {
        self.get(DocumentKind::Policy).is_some() || self.get(DocumentKind::Acl).is_some()
    }

    /// Returns `None` if there are none.
    pub fn new(by_kind: BTreeMap<DocumentKind, Document>) -> Option<Documents> {
        let digest = codec::with_encoded(&by_kind, blake3::hash).into();
        (!by_kind.is_empty()).then_some(Documents { digest, by_kind })
    }

    /// Returns all of them.
    pub fn by_kind(&self) -> &BTreeMap<DocumentKind, Document> {
        &self.by_kind
    }

    /// Returns one of them.
    pub fn get(&self, kind: DocumentKind) -> Option<&Document> {
        self.by_kind.get(&kind)
    }
}

/// A kind of document. Unless noted, its text is the JSON that `aws s3api` takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DocumentKind {
    Policy,
    PublicAccessBlock,
    /// Its text is the name of a [`CannedAcl`].
    Acl,
    Lifecycle,
    Cors,
    Tags,
    /// The default encryption; its text is `AES256`.
    Encryption,
    /// The ownership controls, which disable S3 ACLs; their text is [`OWNER_ENFORCED`].
    Ownership,
}

impl DocumentKind {
    /// All of them, in order.
    pub const ALL: [DocumentKind; 8] = [
        Self::Policy,
        Self::PublicAccessBlock,
        Self::Acl,
        Self::Lifecycle,
        Self::Cors,
        Self::Tags,
        Self::Encryption,
        Self::Ownership,
    ];

    /// Returns its name in URLs and messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Policy => "policy",
            Self::PublicAccessBlock => "public-access-block",
            Self::Acl => "acl",
            Self::Lifecycle => "lifecycle",
            Self::Cors => "cors",
            Self::Tags => "tags",
            Self::Encryption => "encryption",
            Self::Ownership => "ownership",
        }
    }

    /// Returns the action that reads it.
    pub fn read_action(self) -> PolicyAction {
        match self {
            Self::Policy => PolicyAction::GetBucketPolicy,
            Self::PublicAccessBlock => PolicyAction::GetBucketPublicAccessBlock,
            Self::Acl => PolicyAction::GetBucketAcl,
            Self::Lifecycle => PolicyAction::GetLifecycleConfiguration,
            Self::Cors => PolicyAction::GetBucketCORS,
            Self::Tags => PolicyAction::GetBucketTagging,
            Self::Encryption => PolicyAction::GetEncryptionConfiguration,
            Self::Ownership => PolicyAction::GetBucketOwnershipControls,
        }
    }

    /// Returns the action that sets or removes it.
    pub fn write_action(self, is_removal: bool) -> PolicyAction {
        match self {
            Self::Policy if is_removal => PolicyAction::DeleteBucketPolicy,
            Self::Policy => PolicyAction::PutBucketPolicy,
            Self::PublicAccessBlock => PolicyAction::PutBucketPublicAccessBlock,
            Self::Acl => PolicyAction::PutBucketAcl,
            Self::Lifecycle => PolicyAction::PutLifecycleConfiguration,
            Self::Cors => PolicyAction::PutBucketCORS,
            Self::Tags => PolicyAction::PutBucketTagging,
            Self::Encryption => PolicyAction::PutEncryptionConfiguration,
            Self::Ownership => PolicyAction::PutBucketOwnershipControls,
        }
    }

    /// Returns the length of the longest text.
    pub fn bytes_max(self) -> usize {
        match self {
            // Fifty tags of the greatest length in ASCII.
            Self::Tags => 24 << 10,
            Self::PublicAccessBlock => 1 << 10,
            // That of a policy in AWS.
            _ => 20 << 10,
        }
    }

    /// Checks a text for this bucket. Only gateways parse CORS rules. The error is `usage`.
    pub fn validate(self, bucket: &DfsPath, text: &str) -> Result<()> {
        let bytes_max = self.bytes_max();
        if text.len() > bytes_max {
            let error = Error::usage(format!("the document has more than {bytes_max} bytes"));
            return Err(error.hint("shorten it"));
        }
        match self {
            Self::Policy => parse_policy(bucket, text).map(drop),
            Self::PublicAccessBlock => PublicAccessBlock::parse(text).map(drop),
            Self::Acl if CannedAcl::named(text).is_some() => Ok(()),
            Self::Acl => Err(Error::usage("there is no public ACL of this name")),
            Self::Lifecycle => Lifecycle::parse(text).map(drop),
            Self::Cors => Ok(()),
            Self::Tags => tags::parse(text).map(drop),
            Self::Encryption if text == "AES256" => Ok(()),
            Self::Encryption => Err(Error::usage("the only encryption is AES256")),
            Self::Ownership if text == OWNER_ENFORCED => Ok(()),
            Self::Ownership => Err(Error::usage("the only ownership is BucketOwnerEnforced")),
        }
    }

    /// Returns whether a text opens this bucket to everyone.
    pub fn is_public(self, bucket: &DfsPath, text: &str) -> bool {
        match self {
            Self::Policy => parse_policy(bucket, text).is_ok_and(|policy| policy.is_public()),
            other => other == Self::Acl,
        }
    }
}

fn parse_policy(bucket: &DfsPath, text: &str) -> Result<Policy> {
    Policy::parse(text, bucket.as_str().rsplit('/').next().unwrap_or_default())
}

/// One document. It grants and expires only while the bucket has this `path` and `owner`, because a new
/// owner has lent no rights, and nothing was published under a new name. Its restrictions stay in force.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    pub text: String,
    /// The user who has set it. It reaches no further than these ids do.
    pub author: User,
    pub path: DfsPath,
    pub owner: Uid,
}

impl Document {
    /// The most groups of the author of a copy. Every read below a bucket may decode them.
    pub const AUTHOR_GROUPS_MAX: usize = 1_024;

    /// Returns the name that the bucket has in the text.
    pub fn bucket_name(&self) -> &str {
        self.path.as_str().rsplit('/').next().unwrap_or_default()
    }
}

/// An S3 ACL that opens something to users whom its mode does not admit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CannedAcl {
    /// Anyone may read the object, or list the bucket.
    PublicRead,
    /// Anyone may also put and delete the objects of the bucket. On an object it is `PublicRead`.
    PublicReadWrite,
    /// Like `PublicRead`, for all users of the cluster.
    AuthenticatedRead,
}

impl CannedAcl {
    /// Returns its name in `x-amz-acl`.
    pub fn name(self) -> &'static str {
        match self {
            Self::PublicRead => "public-read",
            Self::PublicReadWrite => "public-read-write",
            Self::AuthenticatedRead => "authenticated-read",
        }
    }

    /// Returns the ACL of this name.
    pub fn named(name: &str) -> Option<CannedAcl> {
        let all = [
            Self::PublicRead,
            Self::PublicReadWrite,
            Self::AuthenticatedRead,
        ];
        all.into_iter().find(|acl| acl.name() == name)
    }
}

/// The extension field of a published version. Any change of the content drops it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublicObject {
    pub acl: CannedAcl,
    /// It has no effect outside this directory.
    pub bucket: DfsPath,
    /// It has an effect only while these ids may read the file.
    pub author: User,
}

impl Extension for PublicObject {
    const TAG: u16 = 11;
}

/// Limits what a bucket can make public.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "PascalCase")]
pub struct PublicAccessBlock {
    /// Requests that set a public ACL are denied.
    pub block_public_acls: bool,
    /// Existing public ACLs grant nothing.
    pub ignore_public_acls: bool,
    /// A public policy cannot be set.
    pub block_public_policy: bool,
    /// The public statements of the existing policy grant nothing.
    pub restrict_public_buckets: bool,
}

impl PublicAccessBlock {
    /// Blocks everything.
    pub const ALL: PublicAccessBlock = PublicAccessBlock {
        block_public_acls: true,
        ignore_public_acls: true,
        block_public_policy: true,
        restrict_public_buckets: true,
    };

    /// Parses the document. The error is `usage`.
    pub fn parse(text: &str) -> Result<PublicAccessBlock> {
        serde_json::from_str(text)
            .map_err(|why| Error::usage(format!("the public access block is not valid ({why})")))
    }

    /// Returns the document.
    pub fn text(&self) -> String {
        serde_json::to_string(self).expect("all keys are strings")
    }
}
