//! Pure: the checks of an XML body that s3s lacks.

use http::{HeaderMap, Method};
use md5_many::Md5State;
use s3s::xml::{DeError, Deserializer};
use s3s::{S3Result, dto, s3_error};

use super::query::Query;
use crate::body::Checks;
use crate::error::not_implemented;

/// Begins a CDATA section. s3s drops its text; see `findings/s3s-cdata.sh`.
const CDATA_START: [u8; 3] = *b"<![";
const CDATA: &str = "CDATA sections (escape the text instead)";
/// The most elements of a body: 10,000 parts with all their fields. Parsing takes about 200 bytes
/// for an empty element.
const ELEMENTS_MAX: usize = 100_000;

/// The query names whose bodies are checked.
const CHECKED: &[&str] = &[
    "acl",
    "cors",
    "delete",
    "encryption",
    "legal-hold",
    "lifecycle",
    "object-lock",
    "ownershipControls",
    "policy",
    "publicAccessBlock",
    "retention",
    "tagging",
    "versioning",
];

/// s3s parses XML without comparing it with its digests, and drops some of its text.
pub(super) struct XmlChecks {
    digests: Checks,
    md5: Md5State,
    /// The bytes that arrived last.
    recent: [u8; 3],
    /// The elements that have started.
    elements: usize,
}

impl XmlChecks {
    /// Returns `None` unless the request's body is XML that names keys, parts, tags or grants.
    pub(super) fn of(
        method: &Method,
        query: &Query<'_>,
        headers: &HeaderMap,
    ) -> Option<S3Result<XmlChecks>> {
        let digests = if CHECKED.iter().any(|name| query.has(name)) {
            Checks::new(headers, None)
        } else if method == Method::POST && query.has("uploadId") {
            // The other checksums of CompleteMultipartUpload are those of the object.
            let md5 = headers.iter().filter(|(name, _)| *name == "content-md5");
            let md5 = md5.map(|(name, value)| (name.clone(), value.clone()));
            Checks::new(&HeaderMap::from_iter(md5), None)
        } else {
            return None;
        };
        let recent = [0; 3];
        Some(digests.map(|digests| XmlChecks {
            digests,
            md5: Md5State::new(),
            recent,
            elements: 0,
        }))
    }

    /// Takes the next bytes. Fails with 501 at a CDATA section, and with 400 at too many elements.
    pub(super) fn update(&mut self, bytes: &[u8]) -> S3Result<()> {
        self.digests.update(bytes);
        self.md5.update(bytes);
        for byte in bytes {
            self.recent = [self.recent[1], self.recent[2], *byte];
            if self.recent == CDATA_START {
                return Err(not_implemented(CDATA));
            }
            self.elements += usize::from(self.recent[1] == b'<' && *byte != b'/');
        }
        if self.elements > ELEMENTS_MAX {
            return Err(s3_error!(
                MaxMessageLengthExceeded,
                "an XML body has at most {ELEMENTS_MAX} elements; send less at once"
            ));
        }
        Ok(())
    }

    /// Compares the digests after the last byte.
    pub(super) fn finish(self) -> S3Result<()> {
        let checked = self.digests.finish(&HeaderMap::new())?;
        checked.with_md5(self.md5.finalize()).map(drop)
    }
}

/// Returns the root of an operation's document, and the children that it may have.
pub(super) fn outline(operation: &str) -> Option<(&'static str, &'static str)> {
    Some(match operation {
        "PutBucketCors" => ("CORSConfiguration", "CORSRule"),
        "PutBucketEncryption" => ("ServerSideEncryptionConfiguration", "Rule"),
        "PutBucketLifecycleConfiguration" => ("LifecycleConfiguration", "Rule"),
        "PutBucketNotificationConfiguration" => (
            "NotificationConfiguration",
            "CloudFunctionConfiguration EventBridgeConfiguration QueueConfiguration TopicConfiguration",
        ),
        "PutBucketOwnershipControls" => ("OwnershipControls", "Rule"),
        "PutBucketVersioning" => ("VersioningConfiguration", "MfaDelete Status"),
        "PutObjectLockConfiguration" => ("ObjectLockConfiguration", "ObjectLockEnabled Rule"),
        "PutObjectRetention" => ("Retention", "Mode RetainUntilDate"),
        "PutObjectLegalHold" => ("LegalHold", "Status"),
        "PutPublicAccessBlock" => (
            "PublicAccessBlockConfiguration",
            "BlockPublicAcls BlockPublicPolicy IgnorePublicAcls RestrictPublicBuckets",
        ),
        _ => return None,
    })
}

