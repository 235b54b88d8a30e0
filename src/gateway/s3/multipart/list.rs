//! ListParts and ListMultipartUploads.

use crate::context::Context;
use crate::error::to_s3;
use crate::expiration;
use crate::headers::checksum::set_checksum;
use crate::headers::etag;
use crate::key::Key;
use crate::list::Encoding;
use crate::multipart::scheme::{self, Scheme};
use crate::multipart::target::{Target, id_text, scheme_of};
use dfs_client::types::{DfsPath, S3Checksum, Uid};
use dfs_client::{Code, MultipartInfo, PartInfo};
use s3s::dto::{
    self, ListMultipartUploadsInput, ListMultipartUploadsOutput, ListPartsInput, ListPartsOutput,
};
use s3s::{S3Request, S3Result, s3_error};
use std::collections::BTreeMap;

/// Parts or uploads in one response, by default and at most, as in S3.
const ITEMS_MAX: u16 = 1_000;

/// Serves ListParts.
pub(crate) async fn list_parts(
    cx: Context,
    req: S3Request<ListPartsInput>,
) -> S3Result<ListPartsOutput> {
    let input = req.input;
    let limit = bounded("max-parts", input.max_parts, ITEMS_MAX)?.unwrap_or(ITEMS_MAX);
    let after = bounded("part-number-marker", input.part_number_marker, u16::MAX)?.unwrap_or(0);
    let target = Target::new(&cx, &input.bucket, &input.key, &input.upload_id).await?;
    let page = match cx.objects().list_parts(&target.upload, after, limit).await {
        Ok(page) => page,
        Err(error) => return Err(target.error(&cx, error).await),
    };
    let (owner, initiator) = owner(&cx, page.user);
    let (abort_date, abort_rule_id) =
        expiration::of_upload(&cx, &target.key, target.upload.created().into());
    Ok(ListPartsOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(input.upload_id),
        checksum_algorithm: target.scheme().map(Scheme::name),
        checksum_type: target.scheme().map(Scheme::kind),
        owner,
        initiator,
        storage_class: standard(),
        max_parts: Some(limit.into()),
        part_number_marker: Some(after.into()),
        next_part_number_marker: Some(page.parts.last().map_or(after, |last| last.number).into()),
        // A client would ask for an empty truncated page forever.
        is_truncated: Some(page.more && limit > 0),
        parts: Some(page.parts.iter().map(part).collect()),
        ..ListPartsOutput::default()
    })
}

/// Serves ListMultipartUploads.
pub(crate) async fn list_multipart_uploads(
    cx: Context,
    req: S3Request<ListMultipartUploadsInput>,
) -> S3Result<ListMultipartUploadsOutput> {
    let input = req.input;
    let bucket = cx.bucket(&input.bucket)?;
    let encoding = Encoding::parse(input.encoding_type.as_ref())?;
    let limit = bounded("max-uploads", input.max_uploads, ITEMS_MAX)?.unwrap_or(ITEMS_MAX);
    let mut page = Page {
        prefix: input.prefix.as_deref().unwrap_or_default(),
        delimiter: input.delimiter.as_deref().filter(|it| !it.is_empty()),
        key_marker: input.key_marker.as_deref().unwrap_or_default(),
        id_marker: input
            .upload_id_marker
            .as_deref()
            .filter(|it| !it.is_empty()),
        limit: limit.into(),
        items: BTreeMap::new(),
        is_truncated: false,
    };
    page.fill(&cx, &bucket).await?;
    let is_truncated = page.is_truncated && limit > 0;
    let items = page.items;
    let next = items.keys().next_back().filter(|_| is_truncated).cloned();
    let (next_key, next_id) = next.unzip();
    let mut uploads = Vec::new();
    let mut prefixes = Vec::new();
    for ((key, id), upload) in items {
        let key = Some(encoding.apply(key));
        let Some(upload) = upload else {
            prefixes.push(dto::CommonPrefix { prefix: key });
            continue;
        };
        let (owner, initiator) = owner(&cx, upload.user);
        uploads.push(dto::MultipartUpload {
            key,
            upload_id: Some(id),
            checksum_algorithm: scheme_of(upload.id).map(Scheme::name),
            checksum_type: scheme_of(upload.id).map(Scheme::kind),
            initiated: Some(etag::time(upload.created)),
            owner,
            initiator,
            storage_class: standard(),
        });
    }
    let shown = |text: Option<String>| text.map(|text| encoding.apply(text));
    Ok(ListMultipartUploadsOutput {
        bucket: Some(input.bucket),
        prefix: shown(input.prefix),
        delimiter: shown(input.delimiter.filter(|it| !it.is_empty())),
        key_marker: shown(input.key_marker).or(Some(String::new())),
        upload_id_marker: Some(input.upload_id_marker.unwrap_or_default()),
        next_key_marker: shown(next_key),
        next_upload_id_marker: next_id,
        encoding_type: input.encoding_type,
        max_uploads: Some(limit.into()),
        is_truncated: Some(is_truncated),
        uploads: Some(uploads),
        common_prefixes: Some(prefixes),
        request_charged: None,
    })
}

