//! Starts an upload, adds parts to it, and aborts it.

use crate::body::{self, Checks, Digests};
use crate::context::Context;
use crate::error::not_implemented;
use crate::headers::checksum::{Algorithm, set_checksum};
use crate::headers::lock::Lock;
use crate::headers::{conditions, etag, metadata};
use crate::multipart::scheme::{self, Scheme};
use crate::multipart::target::{Target, id_text};
use crate::{acl, expiration};
use dfs_client::access::Action;
use dfs_client::limits::PARTS_MAX;
use dfs_client::types::S3Checksum;
use dfs_client::{NewLock, PartDigests};
use futures::TryStreamExt;
use http::HeaderMap;
use parking_lot::Mutex;
use s3s::dto::{
    self, AbortMultipartUploadInput, AbortMultipartUploadOutput, CreateMultipartUploadInput,
    CreateMultipartUploadOutput, UploadPartCopyInput, UploadPartCopyOutput, UploadPartInput,
    UploadPartOutput,
};
use s3s::{S3Request, S3Result, s3_error};
use std::ops::Range;

/// Serves CreateMultipartUpload.
pub(crate) async fn create_multipart_upload(
    cx: Context,
    req: S3Request<CreateMultipartUploadInput>,
) -> S3Result<CreateMultipartUploadOutput> {
    let input = req.input;
    let key = cx.key(&input.bucket, &input.key)?;
    key.require_file()?;
    let kind = input.checksum_type.as_ref().map(dto::ChecksumType::as_str);
    let scheme = match &input.checksum_algorithm {
        Some(name) => Some(Scheme::new(Algorithm::parse(name.as_str())?, kind)?),
        None if kind.is_none() => None,
        None => {
            return Err(s3_error!(
                InvalidRequest,
                "x-amz-checksum-type needs x-amz-checksum-algorithm; send both or neither"
            ));
        }
    };
    let mut xattrs = metadata::from_request(&req.headers)?;
    let lock = Lock::requested(&req.headers, &key, cx.now())?;
    let new_lock = lock.starting(cx.now());
    // The shard sees the lock and the ACL only once all parts are uploaded.
    let mut later = Vec::from_iter(new_lock.retention.map(|_| Action::SetRetention));
    later.extend(new_lock.legal_hold.then_some(Action::SetLegalHold));
    if let Some(acl) = acl::of_headers(&req.headers) {
        later.push(Action::Publish);
        acl::keep_in(acl, &mut xattrs);
    }
    if !later.is_empty() {
        cx.precheck(&key, &later).await?;
    }
    if new_lock != NewLock::default() {
        cx.require_object_lock(&key.bucket).await?;
        lock.keep_in(&mut xattrs);
    }
    let label = Scheme::label(scheme);
    let created = cx
        .objects()
        .create_multipart(&key.bucket, &key.path, xattrs, label);
    let id = created.await.map_err(|error| key.error(error))?;
    let (abort_date, abort_rule_id) = expiration::of_upload(&cx, &key, cx.now());
    Ok(CreateMultipartUploadOutput {
        abort_date,
        abort_rule_id,
        bucket: Some(input.bucket),
        key: Some(input.key),
        upload_id: Some(id_text(id)),
        checksum_algorithm: scheme.map(Scheme::name),
        checksum_type: scheme.map(Scheme::kind),
        ..CreateMultipartUploadOutput::default()
    })
}

/// Serves UploadPart.
pub(crate) async fn upload_part(
    cx: Context,
    req: S3Request<UploadPartInput>,
) -> S3Result<UploadPartOutput> {
    let input = req.input;
    let number = part_number(input.part_number)?;
    let target = Target::new(&cx, &input.bucket, &input.key, &input.upload_id).await?;
    let algorithm = target.scheme().map(|scheme| scheme.algorithm);
    let (body, verdict) =
        body::verified(input.body, &req.headers, req.trailing_headers, algorithm)?;
    let size = body.size();
    let mut digests = None;
    let finish = |md5| Ok(stored(digests.insert(verdict.digests(md5)?)));
    let uploaded = cx
        .objects()
        .upload_part(&target.upload, number, body, size, finish);
    if let Err(error) = uploaded.await {
        return Err(match verdict.failure() {
            Some(failure) => failure,
            None => target.error(&cx, error).await,
        });
    }
    let digests = digests.expect("the part was stored with them");
    let mut output = UploadPartOutput {
        e_tag: Some(part_etag(&digests)),
        ..UploadPartOutput::default()
    };
    set_checksum!(output, digests.checksum.as_ref());
    Ok(output)
}

