//! Pure: validates the documents of a bucket, and combines them into what requests obey.

use super::cors::Cors;
use super::document::{Binding, Document};
use crate::policy::{Action, Fact, Policy, Request, Verdict};
use dfs_client::access::lifecycle::Lifecycle;
use dfs_client::access::tags;
use dfs_client::types::{Uid, Xattrs};
use dfs_client::{Code, Error, Result};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The longest policy, as in AWS, and the longest list of rules. All attributes share 64 KiB.
const DOCUMENT_BYTES_MAX: usize = 20 << 10;
/// Replaces a stored policy that this version cannot parse.
const DENY_ALL: &str =
    r#"{"Statement":{"Effect":"Deny","Principal":"*","Action":"*","Resource":"*"}}"#;

/// The documents of a bucket. The default is that of a bucket without any, or of a missing one.
#[derive(Default)]
pub struct BucketConfig {
    /// `None`: there are no documents.
    pub owner: Option<Uid>,
    /// The statements that are in force.
    pub policy: Option<Policy>,
    /// All false if the bucket has none.
    pub block: PublicAccessBlock,
    /// The CORS rules.
    pub cors: Option<Cors>,
    /// The bucket has a default encryption.
    pub is_encrypted: bool,
    /// The lifecycle rules that are in force.
    pub lifecycle: Option<Arc<Lifecycle>>,
    /// The mode of its directory admits other users than the owner.
    pub is_shared: bool,
}

