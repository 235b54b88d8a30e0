//! CompleteMultipartUpload. The gateway validates the list against the stored parts and computes the
//! object's ETag and checksum. The shard then checks, as it commits, that those are still the parts.

use crate::context::{Context, LEVEL, url_of};
use crate::headers::checksum::{Algorithm, Checksum, set_checksum};
use crate::headers::lock::Lock;
use crate::headers::{conditions, etag, metadata};
use crate::multipart::layout::{self, StoredPart};
use crate::multipart::scheme::{self, Scheme};
use crate::multipart::target::Target;
use crate::multipart::upload::part_number;
use crate::{acl, expiration};
use dfs_client::limits::{MIB, PARTS_MAX};
use dfs_client::types::{MultipartUpload, S3Checksum, Xattrs};
use dfs_client::{Code, Completion, Error, NewPublicAcl, PartInfo, Reason};
use http::HeaderMap;
use s3s::dto::{self, CompleteMultipartUploadInput, CompleteMultipartUploadOutput, CompletedPart};
use s3s::{S3Error, S3Request, S3Result, s3_error};

/// The size of every part but the last, as in S3.
const PART_BYTES_MIN: u64 = 5 * MIB;

/// A part as the request names it.
struct Named<'a> {
    number: u16,
    md5: [u8; 16],
    xml: &'a CompletedPart,
}

/// The object that an upload has become.
struct Completed {
    version_id: Option<String>,
    expiration: Option<String>,
    checksum: Option<Checksum>,
}

/// Serves CompleteMultipartUpload. An error has its own status, and is never sent inside a 200.
pub(crate) async fn complete_multipart_upload(
    cx: Context,
    req: S3Request<CompleteMultipartUploadInput>,
) -> S3Result<CompleteMultipartUploadOutput> {
    let input = req.input;
    let headers = &req.headers;
    let target = Target::new(&cx, &input.bucket, &input.key, &input.upload_id).await?;
    let listed = input.multipart_upload.as_ref();
    let named = named_parts(
        listed
            .and_then(|it| it.parts.as_deref())
            .unwrap_or_default(),
    )?;
    let md5s: Vec<[u8; 16]> = named.iter().map(|part| part.md5).collect();
    let content = S3Checksum {
        md5: md5_many::md5(md5s.as_flattened()),
        parts: named.len() as u16,
    };
    let done = match commit(&cx, &target, &input, headers, &named, content).await? {
        Ok(done) => done,
        Err(error) => completed_earlier(&cx, &target, content, error).await?,
    };
    let mut output = CompleteMultipartUploadOutput {
        location: url_of(&cx.peer, headers, req.uri.path()),
        bucket: Some(input.bucket),
        key: Some(input.key),
        e_tag: Some(etag::of_checksum(content)),
        version_id: done.version_id,
        expiration: done.expiration,
        checksum_type: done.checksum.as_ref().map(Checksum::kind),
        ..CompleteMultipartUploadOutput::default()
    };
    set_checksum!(output, done.checksum.as_ref());
    Ok(output)
}