/// Selects one page of a listing from uploads that arrive in any order.
struct Page<'a> {
    prefix: &'a str,
    delimiter: Option<&'a str>,
    key_marker: &'a str,
    /// `None`: skip all uploads of the key `key_marker`.
    id_marker: Option<&'a str>,
    limit: usize,
    /// The first `limit` items by key and upload id. A common prefix has an empty id and no upload.
    items: BTreeMap<(String, String), Option<MultipartInfo>>,
    is_truncated: bool,
}

impl Page<'_> {
    /// Adds the uploads below the deepest directory that the prefix names.
    async fn fill(&mut self, cx: &Context, bucket: &DfsPath) -> S3Result<()> {
        let top = match self.prefix.rfind('/') {
            None => bucket.clone(),
            Some(end) => match Key::parse(bucket.clone(), &self.prefix[..=end]) {
                Ok(dir) => dir.path,
                // No key has this prefix.
                Err(_) => return cx.read_bucket(bucket).await.map(drop),
            },
        };
        let key_start = bucket.as_str().len() + 1;
        let visit = |upload: MultipartInfo| {
            let key = upload.path.as_str().get(key_start..).unwrap_or_default();
            self.add(key.to_owned(), upload);
        };
        match cx.objects().visit_multipart_uploads(&top, visit).await {
            Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => {
                cx.explain_missing(bucket).await
            }
            visited => visited.map_err(|error| to_s3(error, bucket)),
        }
    }

    fn add(&mut self, mut key: String, upload: MultipartInfo) {
        let id = id_text(upload.id);
        let is_after = match self.id_marker {
            Some(marker) => (key.as_str(), id.as_str()) > (self.key_marker, marker),
            None => key.as_str() > self.key_marker,
        };
        let Some(rest) = key.strip_prefix(self.prefix).filter(|_| is_after) else {
            return;
        };
        let end = (self.delimiter).and_then(|it| Some(rest.find(it)? + it.len()));
        match end {
            None => drop(self.items.insert((key, id), Some(upload))),
            Some(end) => {
                key.truncate(self.prefix.len() + end);
                if key != self.key_marker {
                    self.items.insert((key, String::new()), None);
                }
            }
        }
        if self.items.len() > self.limit {
            self.items.pop_last();
            self.is_truncated = true;
        }
    }
}

/// Lowers a parameter to `max`, and rejects a negative one.
fn bounded(name: &str, value: Option<i32>, max: u16) -> S3Result<Option<u16>> {
    let value = value.map(|value| u16::try_from(value.min(max.into())));
    let negative = |_| s3_error!(InvalidArgument, "{name} is negative; use 0 to {max}");
    value.transpose().map_err(negative)
}

fn part(info: &PartInfo) -> dto::Part {
    let md5 = info.digests.md5;
    let checksum = scheme::decode(&info.digests.checksum);
    let mut part = dto::Part {
        part_number: Some(info.number.into()),
        size: Some(info.size as i64),
        e_tag: Some(etag::of_checksum(S3Checksum { md5, parts: 0 })),
        last_modified: Some(etag::time(info.modified)),
        ..dto::Part::default()
    };
    set_checksum!(part, checksum.as_ref());
    part
}

fn owner(cx: &Context, user: Uid) -> (Option<dto::Owner>, Option<dto::Initiator>) {
    let owner = cx.owner(user);
    let initiator = dto::Initiator {
        display_name: owner.display_name.clone(),
        id: owner.id.clone(),
    };
    (Some(owner), Some(initiator))
}

fn standard() -> Option<dto::StorageClass> {
    Some(dto::StorageClass::from_static(dto::StorageClass::STANDARD))
}
