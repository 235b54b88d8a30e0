//! ListObjectVersions: the kept versions of each key, newest first.
//!
//! A scan finds the keys with their current versions. Only a key that has older ones costs another
//! request.

use crate::context::Context;
use crate::error::to_s3;
use crate::etag;
use crate::list::query::{Query, Summary};
use dfs_client::types::{DfsPath, ETag, FileInfo, Kind, ReadLevel};
use dfs_client::{Code, ScanEntry, ScanItem, ScanRequest, lacks_permission};
use futures::{StreamExt, stream};
use s3s::dto::{
    ListObjectVersionsInput, ListObjectVersionsOutput, ObjectVersion, ObjectVersionStorageClass,
};
use s3s::{S3Request, S3Result, s3_error};

/// Concurrent requests for the versions of keys.
const CONCURRENT_REQUESTS_MAX: usize = 16;

/// A version, a marker or a common prefix.
struct Row {
    item: ScanItem,
    is_latest: bool,
}

impl Row {
    /// Returns `None` for a common prefix. A marker has no version id, and a user who may not read
    /// a file does not learn it.
    fn version_id(&self) -> Option<String> {
        let id = match &self.item.entry {
            ScanEntry::Object { file, .. } => file.visible_etag(),
            ScanEntry::Marker(_) => None,
            ScanEntry::CommonPrefix => return None,
        };
        Some(id.map_or_else(|| "null".to_owned(), etag::version_id))
    }
}

pub(crate) async fn list_object_versions(
    cx: Context,
    request: S3Request<ListObjectVersionsInput>,
) -> S3Result<ListObjectVersionsOutput> {
    let input = request.input;
    let query = Query::new(
        cx.bucket(&input.bucket)?,
        input.prefix,
        input.delimiter,
        input.max_keys,
        input.encoding_type.as_ref(),
    )?;
    let key_marker = input.key_marker.unwrap_or_default();
    let id_marker = input.version_id_marker.unwrap_or_default();
    if key_marker.is_empty() && !id_marker.is_empty() {
        return Err(s3_error!(
            InvalidArgument,
            "version-id-marker needs a key-marker"
        ));
    }
    let id = etag::parse_version_id(Some(id_marker.as_str()).filter(|id| !id.is_empty()))?;
    let (rows, is_truncated) = page(&cx, &query, &key_marker, id).await?;
    let last = rows.last().filter(|_| is_truncated);
    let next_key_marker = last.map(|row| query.encoding.apply(row.item.key.clone()));
    let next_version_id_marker = last.and_then(Row::version_id);
    let mut versions = Vec::new();
    let mut prefixes = Vec::new();
    for row in rows {
        match Summary::of(&row.item.entry) {
            None => prefixes.push(query.common_prefix(row.item.key)),
            Some(summary) => versions.push(ObjectVersion {
                version_id: row.version_id(),
                key: Some(query.encoding.apply(row.item.key)),
                is_latest: Some(row.is_latest),
                e_tag: Some(summary.etag),
                last_modified: Some(summary.modified),
                size: Some(summary.size),
                owner: Some(cx.owner(summary.owner)),
                storage_class: Some(ObjectVersionStorageClass::from_static(
                    ObjectVersionStorageClass::STANDARD,
                )),
                ..ObjectVersion::default()
            }),
        }
    }
    Ok(ListObjectVersionsOutput {
        name: Some(input.bucket),
        prefix: Some(query.encoding.apply(query.prefix.clone())),
        delimiter: query.shown_delimiter(),
        key_marker: Some(query.encoding.apply(key_marker)),
        version_id_marker: Some(id_marker),
        max_keys: Some(query.max_keys),
        encoding_type: input.encoding_type,
        is_truncated: Some(next_key_marker.is_some()),
        next_key_marker,
        next_version_id_marker,
        versions: Some(versions),
        common_prefixes: Some(prefixes),
        ..ListObjectVersionsOutput::default()
    })
}

/// Returns the rows after version `id` of `key`, or after all its versions, and whether more follow.
async fn page(
    cx: &Context,
    query: &Query,
    key: &str,
    id: Option<ETag>,
) -> S3Result<(Vec<Row>, bool)> {
    let keys = query.scan(cx, key).await?;
    let mut rows = match id {
        Some(id) => older_than(cx, query, key, id).await?,
        None => Vec::new(),
    };
    let fetches = keys.items.into_iter().map(|item| rows_of(cx, query, item));
    let mut fetches = stream::iter(Vec::from_iter(fetches)).buffered(CONCURRENT_REQUESTS_MAX);
    while rows.len() <= query.limit()
        && let Some(more) = fetches.next().await
    {
        rows.extend(more?);
    }
    let is_truncated = keys.is_truncated || rows.len() > query.limit();
    rows.truncate(query.limit());
    Ok((rows, is_truncated))
}

/// Returns the versions of a key that follow one in the listing. That one need not exist any more:
/// clients delete the versions of a page before they ask for the next.
async fn older_than(cx: &Context, query: &Query, key: &str, id: ETag) -> S3Result<Vec<Row>> {
    let scan = ScanRequest::new(&query.bucket, &query.prefix, &query.delimiter, "");
    if !key.starts_with(&query.prefix) || scan.common_prefix(key).is_some() {
        return Ok(Vec::new());
    }
    let mut rows = kept_versions(cx, query, key).await?;
    rows.retain(|row| match &row.item.entry {
        ScanEntry::Object { file, .. } => file.attrs.id == id.id && file.version < id.version,
        _ => false,
    });
    Ok(rows)
}

async fn rows_of(cx: &Context, query: &Query, item: ScanItem) -> S3Result<Vec<Row>> {
    if matches!(item.entry, ScanEntry::Object { old_versions, .. } if old_versions > 0) {
        // Boxed, because a page has a thousand of these futures, and few get here.
        let rows = Box::pin(kept_versions(cx, query, &item.key)).await?;
        if !rows.is_empty() {
            return Ok(rows);
        }
    }
    let is_latest = true;
    Ok(vec![Row { item, is_latest }])
}

/// Returns the versions of a key; none if it is not an object that the user may read.
async fn kept_versions(cx: &Context, query: &Query, key: &str) -> S3Result<Vec<Row>> {
    let text = format!("{}/{key}", query.bucket);
    let is_key = |path: &DfsPath| path.as_str() == text && !path.is_snapshot_path();
    let Some(path) = DfsPath::parse(&text).ok().filter(is_key) else {
        return Ok(Vec::new());
    };
    let is_object = |file: &FileInfo| file.kind() == Kind::File;
    let files = match cx.fs().versions(&path, ReadLevel::Linearizable).await {
        Ok(files) if files.first().is_some_and(is_object) => files,
        Ok(_) => Vec::new(),
        Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => Vec::new(),
        Err(error) if lacks_permission(&error) => Vec::new(),
        Err(error) => return Err(to_s3(error, &query.bucket)),
    };
    let rows = files.into_iter().filter(is_object).enumerate();
    let rows = rows.map(|(index, file)| {
        let key = key.to_owned();
        let old_versions = 0;
        let entry = ScanEntry::Object { file, old_versions };
        Row {
            item: ScanItem { key, entry },
            is_latest: index == 0,
        }
    });
    Ok(rows.collect())
}