/// Writes the object. The inner error is the cluster's.
async fn commit(
    cx: &Context,
    target: &Target,
    input: &CompleteMultipartUploadInput,
    headers: &HeaderMap,
    named: &[Named<'_>],
    content: S3Checksum,
) -> S3Result<Result<Completed, Error>> {
    let precondition = conditions::for_write(headers)?;
    let claimed = Checksum::from_headers(headers)?;
    let reader = cx.reader(None);
    let listed = reader
        .objects()
        .list_parts(&target.upload, 0, PARTS_MAX as u16);
    let (stored, mut xattrs) = match listed.await {
        Ok(page) => (page.parts, page.xattrs),
        Err(error) => return Ok(Err(error)),
    };
    let acl = acl::take_from(&mut xattrs);
    let cx = if acl.is_some() { &cx.with_acl(acl) } else { cx };
    let lock = Lock::take_from(&mut xattrs)?.starting(cx.now());
    let parts = select(named, &stored)?;
    let size: u128 = parts.iter().map(|part| u128::from(part.size)).sum();
    if (input.mpu_object_size).is_some_and(|claim| u128::try_from(claim) != Ok(size)) {
        return Err(s3_error!(
            InvalidRequest,
            "x-amz-mp-object-size is wrong: the parts have {size} bytes"
        ));
    }
    let kind = input.checksum_type.as_ref().map(dto::ChecksumType::as_str);
    let scheme = choose_scheme(target.scheme(), claimed.as_ref(), kind)?;
    let checksum = describe(&mut xattrs, content, parts, scheme)?;
    if claimed.is_some_and(|claimed| !checksum.as_ref().is_some_and(|it| agrees(it, &claimed))) {
        return Err(s3_error!(
            BadDigest,
            "the checksum does not match those of the parts; the upload is unchanged"
        ));
    }
    let size = u64::try_from(size).unwrap_or(u64::MAX);
    let expiration = expiration::of_object(cx, &target.key, cx.now(), size, &xattrs);
    let completion = Completion {
        parts: named.iter().map(|part| (part.number, part.md5)).collect(),
        md5: content.md5,
        precondition,
        xattrs,
        acl: acl.map(|acl| NewPublicAcl::new(acl, &target.key.bucket)),
    };
    let version = cx
        .objects()
        .complete_multipart(&target.upload, completion, lock);
    Ok(version.await.map(|version| Completed {
        version_id: etag::written_id(&version),
        expiration,
        checksum,
    }))
}

/// Returns the object if the upload is gone because the same request has completed it, and the
/// object was not replaced since. Otherwise returns the error.
async fn completed_earlier(
    cx: &Context,
    target: &Target,
    content: S3Checksum,
    error: Error,
) -> S3Result<Completed> {
    if error.is(Reason::NoSuchMultipartUpload) {
        let path = &target.upload.path;
        let id = target.upload.id;
        let reader = cx.reader(None);
        let opened = reader.objects().open(path, None, LEVEL);
        match opened.await {
            Ok(object) => {
                let file = object.file();
                let fields = &object.file().attrs.extensions;
                if fields.get() == Some(MultipartUpload(id)) && fields.get() == Some(content) {
                    return Ok(Completed {
                        version_id: etag::shown_id(file, None).filter(|id| id != etag::NULL),
                        expiration: expiration::of_stored(cx, &target.key, &object),
                        checksum: metadata::checksum_of(file, object.xattrs()),
                    });
                }
            }
            Err(why) if matches!(why.code, Code::NotFound | Code::Conflict | Code::Denied) => {}
            Err(why) => return Err(target.key.error(why)),
        }
    }
    Err(target.error(cx, error).await)
}

/// Validates the list of a request.
fn named_parts(listed: &[CompletedPart]) -> S3Result<Vec<Named<'_>>> {
    let malformed = || {
        s3_error!(
            MalformedXML,
            "list at least one Part, each with its PartNumber and ETag"
        )
    };
    let mut named: Vec<Named<'_>> = Vec::new();
    for xml in listed {
        let (number, etag) = (xml.part_number.zip(xml.e_tag.as_ref())).ok_or_else(malformed)?;
        let number = part_number(number)?;
        if named.last().is_some_and(|last| last.number >= number) {
            return Err(s3_error!(
                InvalidPartOrder,
                "part {number} is repeated or out of order; list the parts in ascending order"
            ));
        }
        let md5 = etag::parse_checksum(&etag.value().to_ascii_lowercase());
        let md5 = md5.filter(|checksum| checksum.parts == 0);
        let md5 = md5.ok_or_else(|| invalid_part(number, "ETag"))?.md5;
        named.push(Named { number, md5, xml });
    }
    if named.is_empty() {
        Err(malformed())
    } else {
        Ok(named)
    }
}

