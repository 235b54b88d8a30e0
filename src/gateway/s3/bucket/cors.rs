//! GetBucketCors, PutBucketCors and DeleteBucketCors.

use dfs_client::access::DocumentKind;
use dfs_gateway_server::bucket::Cors;
use dfs_gateway_server::bucket::cors::Rule;
use s3s::{S3Request, S3Result, dto, s3_error};

use super::documents;
use crate::context::Context;
use crate::error::by_code;

pub(crate) async fn get_bucket_cors(
    cx: Context,
    req: S3Request<dto::GetBucketCorsInput>,
) -> S3Result<dto::GetBucketCorsOutput> {
    let text = documents::read(&cx, &req.input.bucket, DocumentKind::Cors).await?;
    let cors = Cors::parse(&text).map_err(|error| by_code(&error))?;
    let rules = cors.rules.into_iter().map(|rule| dto::CORSRule {
        id: rule.id,
        allowed_origins: rule.allowed_origins,
        allowed_methods: rule.allowed_methods,
        allowed_headers: Some(rule.allowed_headers),
        expose_headers: Some(rule.expose_headers),
        max_age_seconds: rule.max_age_seconds,
    });
    let cors_rules = Some(rules.collect());
    Ok(dto::GetBucketCorsOutput { cors_rules })
}

pub(crate) async fn put_bucket_cors(
    cx: Context,
    req: S3Request<dto::PutBucketCorsInput>,
) -> S3Result<dto::PutBucketCorsOutput> {
    let rules = req.input.cors_configuration.cors_rules;
    let rules = rules.into_iter().map(|rule| Rule {
        id: rule.id,
        allowed_origins: rule.allowed_origins,
        allowed_methods: rule.allowed_methods,
        allowed_headers: rule.allowed_headers.unwrap_or_default(),
        expose_headers: rule.expose_headers.unwrap_or_default(),
        max_age_seconds: rule.max_age_seconds,
    });
    let cors = Cors::new(rules.collect()).map_err(|error| s3_error!(InvalidRequest, "{error}"))?;
    let text = cors.to_json();
    documents::write(&cx, &req.input.bucket, DocumentKind::Cors, Some(&text)).await?;
    Ok(dto::PutBucketCorsOutput::default())
}

pub(crate) async fn delete_bucket_cors(
    cx: Context,
    req: S3Request<dto::DeleteBucketCorsInput>,
) -> S3Result<dto::DeleteBucketCorsOutput> {
    documents::write(&cx, &req.input.bucket, DocumentKind::Cors, None).await?;
    Ok(dto::DeleteBucketCorsOutput::default())
}
