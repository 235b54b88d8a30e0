//! Reads and writes the documents of a bucket with the errors of S3, and answers 404 for the
//! settings that no bucket has.

use dfs_client::access::DocumentKind;
use dfs_client::types::DfsPath;
use dfs_client::{Code, OpIds};
use dfs_gateway_server::bucket::{read_document, write_document};
use http::StatusCode;
use s3s::{S3Error, S3Request, S3Result, dto};

use crate::acl;
use crate::context::Context;
use crate::error::{custom, to_s3};

/// Returns the text of a document, or its 404.
pub(crate) async fn read(cx: &Context, name: &str, document: DocumentKind) -> S3Result<String> {
    let bucket = cx.bucket(name)?;
    let text = read_document(&cx.client, &bucket, document).await;
    let (code, what) = match document {
        DocumentKind::Policy => ("NoSuchBucketPolicy", "policy"),
        DocumentKind::PublicAccessBlock => (
            "NoSuchPublicAccessBlockConfiguration",
            "public access block",
        ),
        DocumentKind::Acl => unreachable!("a bucket without this document is private"),
        DocumentKind::Cors => ("NoSuchCORSConfiguration", "CORS rules"),
        DocumentKind::Lifecycle => ("NoSuchLifecycleConfiguration", "lifecycle rules"),
        DocumentKind::Tags => ("NoSuchTagSet", "tags"),
        DocumentKind::Encryption => (
            "ServerSideEncryptionConfigurationNotFoundError",
            "default encryption",
        ),
        DocumentKind::Ownership => ("OwnershipControlsNotFoundError", "ownership controls"),
    };
    text.map_err(|error| to_s3(error, &bucket))?
        .ok_or_else(|| absent(&bucket, code, what))
}

/// Sets or removes a document, and returns once all gateways obey the change.
pub(crate) async fn write(
    cx: &Context,
    name: &str,
    document: DocumentKind,
    text: Option<&str>,
) -> S3Result<()> {
    let bucket = cx.bucket(name)?;
    let written = write_document(&cx.client, &bucket, document, text, &OpIds::Automatic);
    let code = match document {
        DocumentKind::Policy => "MalformedPolicy",
        DocumentKind::Lifecycle => "InvalidArgument",
        _ => "InvalidRequest",
    };
    written
        .await
        .map(drop)
        .map_err(|error| match (error.code, error.reason) {
            (Code::Usage, None) => custom(code, StatusCode::BAD_REQUEST, error.to_string()),
            (Code::Conflict, None) if document == DocumentKind::Acl => acl::disabled(),
            (Code::Conflict, None) if document == DocumentKind::Ownership => {
                acl::beside_ownership()
            }
            _ => to_s3(error, &bucket),
        })
}

pub(super) fn absent(bucket: &DfsPath, code: &'static str, what: &str) -> S3Error {
    custom(
        code,
        StatusCode::NOT_FOUND,
        format!("{bucket}: the bucket has no {what}"),
    )
}

/// Tools such as OpenTofu read every setting of a bucket, and take only 404 for "not set".
macro_rules! never_set {
    ($($name:ident($input:ident): $code:literal, $what:literal;)*) => {$(
        pub(crate) async fn $name<T>(cx: Context, req: S3Request<dto::$input>) -> S3Result<T> {
            let bucket = cx.bucket(&req.input.bucket)?;
            cx.read_bucket(&bucket).await?;
            Err(absent(&bucket, $code, $what))
        }
    )*};
}

never_set! {
    get_bucket_replication(GetBucketReplicationInput):
        "ReplicationConfigurationNotFoundError", "replication rules";
    get_bucket_website(GetBucketWebsiteInput):
        "NoSuchWebsiteConfiguration", "website";
}
