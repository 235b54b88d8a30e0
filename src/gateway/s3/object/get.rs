//! GetObject and HeadObject. The headers, the conditions and the bytes all concern one version.

use std::ops::Range;

use dfs_client::Object;
use dfs_client::types::S3Checksum;
use futures::{StreamExt, TryStreamExt, stream};
use http::header::{ACCEPT_RANGES, CONTENT_RANGE, ETAG};
use http::{HeaderMap, HeaderValue};
use http_body::Frame;
use http_body_util::StreamBody;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Response, S3Result, dto, s3_error};

use crate::context::Context;
use crate::error::with_header;
use crate::headers::checksum::Checksum;
use crate::headers::conditions::{self, Unmet};
use crate::headers::lock::Lock;
use crate::headers::{etag, metadata};
use crate::key::Key;
use crate::{expiration, multipart};

/// What GetObject and HeadObject both ask for.
struct Query<'a> {
    key: Key,
    version_id: Option<&'a str>,
    range: Option<dto::Range>,
    part_number: Option<i32>,
    headers: &'a HeaderMap,
    is_head: bool,
}

/// What both answer.
struct Answer {
    /// `None`: the key is a marker.
    object: Option<Object>,
    bytes: Range<u64>,
    etag: dto::ETag,
    modified: dto::Timestamp,
    version_id: Option<String>,
    expiration: Option<String>,
    /// All headers for which there is no field here.
    headers: HeaderMap,
}

impl Answer {
    fn content_length(&self) -> Option<i64> {
        i64::try_from(self.bytes.end - self.bytes.start).ok()
    }
}

pub(crate) async fn get_object(
    cx: Context,
    req: S3Request<dto::GetObjectInput>,
) -> S3Result<S3Response<dto::GetObjectOutput>> {
    let input = req.input;
    let query = Query {
        key: cx.existing_key(&input.bucket, &input.key).await?,
        version_id: input.version_id.as_deref(),
        range: input.range,
        part_number: input.part_number,
        headers: &req.headers,
        is_head: false,
    };
    let mut answer = answer(&cx, &query).await?;
    let body = match &answer.object {
        Some(object) => body_of(object, answer.bytes.clone()).await,
        None => Ok(s3s::Body::empty()),
    };
    override_headers(&req.uri, &mut answer.headers)?;
    let output = dto::GetObjectOutput {
        body: Some(body.map_err(|error| query.key.read_error(error))?.into()),
        content_length: answer.content_length(),
        e_tag: Some(answer.etag),
        last_modified: Some(answer.modified),
        version_id: answer.version_id,
        expiration: answer.expiration,
        ..Default::default()
    };
    Ok(S3Response::with_headers(output, answer.headers))
}

pub(crate) async fn head_object(
    cx: Context,
    req: S3Request<dto::HeadObjectInput>,
) -> S3Result<S3Response<dto::HeadObjectOutput>> {
    let input = req.input;
    let query = Query {
        key: cx.existing_key(&input.bucket, &input.key).await?,
        version_id: input.version_id.as_deref(),
        range: input.range,
        part_number: input.part_number,
        headers: &req.headers,
        is_head: true,
    };
    let mut answer = answer(&cx, &query).await?;
    override_headers(&req.uri, &mut answer.headers)?;
    let output = dto::HeadObjectOutput {
        content_length: answer.content_length(),
        e_tag: Some(answer.etag),
        last_modified: Some(answer.modified),
        version_id: answer.version_id,
        expiration: answer.expiration,
        ..Default::default()
    };
    Ok(S3Response::with_headers(output, answer.headers))
}

/// Sets the headers of the query names `response-*`, which s3s does only for GET. The guard admits
/// only those that S3 has.
fn override_headers(uri: &http::Uri, headers: &mut HeaderMap) -> S3Result<()> {
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        if let Some(header) = name.strip_prefix("response-") {
            let parsed = header
                .parse::<http::HeaderName>()
                .ok()
                .zip(value.parse::<HeaderValue>().ok());
            let (header, value) =
                parsed.ok_or_else(|| s3_error!(InvalidArgument, "{name} cannot be a header"))?;
            headers.insert(header, value);
        }
    }
    Ok(())
}

async fn answer(cx: &Context, query: &Query<'_>) -> S3Result<Answer> {
    let mut answer = find(cx, query).await?;
    if let Some(object) = &answer.object {
        let lock = Lock {
            retention: object.file().retention().map(|it| (it.mode, it.until)),
            legal_hold: object.file().has_legal_hold().then_some(true),
        };
        lock.add_to(&mut answer.headers);
    }
    match conditions::TARGET.check(query.headers, &answer.etag, &answer.modified) {
        Ok(()) => {}
        Err(Unmet::NotModified(_)) => return Err(not_modified(&answer)),
        Err(unmet) => return Err(unmet.into()),
    }
    answer
        .headers
        .insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    let size = answer.bytes.end;
    let checksum = answer.object.as_ref();
    let checksum =
        checksum.and_then(|object| metadata::checksum_of(object.file(), object.xattrs()));
    let wants_checksum = query.headers.contains_key("x-amz-checksum-mode");
    let range = query.range;
    let range = range.filter(|_| conditions::range_applies(query.headers, &answer.etag));
    let selected = match (range, query.part_number) {
        (Some(_), Some(_)) => {
            return Err(s3_error!(
                InvalidRequest,
                "send either a range or a part number"
            ));
        }
        // A range has no checksum: clients would compare that of the whole object with its bytes.
        (Some(range), None) => {
            let bytes = range.check(size).ok().filter(|bytes| !bytes.is_empty());
            Some(bytes.ok_or_else(|| unsatisfiable(size))?)
        }
        (None, Some(number)) => {
            let checksum = checksum.filter(|_| wants_checksum);
            Some(select_part(&mut answer, number, checksum)?)
        }
        (None, None) => {
            if let Some(checksum) = checksum.filter(|_| wants_checksum) {
                checksum.add_to(&mut answer.headers);
            }
            None
        }
    };
    if let Some(bytes) = selected {
        if !bytes.is_empty() {
            let text = format!("bytes {}-{}/{size}", bytes.start, bytes.end - 1);
            answer.headers.insert(CONTENT_RANGE, ascii(text));
        }
        answer.bytes = bytes;
    }
    Ok(answer)
}

