//! ListBuckets: the directories of valid bucket names that the caller may read.

use dfs_client::types::{DfsPath, Name, Timestamp};
use s3s::path::check_bucket_name;
use s3s::{S3ErrorCode, S3Request, S3Result, dto, s3_error};

use crate::context::Context;
use crate::error::by_code;
use crate::headers::etag;

/// The most buckets in a response, as in AWS.
const BUCKETS_MAX: usize = 10_000;

pub(crate) async fn list_buckets(
    cx: Context,
    req: S3Request<dto::ListBucketsInput>,
) -> S3Result<dto::ListBucketsOutput> {
    let signer = cx.signer()?;
    let input = req.input;
    let limit = match input.max_buckets.map(usize::try_from) {
        None => BUCKETS_MAX,
        Some(Ok(limit @ 1..=BUCKETS_MAX)) => limit,
        Some(_) => {
            return Err(s3_error!(
                InvalidArgument,
                "max-buckets must be 1 to {BUCKETS_MAX}"
            ));
        }
    };
    // The token is the name of the last bucket.
    let after = input.continuation_token.unwrap_or_default();
    if !after.is_empty() && !check_bucket_name(&after) {
        return Err(s3_error!(
            InvalidArgument,
            "the continuation token is not valid; list from the start"
        ));
    }
    let prefix = input.prefix.as_deref().unwrap_or_default();
    let is_wanted =
        |name: &str| name > after.as_str() && name.starts_with(prefix) && check_bucket_name(name);

    let scope = &signer.scope().prefix;
    let mut buckets = if cx.shared.directory.is_at_or_below(scope) {
        let after = Name::parse(&after).ok();
        let listed = cx
            .objects()
            .list_buckets(&cx.shared.directory, after, limit + 1, is_wanted);
        let listed = listed.await.map_err(|error| by_code(&error))?.into_iter();
        listed
            .map(|it| bucket(it.name, it.dir.attrs.created))
            .collect()
    } else {
        Vec::from_iter(bucket_of_scope(&cx, scope, is_wanted).await?)
    };
    let is_truncated = buckets.len() > limit;
    buckets.truncate(limit);
    let last = buckets.last().filter(|_| is_truncated);
    Ok(dto::ListBucketsOutput {
        continuation_token: last.and_then(|bucket| bucket.name.clone()),
        buckets: Some(buckets),
        owner: Some(cx.owner(signer.caller().uid)),
        prefix: input.prefix,
    })
}

/// Returns the one bucket that an access key with this prefix can use, if there is one.
async fn bucket_of_scope(
    cx: &Context,
    scope: &DfsPath,
    is_wanted: impl Fn(&str) -> bool,
) -> S3Result<Option<dto::Bucket>> {
    let directory = &cx.shared.directory;
    let name = scope.names().nth(directory.depth());
    let name = name.filter(|name| scope.is_at_or_below(directory) && is_wanted(name.as_str()));
    let Some(name) = name else {
        return Ok(None);
    };
    match cx.stat_bucket(&cx.bucket(name.as_str())?).await {
        Ok(dir) => {
            let created = dir.map(|dir| dir.attrs.created);
            Ok(Some(bucket(name, created.unwrap_or_default())))
        }
        Err(error) => match error.code() {
            S3ErrorCode::NoSuchBucket | S3ErrorCode::AccessDenied => Ok(None),
            _ => Err(error),
        },
    }
}

fn bucket(name: Name, created: Timestamp) -> dto::Bucket {
    dto::Bucket {
        name: Some(name.into()),
        creation_date: Some(etag::time(created)),
        bucket_arn: None,
        bucket_region: None,
    }
}
