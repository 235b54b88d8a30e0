//! ListObjectVersions: the versions and delete markers of each key, newest first.
//!
//! s3s would write all delete markers before all versions, and `mc ls --rewind` would then show a
//! deleted key as present. So this module writes the XML.

use crate::context::{Context, LEVEL};
use crate::error::to_s3;
use crate::headers::etag;
use crate::key::Key;
use crate::list::query::{Query, Summary};
use bytes::Bytes;
use dfs_client::access::lifecycle::last_modified;
use dfs_client::types::{FileVersion, Kind, VersionId};
use dfs_client::{Code, ScanEntry, ScanItem};
use s3s::dto::{
    DeleteMarkerEntry, ListObjectVersionsInput, ListObjectVersionsOutput, ObjectVersion,
    ObjectVersionStorageClass,
};
use s3s::xml::{SerResult, SerializeContent, Serializer};
use s3s::{HttpResponse, S3Request, S3Response, S3Result, s3_error};

const NAMESPACE: &str = "http://s3.amazonaws.com/doc/2006-03-01/";

/// The body of the response, in its extensions.
#[derive(Clone)]
struct Document(Bytes);

pub(crate) async fn list_object_versions(
    cx: Context,
    request: S3Request<ListObjectVersionsInput>,
) -> S3Result<S3Response<ListObjectVersionsOutput>> {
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
    let before = match id {
        Some(VersionId::ETag(etag)) => Some(etag.version),
        Some(_) => number_of_null(&cx, &query, &key_marker).await?,
        None => None,
    };
    let options = query.options(&key_marker);
    let page = cx
        .objects()
        .scan_versions(&query.bucket, &options, before)
        .await;
    let page = page.map_err(|error| to_s3(error, &query.bucket))?;
    let is_versioned = cx.versioning(&query.bucket).await?.is_some();
    let last = page.items.last().filter(|_| page.is_truncated);
    let next_key_marker = last.map(|item| query.encoding.apply(item.key.clone()));
    // Unlike `null`, an ETag still tells the position after the client has deleted that version.
    let next_version_id_marker = last.and_then(|item| id_of(&item.entry, false));
    let head = ListObjectVersionsOutput {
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
        ..ListObjectVersionsOutput::default()
    };
    let mut bytes = Vec::new();
    let mut xml = Serializer::new(&mut bytes);
    let written = xml.decl().and_then(|()| {
        xml.element_with_ns("ListVersionsResult", NAMESPACE, |xml| {
            head.serialize_content(xml)?;
            let mut items = page.items;
            items.sort_by_key(|item| item.entry == ScanEntry::CommonPrefix);
            items
                .into_iter()
                .try_for_each(|item| write_item(xml, &cx, &query, item, is_versioned))
        })
    });
    written.expect("encoding to memory cannot fail");
    let mut response = S3Response::new(ListObjectVersionsOutput::default());
    response.extensions.insert(Document(bytes.into()));
    Ok(response)
}

/// Replaces the body that s3s has written, if this is the response of ListObjectVersions.
pub(crate) fn insert_versions(response: &mut HttpResponse) {
    if let Some(Document(xml)) = response.extensions_mut().remove() {
        *response.body_mut() = xml.into();
    }
}

/// Returns where a listing continues after the version `null` of a key. If that is gone, it repeats
/// the key rather than leave out versions.
async fn number_of_null(cx: &Context, query: &Query, key: &str) -> S3Result<Option<FileVersion>> {
    let Ok(Key { path, .. }) = Key::parse(query.bucket.clone(), key) else {
        return Ok(None);
    };
    // The number only positions the listing, which needs no right to read the key.
    let versioning = cx.shared.gateway.node_client().versioning();
    match versioning.stat(&path, Some(VersionId::Null), LEVEL).await {
        Ok(file) => Ok(Some(file.version)),
        Err(error) if error.code == Code::NotFound => Ok(Some(FileVersion(u64::MAX))),
        Err(error) if error.code == Code::Conflict => Ok(None),
        Err(error) => Err(to_s3(error, &query.bucket)),
    }
}

/// Returns `None` for a common prefix. A key that ends in `/` has no id, and a user who may not read
/// a file does not learn it. Without versioning, the ETag keeps a later delete from hitting a newer object.
fn id_of(entry: &ScanEntry, is_versioned: bool) -> Option<String> {
    match entry {
        ScanEntry::CommonPrefix | ScanEntry::Subdir { .. } => None,
        ScanEntry::Version { file, .. } if file.visible_etag().is_some() => {
            let id = if is_versioned {
                file.version_id()
            } else {
                VersionId::ETag(file.etag())
            };
            etag::shown_id(file, Some(id))
        }
        _ => Some(etag::NULL.to_owned()),
    }
}

fn write_item(
    xml: &mut Serializer<&mut Vec<u8>>,
    cx: &Context,
    query: &Query,
    ScanItem { key, entry }: ScanItem,
    is_versioned: bool,
) -> SerResult {
    let Some(summary) = Summary::of(&entry) else {
        return xml.content("CommonPrefixes", &query.common_prefix(key));
    };
    let key = Some(query.encoding.apply(key));
    let version_id = id_of(&entry, is_versioned);
    let owner = Some(cx.object_owner(summary.owner));
    let is_latest = Some(!matches!(
        entry,
        ScanEntry::Version {
            is_latest: false,
            ..
        }
    ));
    let last_modified = Some(match &entry {
        // rclone and mc order and name the versions of a key by their times.
        ScanEntry::Version { file, .. } if is_versioned => etag::exact_time(last_modified(file)),
        _ => summary.modified,
    });
    if matches!(&entry, ScanEntry::Version { file, .. } if file.kind() == Kind::DeleteMarker) {
        let marker = DeleteMarkerEntry {
            is_latest,
            key,
            last_modified,
            owner,
            version_id,
        };
        return xml.content("DeleteMarker", &marker);
    }
    let version = ObjectVersion {
        is_latest,
        key,
        last_modified,
        owner,
        version_id,
        e_tag: Some(summary.etag),
        size: Some(summary.size),
        storage_class: Some(ObjectVersionStorageClass::from_static(
            ObjectVersionStorageClass::STANDARD,
        )),
        ..ObjectVersion::default()
    };
    xml.content("Version", &version)
}
