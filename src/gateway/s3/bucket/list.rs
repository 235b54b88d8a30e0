//! ListBuckets: the directories of valid bucket names that the caller may read.

use dfs_client::types::{DfsPath, Name, Timestamp};
use dfs_client::{Code, EntryInfo, ListOptions};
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
        let listed = list(&cx, after, limit + 1, is_wanted).await;
        listed.map_err(|error| by_code(&error))?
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

/// Returns at least `count` buckets, if there are that many.
async fn list(
    cx: &Context,
    after: Option<Name>,
    count: usize,
    is_wanted: impl Fn(&str) -> bool,
) -> dfs_client::Result<Vec<dto::Bucket>> {
    let directory = &cx.shared.directory;
    let options = ListOptions {
        after,
        attrs: true,
        ..ListOptions::default()
    };
    let mut pages = cx.fs().list(directory, options);
    let mut buckets = Vec::new();
    while buckets.len() < count {
        let Some(page) = unless_missing(pages.next_page().await)?.flatten() else {
            break;
        };
        for (name, entry) in page.entries {
            let entry = match entry {
                _ if !is_wanted(name.as_str()) => None,
                // A junction: its attributes are in the child shard.
                EntryInfo::Bare { .. } => {
                    unless_missing(cx.fs().stat_without_ranges(&directory.join(&name)?).await)?
                }
                entry => Some(entry),
            };
            if let Some(EntryInfo::Dir(dir)) = entry
                && dir.is_readable()
            {
                buckets.push(bucket(name, dir.attrs.created));
            }
        }
    }
    Ok(buckets)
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

fn unless_missing<T>(result: dfs_client::Result<T>) -> dfs_client::Result<Option<T>> {
    match result {
        Err(error) if error.code == Code::NotFound => Ok(None),
        result => result.map(Some),
    }
}

fn bucket(name: Name, created: Timestamp) -> dto::Bucket {
    dto::Bucket {
        name: Some(name.into()),
        creation_date: Some(etag::time(created)),
        bucket_region: None,
    }
}