/// Returns the named parts from among the stored ones.
fn select(named: &[Named<'_>], stored: &[PartInfo]) -> S3Result<Vec<StoredPart>> {
    let find = |part: &Named<'_>| {
        let at = stored.binary_search_by_key(&part.number, |info| info.number);
        let info = at.ok().map(|at| &stored[at]);
        let info = info.filter(|info| info.digests.md5 == part.md5);
        let info = info.ok_or_else(|| invalid_part(part.number, "ETag"))?;
        let checksum = scheme::decode(&info.digests.checksum);
        let actual = checksum.as_ref().map(|sum| (sum.algorithm, sum.text()));
        if claimed_checksums(part.xml).any(|claimed| Some(claimed) != actual)
            || has_unsupported_checksum(part.xml)
        {
            return Err(invalid_part(part.number, "checksum"));
        }
        Ok(StoredPart {
            number: part.number,
            size: info.size,
            checksum,
        })
    };
    let parts = named.iter().map(find).collect::<S3Result<Vec<_>>>()?;
    let mut all_but_last = parts.iter().take(parts.len().saturating_sub(1));
    if let Some(StoredPart { number, size, .. }) = all_but_last.find(|it| it.size < PART_BYTES_MIN)
    {
        return Err(s3_error!(
            EntityTooSmall,
            "part {number} has {size} bytes; every part but the last needs {PART_BYTES_MIN}"
        ));
    }
    Ok(parts)
}

fn claimed_checksums(xml: &CompletedPart) -> impl Iterator<Item = (Algorithm, String)> {
    let fields = [
        (Algorithm::Crc32, xml.checksum_crc32.clone()),
        (Algorithm::Crc32c, xml.checksum_crc32c.clone()),
        (Algorithm::Crc64Nvme, xml.checksum_crc64nvme.clone()),
        (Algorithm::Sha1, xml.checksum_sha1.clone()),
        (Algorithm::Sha256, xml.checksum_sha256.clone()),
        (Algorithm::Sha512, xml.checksum_sha512.clone()),
    ];
    (fields.into_iter()).filter_map(|(algorithm, text)| Some((algorithm, text?)))
}

/// No stored part has a checksum of these algorithms.
fn has_unsupported_checksum(xml: &CompletedPart) -> bool {
    let fields = [
        &xml.checksum_md5,
        &xml.checksum_xxhash3,
        &xml.checksum_xxhash64,
        &xml.checksum_xxhash128,
    ];
    fields.iter().any(|field| field.is_some())
}

/// Returns the scheme with which the upload was created, or else the one that verifies the checksum
/// of this request.
fn choose_scheme(
    created: Option<Scheme>,
    claimed: Option<&Checksum>,
    kind: Option<&str>,
) -> S3Result<Option<Scheme>> {
    match (created, claimed) {
        (Some(scheme), _) if kind.is_some_and(|kind| kind != scheme.kind().as_str()) => {
            Err(s3_error!(
                BadDigest,
                "the upload was created with another x-amz-checksum-type"
            ))
        }
        (None, Some(claimed)) => {
            let implied = claimed.kind();
            let scheme = Scheme::new(claimed.algorithm, kind.or(Some(implied.as_str())));
            // A SHA without the number of parts.
            scheme
                .or_else(|_| Scheme::new(claimed.algorithm, kind))
                .map(Some)
        }
        (created, _) => Ok(created),
    }
}

/// Adds the parts and the checksum of an object to its attributes, and returns that checksum.
fn describe(
    xattrs: &mut Xattrs,
    content: S3Checksum,
    mut parts: Vec<StoredPart>,
    scheme: Option<Scheme>,
) -> S3Result<Option<Checksum>> {
    let Some(scheme) = scheme else {
        parts.iter_mut().for_each(|part| part.checksum = None);
        layout::record(xattrs, content, &parts);
        return Ok(None);
    };
    let mut digests = Vec::with_capacity(parts.len());
    for part in &parts {
        let checksum = (part.checksum.as_ref()).filter(|it| it.algorithm == scheme.algorithm);
        let checksum = checksum.ok_or_else(|| invalid_part(part.number, "kind of checksum"))?;
        digests.push((part.size, &checksum.digest[..]));
    }
    let checksum = scheme.combine(&digests);
    metadata::set_checksum(xattrs, &checksum, content);
    layout::record(xattrs, content, &parts);
    Ok(Some(checksum))
}

/// Returns whether a checksum is the claimed one. A claim may leave out the number of parts.
fn agrees(actual: &Checksum, claimed: &Checksum) -> bool {
    (actual.algorithm, &actual.digest) == (claimed.algorithm, &claimed.digest)
        && [0, actual.parts].contains(&claimed.parts)
}

fn invalid_part(number: u16, property: &str) -> S3Error {
    s3_error!(
        InvalidPart,
        "the upload has no part {number} with that {property}; ListParts shows its parts"
    )
}
