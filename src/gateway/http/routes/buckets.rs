//! `/v1/buckets`: lists and creates S3 buckets, and edits their documents with the same checks as S3.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{NoQuery, Params, TreePath};
use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dfs_client::access::DocumentKind;
use dfs_client::types::{DfsPath, Name, Xattrs};
use dfs_client::{Code, Error, OpIds, Result};
use dfs_gateway_server::Gateway;
use dfs_gateway_server::bucket::{check_name, read_document, write_document};
use dfs_json::{BucketDocumentJson, BucketJson, BucketsJson};
use http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;

const DOCUMENTS: [DocumentKind; 5] = [
    DocumentKind::Policy,
    DocumentKind::PublicAccessBlock,
    DocumentKind::Cors,
    DocumentKind::Lifecycle,
    DocumentKind::Tags,
];

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct BucketsQuery {
    /// Lists only the names after this one: the `next` of the previous page.
    after: Option<String>,
}

/// List the buckets
///
/// Returns one page of those that the caller may read. A key with a prefix gets only the buckets that
/// it covers completely.
#[utoipa::path(
    get, path = "/v1/buckets", tag = "buckets",
    params(BucketsQuery),
    responses((status = 200, description = "A page of buckets.", body = BucketsJson)),
)]
pub(super) async fn list_buckets(
    caller: Caller,
    State(gateway): State<Gateway>,
    Params(query): Params<BucketsQuery>,
) -> Reply {
    let after = query.after.as_deref().map(Name::parse).transpose()?;
    let directory = gateway.buckets().directory();
    let prefix = &caller.key.scope().prefix;
    if directory.is_at_or_below(prefix) {
        let is_valid = |name: &str| check_name(name).is_ok();
        let page = BucketsJson::read(caller.client(), directory, after, is_valid).await?;
        return Ok(Json(page).into_response());
    }
    let mut buckets = Vec::new();
    if prefix.parent().as_ref() == Some(directory) {
        match BucketJson::read(caller.client(), prefix).await {
            Err(error) if matches!(error.code, Code::NotFound | Code::Denied) => {}
            bucket => buckets.push(bucket?),
        }
    }
    buckets.retain(|it| {
        after
            .as_ref()
            .is_none_or(|after| it.name.as_str() > after.as_str())
    });
    let page = BucketsJson {
        directory: directory.to_string(),
        buckets,
        next: None,
    };
    Ok(Json(page).into_response())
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
    let text = read_document(caller.client(), &bucket, document).await?;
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
    write_document(caller.client(), &bucket, document, text, &OpIds::Automatic).await?;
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
