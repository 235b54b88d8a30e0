//! RenameObject: the atomic rename of dfs.

use dfs_client::types::{Kind, Precondition, Replacement, Xattrs};
use dfs_client::{Code, CopyRename, MultipartRef, Op, OpIds, OpState, Reason, VersioningReason};
use http::HeaderMap;
use percent_encoding::percent_decode;
use s3s::{S3Request, S3Result, dto, s3_error};

use crate::context::Context;
use crate::headers::conditions::{self, RENAME_SOURCE};
use crate::key::Key;

/// The longest client token, as in AWS.
const TOKEN_BYTES_MAX: usize = 64;

pub(crate) async fn rename_object(
    cx: Context,
    req: S3Request<dto::RenameObjectInput>,
) -> S3Result<dto::RenameObjectOutput> {
    let bucket = &req.input.bucket;
    let headers = &req.headers;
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
    let ids = op_ids(&cx, headers)?;
    let source = match source_condition(&cx, &from, headers).await {
        Ok(condition) => condition,
        // An earlier attempt may have moved the source. Its stored result is returned then.
        Err(unmet) => {
            let state = cx
                .client
                .ops()
                .status_at(&ids, std::slice::from_ref(&from.path));
            match state.await.map_err(|error| from.error(error))? {
                OpState::Applied(_) => conditions::NEVER,
                OpState::Started | OpState::Unknown => return Err(unmet),
            }
        }
    };
    let bucket_depth = u16::try_from(to.bucket.depth());
    let replace = Replacement::Object {
        bucket_depth: bucket_depth.map_err(|_| to.error(Reason::TooDeep.into()))?,
        source,
        target,
    };
    let mut renamed = if ids == OpIds::Automatic {
        let renamed = cx
            .objects()
            .rename(&to.bucket, &from.path, &to.path, source, target);
        renamed.await.map(drop)
    } else {
        let rename = Op::Rename {
            from: from.path.clone(),
            to: to.path.clone(),
            replace,
            posix: None,
        };
        let command = (&from.path, &to.path, conditions_in(headers));
        let results = cx.fs().change_many_for(&command, vec![rename], &ids).await;
        results.and_then(|results| results.into_iter().try_for_each(|result| result.map(drop)))
    };
    if matches!(&renamed, Err(error) if error.is(VersioningReason::MustCopy.into())) {
        let copy = CopyRename {
            from: &from.path,
            to: &to.path,
            replace,
            posix: None,
            ids: &ids,
            index: 0,
        };
        renamed = Box::pin(move_by_copy(&cx, &to, copy)).await;
    }
    match renamed {
        Ok(()) => Ok(dto::RenameObjectOutput::default()),
        Err(error) if error.path.as_deref() == Some(from.path.as_str()) => {
            Err(from.read_error(error))
        }
        Err(error) => Err(to.error(error)),
    }
}

/// The copy is an atomic batch, which creates no prefixes. If those of the target are missing, an empty
/// upload creates them, and keeps them from being pruned meanwhile.
async fn move_by_copy(cx: &Context, to: &Key, copy: CopyRename<'_>) -> dfs_client::Result<()> {
    let objects = cx.objects();
    let parent = to.path.parent().unwrap_or_else(|| to.bucket.clone());
    match cx.fs().stat_without_ranges(&parent).await {
        Err(error) if error.code == Code::NotFound => {}
        _ => return cx.fs().rename_by_copy(copy).await.map(drop),
    }
    let id = objects
        .create_multipart(&to.bucket, &to.path, Xattrs::default(), 0)
        .await?;
    let moved = cx.fs().rename_by_copy(copy).await;
    let path = to.path.clone();
    if let Err(error) = objects.abort_multipart(&MultipartRef { path, id }).await {
        tracing::debug!(%error, "the upload stays until it expires");
    }
    moved.map(drop)
}

/// Makes `x-amz-client-token` the operation id. Each access key has its own tokens, so that none gets
/// a result from outside its scope.
fn op_ids(cx: &Context, headers: &HeaderMap) -> S3Result<OpIds> {
    let token = headers.get("x-amz-client-token");
    match token.map(|token| token.to_str().unwrap_or_default()) {
        None => Ok(OpIds::Automatic),
        Some(token) if (1..=TOKEN_BYTES_MAX).contains(&token.len()) => {
            Ok(OpIds::Given(format!("{}:{token}", cx.signer()?.id())))
        }
        Some(_) => Err(s3_error!(
            InvalidArgument,
            "x-amz-client-token has 1 to {TOKEN_BYTES_MAX} ASCII characters; use a random UUID"
        )),
    }
}

/// Checks the conditions on the source. The shard then requires the version that has met them.
async fn source_condition(cx: &Context, from: &Key, headers: &HeaderMap) -> S3Result<Precondition> {
    if !RENAME_SOURCE.any_in(headers) {
        return Ok(Precondition::Any);
    }
    let object = cx.as_get_object().open(from, None).await?;
    RENAME_SOURCE.check_file(headers, object.file())?;
    Ok(Precondition::Matches(object.file().etag()))
}

/// Returns the conditional headers, in an order that every attempt shares.
fn conditions_in(headers: &HeaderMap) -> Vec<(&str, &[u8])> {
    let mut all = Vec::from_iter((headers.iter()).map(|(name, it)| (name.as_str(), it.as_bytes())));
    all.retain(|(name, _)| name.starts_with("if-") || name.starts_with("x-amz-rename-source-if-"));
    all.sort_unstable();
    all
}

/// Clients send `KEY` or `BUCKET/KEY`, with or without a leading slash. Fails with 400 if what looks
/// like the second is also the key of an object, because the wrong one might be renamed.
async fn key_of_source(cx: &Context, bucket: &str, source: &str) -> S3Result<Key> {
    let source = source.strip_prefix('/').unwrap_or(source);
    let key = source.strip_prefix(bucket);
    let Some(key) = key.and_then(|key| key.strip_prefix('/')) else {
        return cx.key(bucket, source);
    };
    if let Ok(other) = cx.key(bucket, source) {
        match cx.fs().stat_without_ranges(&other.path).await {
            Ok(entry) if entry.kind() == Kind::File => {
                return Err(s3_error!(
                    InvalidArgument,
                    "the source {source:?} can mean two keys; send {key:?}, or put the bucket in front"
                ));
            }
            Err(error) if !matches!(error.code, Code::NotFound | Code::Conflict | Code::Denied) => {
                return Err(other.error(error));
            }
            _ => {}
        }
    }
    cx.key(bucket, key)
}