/// Returns the answer for the whole object.
async fn find(cx: &Context, query: &Query<'_>) -> S3Result<Answer> {
    let key = &query.key;
    let version = etag::parse_version_id(query.version_id)?;
    if key.is_marker {
        let marker = cx.open_marker(key, version).await?;
        return Ok(Answer {
            object: None,
            bytes: 0..0,
            etag: etag::of_marker(),
            modified: etag::time(marker.attrs.created),
            version_id: query.version_id.map(str::to_owned),
            expiration: expiration::of_object(cx, key, marker.attrs.created, 0, &marker.xattrs),
            headers: metadata::to_marker_headers(&marker.xattrs),
        });
    }
    let object = if query.is_head {
        // The response has no body to name what is missing.
        cx.open_key(key, version).await?
    } else {
        cx.open(key, version).await?
    };
    let file = object.file();
    let has_md5 = file.attrs.extensions.contains::<S3Checksum>();
    Ok(Answer {
        bytes: 0..file.size,
        etag: etag::of(file),
        modified: etag::modified(file),
        version_id: etag::shown_id(file, version),
        // A version that is read by its id may be noncurrent.
        expiration: expiration::of_stored(cx, key, &object).filter(|_| version.is_none()),
        headers: metadata::to_headers(object.xattrs(), has_md5),
        object: Some(object),
    })
}

/// Returns the bytes of a part, counted from 1, and adds its headers. An object that was not uploaded
/// in parts is its own only part. `whole` is the object's checksum, if it is wanted.
fn select_part(answer: &mut Answer, number: i32, whole: Option<Checksum>) -> S3Result<Range<u64>> {
    let object = answer.object.as_ref();
    let parts = object.and_then(|object| multipart::parts_of(object.file(), object.xattrs()));
    let count = parts.as_ref().map_or(1, Vec::len);
    let index = usize::try_from(number)
        .ok()
        .and_then(|number| number.checked_sub(1));
    let Some(index) = index.filter(|index| *index < count) else {
        return Err(s3_error!(
            InvalidPart,
            "the object has the parts 1 to {count}, not {number}"
        ));
    };
    let Some(parts) = parts else {
        if let Some(checksum) = whole {
            checksum.add_to(&mut answer.headers);
        }
        return Ok(answer.bytes.clone());
    };
    answer.headers.insert("x-amz-mp-parts-count", count.into());
    if let Some((whole, checksum)) = whole.zip(parts[index].checksum.as_ref()) {
        checksum.add_to(&mut answer.headers);
        let kind = ascii(whole.kind().as_str().to_owned());
        answer.headers.insert("x-amz-checksum-type", kind);
    }
    let start: u64 = parts[..index].iter().map(|part| part.size).sum();
    Ok(start..start + parts[index].size)
}

/// Waits for the first bytes, so that an object that cannot be read at all gets an error status. A
/// later failure closes the connection before `Content-Length` is reached.
async fn body_of(object: &Object, bytes: Range<u64>) -> dfs_client::Result<s3s::Body> {
    let length = bytes.end - bytes.start;
    let mut rest = object.read(bytes)?;
    let first = rest.try_next().await?.unwrap_or_default();
    if first.len() as u64 == length {
        return Ok(first.into());
    }
    let rest = rest.inspect_err(|error| tracing::warn!(%error, "an S3 download ended early"));
    let frames = stream::iter([Ok(first)]).chain(rest).map_ok(Frame::data);
    Ok(s3s::Body::http_body_unsync(StreamBody::new(frames)))
}

fn not_modified(answer: &Answer) -> S3Error {
    let etag = ascii(format!("\"{}\"", answer.etag.value()));
    let mut headers = HeaderMap::from_iter([(ETAG, etag)]);
    for name in ["cache-control", "expires"] {
        if let Some(value) = answer.headers.get(name) {
            headers.insert(name, value.clone());
        }
    }
    let mut error = S3Error::new(S3ErrorCode::NotModified);
    error.set_headers(headers);
    error
}

fn unsatisfiable(size: u64) -> S3Error {
    let error = s3_error!(
        InvalidRange,
        "the range is outside the object's {size} bytes"
    );
    with_header(error, CONTENT_RANGE, ascii(format!("bytes */{size}")))
}

/// Adds the size of the object to the error `InvalidRange`; s3s has no field for it. AWS's CRT starts
/// each download with a range, and recognises an empty object by this element.
pub(crate) fn add_actual_size(response: &mut s3s::HttpResponse) {
    let range = response.headers().get(CONTENT_RANGE);
    if let Some(size) = range.and_then(|range| range.to_str().ok()?.strip_prefix("bytes */"))
        && let Some(xml) = response.body().bytes()
    {
        let end = format!("<ActualObjectSize>{size}</ActualObjectSize></Error>");
        *response.body_mut() = String::from_utf8_lossy(&xml)
            .replace("</Error>", &end)
            .into();
    }
}

fn ascii(text: String) -> HeaderValue {
    HeaderValue::try_from(text).expect("the text is printable ASCII")
}
