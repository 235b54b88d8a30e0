//! GetObjectAttributes.

use s3s::dto::ObjectAttributes as Attribute;
use s3s::{S3Request, S3Result, dto, s3_error};

use crate::context::Context;
use crate::headers::checksum::set_checksum;
use crate::headers::{conditions, etag, metadata};
use crate::multipart::{self, StoredPart};

/// The most parts in a response, as in AWS.
const PARTS_MAX: i32 = 1_000;

const KNOWN: [&str; 5] = [
    Attribute::ETAG,
    Attribute::CHECKSUM,
    Attribute::OBJECT_PARTS,
    Attribute::STORAGE_CLASS,
    Attribute::OBJECT_SIZE,
];

pub(crate) async fn get_object_attributes(
    cx: Context,
    req: S3Request<dto::GetObjectAttributesInput>,
) -> S3Result<dto::GetObjectAttributesOutput> {
    let input = req.input;
    // s3s does not split the header at its commas.
    let lists = input.object_attributes.iter();
    let wanted = lists.flat_map(|list| list.as_str().split(',').map(str::trim));
    let wanted: Vec<&str> = wanted.collect();
    if let Some(name) = wanted.iter().find(|name| !KNOWN.contains(name)) {
        let known = KNOWN.join(", ");
        return Err(s3_error!(
            InvalidArgument,
            "{name:?} is no attribute; use {known}"
        ));
    }
    let key = cx.existing_key(&input.bucket, &input.key).await?;
    let version = etag::parse_version_id(input.version_id.as_deref())?;
    let mut output = dto::GetObjectAttributesOutput::default();
    // As in AWS, it needs its own action and that of GetObject.
    let (etag, size) = if key.is_marker {
        cx.open_marker(&key, version).await?;
        let marker = cx.as_get_object().open_marker(&key, version).await?;
        let created = etag::time(marker.attrs.created);
        conditions::TARGET.check(&req.headers, &etag::of_marker(), &created)?;
        output.last_modified = Some(created);
        output.version_id = input.version_id;
        (etag::of_marker(), 0)
    } else {
        cx.open(&key, version).await?;
        let object = cx.as_get_object().open(&key, version).await?;
        let file = object.file();
        let xattrs = object.xattrs();
        conditions::TARGET.check_file(&req.headers, file)?;
        output.last_modified = Some(etag::modified(file));
        output.version_id = etag::shown_id(file, version);
        if wanted.contains(&Attribute::CHECKSUM) {
            output.checksum = metadata::checksum_of(file, xattrs).map(|checksum| {
                let mut fields = dto::Checksum::default();
                set_checksum!(fields, Some(&checksum));
                fields.checksum_type = Some(checksum.kind());
                fields
            });
        }
        if wanted.contains(&Attribute::OBJECT_PARTS) {
            let parts = multipart::parts_of(file, xattrs);
            output.object_parts =
                parts.map(|parts| page(&parts, input.part_number_marker, input.max_parts));
        }
        (etag::of(file), file.size)
    };
    let standard = dto::StorageClass::from_static(dto::StorageClass::STANDARD);
    output.e_tag = wanted.contains(&Attribute::ETAG).then_some(etag);
    output.storage_class = wanted
        .contains(&Attribute::STORAGE_CLASS)
        .then_some(standard);
    let size = i64::try_from(size).ok();
    output.object_size = size.filter(|_| wanted.contains(&Attribute::OBJECT_SIZE));
    Ok(output)
}

fn page(
    parts: &[StoredPart],
    after: Option<i32>,
    max: Option<i32>,
) -> dto::GetObjectAttributesParts {
    let after = after.unwrap_or(0);
    let max = max.unwrap_or(PARTS_MAX).clamp(0, PARTS_MAX);
    let mut rest = parts.iter().filter(|part| i32::from(part.number) > after);
    let describe = |part: &StoredPart| {
        let mut fields = dto::ObjectPart::default();
        set_checksum!(fields, part.checksum.as_ref());
        fields.part_number = Some(part.number.into());
        fields.size = i64::try_from(part.size).ok();
        fields
    };
    let shown: Vec<_> = rest.by_ref().take(max as usize).map(describe).collect();
    dto::GetObjectAttributesParts {
        is_truncated: Some(rest.next().is_some()),
        max_parts: Some(max),
        next_part_number_marker: shown.last().and_then(|part| part.part_number),
        part_number_marker: Some(after),
        parts: Some(shown),
        total_parts_count: i32::try_from(parts.len()).ok(),
    }
}