/// Serves UploadPartCopy. The bytes pass through the gateway, because the part's ETag is their MD5.
pub(crate) async fn upload_part_copy(
    cx: Context,
    req: S3Request<UploadPartCopyInput>,
) -> S3Result<UploadPartCopyOutput> {
    let input = req.input;
    let number = part_number(input.part_number)?;
    let target = Target::new(&cx, &input.bucket, &input.key, &input.upload_id).await?;
    let (reader, from, version) = cx.source(&req.headers).await?;
    let source = reader.open_source(&from, version).await?;
    conditions::check_source(&req.headers, source.file())?;
    let range = source_range(input.copy_source_range.as_deref(), source.file().size)?;

    let algorithm = target.scheme().map(|scheme| scheme.algorithm);
    let checks = Checks::new(&HeaderMap::new(), algorithm)?;
    let checks = Mutex::new(Some(checks));
    let mut digests = None;
    let size = range.end - range.start;
    body::require_copyable(size)?;
    let body = source.read(range).map_err(|error| from.read_error(error))?;
    let body = body.inspect_ok(|piece| checks.lock().iter_mut().for_each(|it| it.update(piece)));
    let finish = |md5| {
        let checks = checks.lock().take().expect("a body ends only once");
        let computed = (checks.finish(&HeaderMap::new())).and_then(|it| it.with_md5(md5));
        Ok(stored(
            digests.insert(computed.expect("no digest was declared")),
        ))
    };
    let uploaded = cx
        .objects()
        .upload_part(&target.upload, number, body, size, finish);
    if let Err(error) = uploaded.await {
        return Err(target.error(&cx, error).await);
    }

    let digests = digests.expect("the part was stored with them");
    let now = cx.shared.gateway.env().clock.wall();
    let mut result = dto::CopyPartResult {
        e_tag: Some(part_etag(&digests)),
        last_modified: Some(etag::time(now.into())),
        ..dto::CopyPartResult::default()
    };
    set_checksum!(result, digests.checksum.as_ref());
    Ok(UploadPartCopyOutput {
        copy_part_result: Some(result),
        copy_source_version_id: etag::shown_id(source.file(), version),
        ..UploadPartCopyOutput::default()
    })
}

/// Serves AbortMultipartUpload.
pub(crate) async fn abort_multipart_upload(
    cx: Context,
    req: S3Request<AbortMultipartUploadInput>,
) -> S3Result<AbortMultipartUploadOutput> {
    let input = req.input;
    if input.if_match_initiated_time.is_some() {
        return Err(not_implemented("x-amz-if-match-initiated-time"));
    }
    let target = Target::new(&cx, &input.bucket, &input.key, &input.upload_id).await?;
    match cx.objects().abort_multipart(&target.upload).await {
        Ok(()) => Ok(AbortMultipartUploadOutput::default()),
        Err(error) => Err(target.error(&cx, error).await),
    }
}

/// Validates the number of a part. The error is `InvalidArgument`.
pub(super) fn part_number(number: i32) -> S3Result<u16> {
    let valid = u16::try_from(number).ok();
    let valid = valid.filter(|number| (1..=PARTS_MAX).contains(&usize::from(*number)));
    valid.ok_or_else(|| {
        s3_error!(
            InvalidArgument,
            "{number} is not a part number; use 1 to {PARTS_MAX}"
        )
    })
}

/// Parses `x-amz-copy-source-range` for a source of `size` bytes. Unlike `Range`, it must name both
/// ends, and both must exist.
fn source_range(header: Option<&str>, size: u64) -> S3Result<Range<u64>> {
    let Some(header) = header else {
        return Ok(0..size);
    };
    let offset = |text: &str| text.parse::<u64>().ok().filter(|_| !text.starts_with('+'));
    let ends = (header.strip_prefix("bytes=")).and_then(|ends| ends.split_once('-'));
    match ends.and_then(|(first, last)| offset(first).zip(offset(last))) {
        Some((first, last)) if first <= last && last < size => Ok(first..last + 1),
        Some((first, last)) if first <= last => Err(s3_error!(
            InvalidRange,
            "the source has only {size} bytes; copy a range within them"
        )),
        _ => Err(s3_error!(
            InvalidArgument,
            "x-amz-copy-source-range is malformed; use bytes=FIRST-LAST"
        )),
    }
}

fn stored(digests: &Digests) -> PartDigests {
    PartDigests {
        md5: digests.md5,
        checksum: scheme::encode(digests.checksum.as_ref()),
    }
}

fn part_etag(digests: &Digests) -> dto::ETag {
    let md5 = digests.md5;
    etag::of_checksum(S3Checksum { md5, parts: 0 })
}
