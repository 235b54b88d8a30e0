//! `/v1/buckets`: creates S3 buckets, and edits their documents with the same checks as S3.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{NoQuery, Params, TreePath};
use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dfs_client::access::DocumentKind;
use dfs_client::types::{DfsPath, Xattrs};
use dfs_client::{Error, Result};
use dfs_gateway_server::Gateway;
use dfs_gateway_server::bucket::check_name;
use dfs_json::{BucketDocumentJson, BucketsJson};
use http::StatusCode;

const DOCUMENTS: [DocumentKind; 5] = [
    DocumentKind::Policy,
    DocumentKind::PublicAccessBlock,
    DocumentKind::Cors,
    DocumentKind::Lifecycle,
    DocumentKind::Tags,
];

/// Find the buckets
///
/// They are the subdirectories of `directory`, which exists once the first was created.
#[utoipa::path(
    get, path = "/v1/buckets", tag = "buckets",
    responses((status = 200, description = "Where the buckets are.", body = BucketsJson)),
)]
pub(super) async fn find_buckets(
    _: Caller,
    State(gateway): State<Gateway>,
    _: Params<NoQuery>,
) -> Reply {
    let directory = gateway.buckets().directory().as_str().to_owned();
    Ok(Json(BucketsJson { directory }).into_response())
}

/// Create a bucket
///
/// Only its owner can use it.
#[utoipa::path(
    put, path = "/v1/buckets/{bucket}", tag = "buckets",
    params(("bucket" = String, Path, description = "The name of the bucket.")),
    responses((status = 204, description = "The bucket was created.")),
)]
pub(super) async fn create_bucket(
    caller: Caller,
    State(gateway): State<Gateway>,
    TreePath(names): TreePath,
    _: (Params<NoQuery>, NoChangeHeaders, NoBody),
) -> Reply {
    let name = &names.as_str()[1..];
    check_name(name)?;
    let buckets = gateway.buckets();
    buckets
        .create(
            caller.client(),
            &buckets.path(name)?,
            Xattrs::default(),
            None,
        )
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Read a document of a bucket
///
/// Only the owner and administrators may read the policy.
#[utoipa::path(
    get, path = "/v1/buckets/{bucket}/{document}", tag = "buckets",
    params(
        ("bucket" = String, Path, description = "The name of the bucket."),
        ("document" = String, Path, description = "`policy`, `public-access-block`, `cors`, `lifecycle` or `tags`."),
    ),
    responses((status = 200, description = "The document.", body = BucketDocumentJson)),
)]
pub(super) async fn get_bucket_document(
    caller: Caller,
    State(gateway): State<Gateway>,
    TreePath(names): TreePath,
    _: Params<NoQuery>,
) -> Reply {
    let (bucket, document) = locate(&gateway, &names)?;
    let text = gateway
        .buckets()
        .read(caller.client(), &bucket, document)
        .await?;
    Ok(Json(BucketDocumentJson { text }).into_response())
}

/// Set or remove a document of a bucket
///
/// The user must own the bucket or be an administrator. The response comes once all gateways obey
/// the change, which takes a second for `cors` and `lifecycle`.
#[utoipa::path(
    put, path = "/v1/buckets/{bucket}/{document}", tag = "buckets",
    params(
        ("bucket" = String, Path, description = "The name of the bucket."),
        ("document" = String, Path, description = "`policy`, `public-access-block`, `cors`, `lifecycle` or `tags`."),
    ),
    request_body = BucketDocumentJson,
    responses((status = 204, description = "The change is in force.")),
)]
pub(super) async fn put_bucket_document(
    caller: Caller,
    State(gateway): State<Gateway>,
    TreePath(names): TreePath,
    _: (Params<NoQuery>, NoChangeHeaders),
    content: Content,
) -> Reply {
    let (bucket, document) = locate(&gateway, &names)?;
    let body = JsonBody::<BucketDocumentJson>::read(content, &caller.key).await?;
    let text = body.value.text.as_deref();
    gateway
        .buckets()
        .write(caller.client(), &bucket, document, text)
        .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Parses `/BUCKET/DOCUMENT`.
fn locate(gateway: &Gateway, names: &DfsPath) -> Result<(DfsPath, DocumentKind)> {
    let (bucket, name) = names.as_str()[1..].split_once('/').unwrap_or_default();
    let Some(document) = DOCUMENTS.into_iter().find(|it| it.name() == name) else {
        let hint = format!(
            "use one of {}",
            DOCUMENTS.map(DocumentKind::name).join(", ")
        );
        return Err(Error::usage("a bucket has no such document").hint(hint));
    };
    Ok((gateway.buckets().path(bucket)?, document))
}