/// Fails with 400 if the root of a bucket's document has an unknown child, which s3s would skip.
pub(crate) fn require_known_elements(operation: &str, xml: &[u8]) -> S3Result<()> {
    let Some((root, children)) = outline(operation) else {
        return Ok(());
    };
    if has_stray_text(xml) {
        return Err(s3_error!(
            MalformedXML,
            "{root} has text where only elements may be"
        ));
    }
    let parsed = Deserializer::new(xml).named_element(root, |root| {
        root.for_each_element(|element, name| {
            if !children.split(' ').any(|child| child.as_bytes() == name) {
                return Err(DeError::UnexpectedTagName);
            }
            match name {
                b"CORSRule" => element.content::<dto::CORSRule>().map(drop),
                b"Rule" if operation == "PutBucketLifecycleConfiguration" => {
                    element.content::<dto::LifecycleRule>().map(drop)
                }
                b"Rule" if operation == "PutObjectLockConfiguration" => {
                    element.content::<dto::ObjectLockRule>().map(drop)
                }
                b"Rule" if operation == "PutBucketOwnershipControls" => {
                    element.content::<dto::OwnershipControlsRule>().map(drop)
                }
                b"Rule" => element.content::<dto::ServerSideEncryptionRule>().map(drop),
                b"QueueConfiguration" => element.content::<dto::QueueConfiguration>().map(drop),
                b"TopicConfiguration" => element.content::<dto::TopicConfiguration>().map(drop),
                b"CloudFunctionConfiguration" => element
                    .content::<dto::LambdaFunctionConfiguration>()
                    .map(drop),
                _ => element.content::<String>().map(drop),
            }
        })
    });
    parsed.map_err(|_| s3_error!(MalformedXML, "{root} may contain only: {children}"))
}

/// Returns whether a rule or its filter has text between its elements. s3s skips that, so that
/// `<Filter>logs/</Filter>` would match all keys.
fn has_stray_text(xml: &[u8]) -> bool {
    String::from_utf8_lossy(xml)
        .split('<')
        .filter_map(|it| it.split_once('>'))
        .any(|(tag, text)| {
            let is_end = tag.starts_with('/') || tag.ends_with('/');
            let is_parent = matches!(
                tag.split_whitespace().next(),
                Some("Rule" | "Filter" | "And")
            );
            (is_end || is_parent) && !text.trim().is_empty()
        })
}

/// Fails with 501 if a whole document has a CDATA section.
pub(super) fn reject_cdata(xml: &[u8]) -> S3Result<()> {
    if xml.windows(CDATA_START.len()).any(|it| it == CDATA_START) {
        return Err(not_implemented(CDATA));
    }
    Ok(())
}

/// Returns the tags in a body of CreateBucket that s3s has accepted. Fails with 501 at any element
/// that dfs does not implement, which s3s would skip.
pub(crate) fn bucket_tags(xml: &[u8]) -> S3Result<dto::TagSet> {
    let mut tags = dto::TagSet::new();
    if xml.is_empty() {
        return Ok(tags);
    }
    reject_cdata(xml)?;
    let parsed = Deserializer::new(xml).named_element("CreateBucketConfiguration", |root| {
        root.for_each_element(|element, name| match name {
            b"LocationConstraint" => element.content::<String>().map(drop),
            b"Tags" => (element.list_content::<dto::Tag>("Tag")).map(|list| tags.extend(list)),
            _ => Err(DeError::UnexpectedTagName),
        })
    });
    let what = "a bucket configuration other than LocationConstraint and well-formed Tags";
    parsed.map(|()| tags).map_err(|_| not_implemented(what))
}
