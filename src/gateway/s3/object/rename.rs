//! RenameObject: the atomic rename of dfs. s3s does not know it, and parses it as PutObject.

use dfs_client::types::Precondition;
use percent_encoding::percent_decode;
use s3s::{S3ErrorCode, S3Request, S3Result, dto, s3_error};

use crate::conditions::{self, RENAME_SOURCE};
use crate::context::Context;
use crate::key::Key;

pub(crate) async fn rename_object(
    cx: Context,
    req: S3Request<dto::PutObjectInput>,
) -> S3Result<dto::PutObjectOutput> {
    let (bucket, headers) = (&req.input.bucket, &req.headers);
    let source = headers.get("x-amz-rename-source");
    let source = source.and_then(|value| percent_decode(value.as_bytes()).decode_utf8().ok());
    let Some(source) = source else {
        return Err(s3_error!(
            InvalidArgument,
            "send the URL-encoded source in x-amz-rename-source"
        ));
    };
    let from = key_of_source(&cx, bucket, &source).await?;
    let to = cx.key(bucket, &req.input.key)?;
    from.require_file()?;
    to.require_file()?;
    let target = conditions::for_write(headers)?;
    RENAME_SOURCE.require_dates(headers)?;
    let source = if RENAME_SOURCE.any_in(headers) {
        // The shard checks that the version which met the conditions is still the current one.
        let object = cx.open(&from, None).await?;
        RENAME_SOURCE.check_file(headers, object.file())?;
        Precondition::Matches(object.file().etag())
    } else {
        Precondition::Any
    };
    let client = &cx.client;
    let renamed = client.rename_object(&to.bucket, &from.path, &to.path, source, target);
    match renamed.await {
        Ok(_) => Ok(dto::PutObjectOutput::default()),
        Err(error) if error.path.as_deref() == Some(from.path.as_str()) => {
            Err(from.read_error(error))
        }
        Err(error) => Err(to.error(error)),
    }
}

/// Clients send `KEY` or `BUCKET/KEY`, with or without a leading slash. Fails with 400 if what looks
/// like the second is also the key of an object, because the wrong one might be renamed.
async fn key_of_source(cx: &Context, bucket: &str, source: &str) -> S3Result<Key> {
    let source = source.strip_prefix('/').unwrap_or(source);
    let key = source.strip_prefix(bucket);
    let Some(key) = key.and_then(|key| key.strip_prefix('/')) else {
        return cx.key(bucket, source);
    };
    if let Ok(other) = cx.key(bucket, source)
        && other.path.is_at_or_below(&cx.access_key.scope().prefix)
    {
        match cx.open_key(&other, None).await {
            Ok(_) => {
                return Err(s3_error!(
                    InvalidArgument,
                    "the source {source:?} can mean two keys; send {key:?}, or put the bucket in front"
                ));
            }
            Err(error) if *error.code() == S3ErrorCode::NoSuchKey => {}
            Err(error) => return Err(error),
        }
    }
    cx.key(bucket, key)
}
