//! RenameObject: the atomic rename of dfs. s3s does not know it, and parses it as PutObject.

use dfs_client::types::Precondition;
use percent_encoding::percent_decode;
use s3s::{S3Request, S3Result, dto, s3_error};

use crate::conditions::{self, RENAME_SOURCE};
use crate::context::Context;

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
    let from = cx.key(bucket, key_of_source(&source, bucket))?;
    let to = cx.key(bucket, &req.input.key)?;
    from.require_file()?;
    to.require_file()?;
    let target = conditions::for_write(headers)?;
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

/// Clients send `KEY` or `BUCKET/KEY`, with or without a leading slash.
fn key_of_source<'a>(source: &'a str, bucket: &str) -> &'a str {
    let source = source.strip_prefix('/').unwrap_or(source);
    let key = source.strip_prefix(bucket);
    key.and_then(|key| key.strip_prefix('/')).unwrap_or(source)
}
