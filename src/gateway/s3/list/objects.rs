//! ListObjects and ListObjectsV2.

use crate::context::Context;
use crate::list::query::{Query, Summary};
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use dfs_client::{KeyPage, ScanItem};
use s3s::dto::{
    CommonPrefix, ListObjectsInput, ListObjectsOutput, ListObjectsV2Input, ListObjectsV2Output,
    Object, ObjectStorageClass,
};
use s3s::{S3Request, S3Result, s3_error};

pub(crate) async fn list_objects(
    cx: Context,
    request: S3Request<ListObjectsInput>,
) -> S3Result<ListObjectsOutput> {
    let input = request.input;
    let query = Query::new(
        cx.bucket(&input.bucket)?,
        input.prefix,
        input.delimiter,
        input.max_keys,
        input.encoding_type.as_ref(),
    )?;
    let marker = input.marker.unwrap_or_default();
    let page = query.scan(&cx, &marker).await?;
    let next = next_after(&page).map(|key| query.encoding.apply(key.to_owned()));
    let (contents, common_prefixes) = show(&cx, &query, page.items, true);
    Ok(ListObjectsOutput {
        name: Some(input.bucket),
        prefix: Some(query.encoding.apply_sparingly(&query.prefix)),
        delimiter: query.shown_delimiter(),
        marker: Some(query.encoding.apply(marker)),
        max_keys: Some(query.max_keys),
        encoding_type: input.encoding_type,
        is_truncated: Some(page.is_truncated),
        next_marker: next,
        contents: Some(contents),
        common_prefixes: Some(common_prefixes),
        request_charged: None,
    })
}

pub(crate) async fn list_objects_v2(
    cx: Context,
    request: S3Request<ListObjectsV2Input>,
) -> S3Result<ListObjectsV2Output> {
    let input = request.input;
    let query = Query::new(
        cx.bucket(&input.bucket)?,
        input.prefix,
        input.delimiter,
        input.max_keys,
        input.encoding_type.as_ref(),
    )?;
    let after = match input.continuation_token.as_deref() {
        None | Some("") => input.start_after.clone().unwrap_or_default(),
        Some(token) => parse_token(token)?,
    };
    let page = query.scan(&cx, &after).await?;
    let next = next_after(&page).map(|key| BASE64_URL_SAFE_NO_PAD.encode(key));
    let count = page.items.len() as i32;
    let with_owner = input.fetch_owner == Some(true);
    let (contents, common_prefixes) = show(&cx, &query, page.items, with_owner);
    Ok(ListObjectsV2Output {
        name: Some(input.bucket),
        prefix: Some(query.encoding.apply(query.prefix.clone())),
        delimiter: query.shown_delimiter(),
        start_after: input.start_after.map(|key| query.encoding.apply(key)),
        continuation_token: input.continuation_token,
        max_keys: Some(query.max_keys),
        encoding_type: input.encoding_type,
        key_count: Some(count),
        is_truncated: Some(page.is_truncated),
        next_continuation_token: next,
        contents: Some(contents),
        common_prefixes: Some(common_prefixes),
        request_charged: None,
    })
}

/// Returns the key after which the next page starts, if there is one.
fn next_after(page: &KeyPage) -> Option<&str> {
    let last = page.items.last().filter(|_| page.is_truncated)?;
    Some(&last.key)
}

/// A token is that key in Base64. A forged one does no more than `start-after`.
fn parse_token(token: &str) -> S3Result<String> {
    let key = BASE64_URL_SAFE_NO_PAD.decode(token).ok();
    key.and_then(|key| String::from_utf8(key).ok())
        .ok_or_else(|| {
            s3_error!(
                InvalidArgument,
                "the continuation token is not from a listing; start the listing again"
            )
        })
}

fn show(
    cx: &Context,
    query: &Query,
    items: Vec<ScanItem>,
    with_owner: bool,
) -> (Vec<Object>, Vec<CommonPrefix>) {
    let mut objects = Vec::with_capacity(items.len());
    let mut prefixes = Vec::new();
    for ScanItem { key, entry } in items {
        match Summary::of(&entry) {
            None => prefixes.push(query.common_prefix(key)),
            Some(summary) => objects.push(Object {
                key: Some(query.encoding.apply(key)),
                e_tag: Some(summary.etag),
                last_modified: Some(summary.modified),
                size: Some(summary.size),
                owner: with_owner.then(|| cx.object_owner(summary.owner)),
                storage_class: Some(ObjectStorageClass::from_static(
                    ObjectStorageClass::STANDARD,
                )),
                ..Object::default()
            }),
        }
    }
    (objects, prefixes)
}