/// Limits what a bucket can make public.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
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
    const ALL: PublicAccessBlock = PublicAccessBlock {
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

impl BucketConfig {
    /// Parses the documents of a bucket. One that cannot be parsed permits nothing.
    pub(super) fn new(bucket: Binding<'_>, xattrs: &Xattrs) -> BucketConfig {
        let find = |document: Document| document.find(xattrs, bucket.id);
        let block = find(Document::PublicAccessBlock)
            .map(|(_, text)| PublicAccessBlock::parse(text).unwrap_or(PublicAccessBlock::ALL))
            .unwrap_or_default();
        let policy = find(Document::Policy).map(|(binding, text)| {
            let parsed = Policy::parse(text, binding.name)
                .or_else(|_| Policy::parse(DENY_ALL, binding.name));
            let mut policy = parsed.expect("DENY_ALL is valid for every bucket");
            // A new owner has lent no rights, and nothing was published under a new name.
            if binding != bucket {
                policy.drop_allows();
            }
            if block.restrict_public_buckets {
                policy.drop_public_allows();
            }
            policy
        });
        BucketConfig {
            owner: Some(bucket.owner),
            policy,
            block,
            cors: find(Document::Cors).and_then(|(_, text)| Cors::parse(text).ok()),
            is_encrypted: find(Document::Encryption).is_some(),
            lifecycle: find(Document::Lifecycle)
                .filter(|(binding, _)| *binding == bucket)
                .and_then(|(_, text)| Lifecycle::parse(text).ok().map(Arc::new)),
            is_shared: false,
        }
    }

    /// Evaluates the policy. The owner and administrators need no Allow, and can always repair it.
    pub(super) fn verdict(&self, request: &Request<'_>, is_admin: bool) -> Verdict {
        let is_owner = is_admin
            || request
                .user
                .is_some_and(|user| Some(user.uid) == self.owner);
        match self.policy.as_ref().map(|policy| policy.evaluate(request)) {
            Some(Verdict::Allow) if !is_owner => Verdict::Allow,
            Some(Verdict::Undecided) if !is_owner && self.allows_parts(request) => Verdict::Allow,
            Some(Verdict::Deny) if !(is_owner && request.action.manages_policy()) => Verdict::Deny,
            _ => Verdict::Undecided,
        }
    }

    /// Returns whether the request aborts or lists an upload whose parts the caller may replace. Such an
    /// upload belongs to the bucket's owner, so the permission bits would not admit its creator.
    fn allows_parts(&self, request: &Request<'_>) -> bool {
        use Action::{AbortMultipartUpload, ListMultipartUploadParts};
        if !matches!(
            request.action,
            AbortMultipartUpload | ListMultipartUploadParts
        ) {
            return false;
        }
        let mut put = *request;
        put.action = Action::PutObject;
        put.facts.object_headers = Fact::CheckedElsewhere;
        put.facts.request_tags = Fact::CheckedElsewhere;
        put.facts.existing_tags = Fact::Unknown;
        self.policy
            .as_ref()
            .is_some_and(|it| it.evaluate(&put) == Verdict::Allow)
    }

    /// Checks a new document for the bucket with this name.
    pub(super) fn validate(&self, bucket: &str, document: Document, text: &str) -> Result<()> {
        // Tags have limits of their own.
        if text.len() > DOCUMENT_BYTES_MAX && document != Document::Tags {
            let error = Error::usage(format!(
                "the document has more than {DOCUMENT_BYTES_MAX} bytes"
            ));
            return Err(error.hint("shorten it"));
        }
        match document {
            Document::Policy => {
                if Policy::parse(text, bucket)?.is_public() && self.block.block_public_policy {
                    let why = "the public access block forbids a public policy";
                    return Err(
                        Error::new(Code::Denied, why).hint("turn off BlockPublicPolicy first")
                    );
                }
                Ok(())
            }
            Document::PublicAccessBlock => PublicAccessBlock::parse(text).map(drop),
            Document::Cors => Cors::parse(text).map(drop),
            Document::Lifecycle => Lifecycle::parse(text).map(drop),
            Document::Tags => tags::parse(text).map(drop),
            Document::Encryption if text == "AES256" => Ok(()),
            Document::Encryption => Err(Error::usage("the only encryption is AES256")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::policy::{Facts, Resource};
    use dfs_client::types::FileId;

    const BUCKET: Binding<'_> = Binding {
        id: FileId(12),
        owner: Uid(7),
        name: "b",
    };

    /// Returns the verdicts on an anonymous read and write.
    fn verdicts(bucket: Binding<'_>, policy: &str) -> [Verdict; 2] {
        let value = BUCKET.encode(policy);
        assert_eq!(value, format!("12 7 b/{policy}"));
        let xattrs = Xattrs([("trusted.dfs.bucket.policy".to_owned(), value)].into());
        let request = |action| Request {
            user: None,
            action,
            resource: Resource::Object("k"),
            address: [127, 0, 0, 1].into(),
            is_tls: false,
            now_seconds: 0,
            facts: Facts::default(),
        };
        let config = BucketConfig::new(bucket, &xattrs);
        [Action::GetObject, Action::PutObject].map(|it| config.verdict(&request(it), false))
    }

    #[test]
    fn a_policy_allows_only_in_the_bucket_that_it_was_set_for() {
        use Verdict::{Allow, Deny, Undecided};
        let policy = r#"{"Statement": [
            {"Effect": "Allow", "Principal": "*", "Action": "*", "Resource": "*"},
            {"Effect": "Deny", "Principal": "*", "Action": "s3:Put*", "Resource": "arn:aws:s3:::b/*"}]}"#;
        assert_eq!(verdicts(BUCKET, policy), [Allow, Deny]);
        assert_eq!(
            verdicts(
                Binding {
                    owner: Uid(8),
                    ..BUCKET
                },
                policy
            ),
            [Undecided, Deny]
        );
        assert_eq!(
            verdicts(
                Binding {
                    name: "c",
                    ..BUCKET
                },
                policy
            ),
            [Undecided, Deny]
        );
        assert_eq!(
            verdicts(
                Binding {
                    id: FileId(13),
                    ..BUCKET
                },
                policy
            ),
            [Undecided, Undecided]
        );
        assert_eq!(verdicts(BUCKET, "damaged"), [Deny, Deny]);
    }
}
