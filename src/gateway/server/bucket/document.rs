//! Pure: the kinds of bucket documents, and their form as the attribute `trusted.dfs.bucket.KIND`:
//!
//! ```text
//! FILE_ID OWNER_UID BUCKET_NAME/TEXT
//! ```

use crate::policy::Action;
use bytes::Bytes;
use dfs_client::types::{FileId, Uid, Xattrs};

/// The attribute that says when the lifecycle rules run next. No copy carries it, like the documents.
pub(crate) const LIFECYCLE_RUN_XATTR: &str = "trusted.dfs.bucket.lifecycle-run";

/// A kind of document. Unless noted, its text is the JSON that `aws s3api` takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Document {
    /// The bucket policy.
    Policy,
    /// Limits public policies and ACLs.
    PublicAccessBlock,
    /// The CORS rules.
    Cors,
    /// The tags.
    Tags,
    /// The default encryption; its text is `AES256`.
    Encryption,
    /// The lifecycle rules.
    Lifecycle,
}

/// The bucket for which a document was set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Binding<'a> {
    pub(super) id: FileId,
    pub(super) owner: Uid,
    pub(super) name: &'a str,
}

impl Document {
    /// Returns its name in attributes and URLs.
    pub fn name(self) -> &'static str {
        match self {
            Document::Policy => "policy",
            Document::PublicAccessBlock => "public-access-block",
            Document::Cors => "cors",
            Document::Tags => "tags",
            Document::Encryption => "encryption",
            Document::Lifecycle => "lifecycle",
        }
    }

    /// Returns the action that reads it.
    pub fn read_action(self) -> Action {
        match self {
            Document::Policy => Action::GetBucketPolicy,
            Document::PublicAccessBlock => Action::GetBucketPublicAccessBlock,
            Document::Cors => Action::GetBucketCORS,
            Document::Tags => Action::GetBucketTagging,
            Document::Encryption => Action::GetEncryptionConfiguration,
            Document::Lifecycle => Action::GetLifecycleConfiguration,
        }
    }

    /// Returns the action that sets or removes it.
    pub fn write_action(self, is_removal: bool) -> Action {
        match self {
            Document::Policy if is_removal => Action::DeleteBucketPolicy,
            Document::Policy => Action::PutBucketPolicy,
            Document::PublicAccessBlock => Action::PutBucketPublicAccessBlock,
            Document::Cors => Action::PutBucketCORS,
            Document::Tags => Action::PutBucketTagging,
            Document::Encryption => Action::PutEncryptionConfiguration,
            Document::Lifecycle => Action::PutLifecycleConfiguration,
        }
    }

    pub(super) fn xattr(self) -> String {
        [Xattrs::BUCKET_DOCUMENT_PREFIX, self.name()].concat()
    }

    /// Returns the document of the directory `id`. One that was copied from another does not count.
    pub(super) fn find(self, xattrs: &Xattrs, id: FileId) -> Option<(Binding<'_>, &str)> {
        Binding::decode(xattrs.0.get(&self.xattr())?).filter(|(binding, _)| binding.id == id)
    }
}

impl Binding<'_> {
    /// Splits the value of an attribute into the binding and the text.
    pub(super) fn decode(value: &[u8]) -> Option<(Binding<'_>, &str)> {
        let value = str::from_utf8(value).ok()?;
        let (head, text) = value.split_once('/')?;
        let mut fields = head.splitn(3, ' ');
        let binding = Binding {
            id: FileId(fields.next()?.parse().ok()?),
            owner: Uid(fields.next()?.parse().ok()?),
            name: fields.next()?,
        };
        Some((binding, text))
    }

    /// Returns the value of the attribute.
    pub(super) fn encode(&self, text: &str) -> Bytes {
        format!("{} {} {}/{text}", self.id.0, self.owner.0, self.name).into()
    }
}
