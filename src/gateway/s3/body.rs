//! A request body that verifies itself. Its stream ends without an error only if the length, the
//! signature and the checksum all hold, and an upload commits only after that end. The upload computes
//! the MD5, and gets its ETag only from the call that compares that with `Content-MD5`.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use dfs_client::Error;
use dfs_client::limits::GIB;
use futures::{Stream, StreamExt};
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use s3s::dto::StreamingBlob;
use s3s::{S3Error, S3Result, TrailingHeaders, s3_error};

use crate::error::{custom, not_implemented};
use crate::headers::checksum::{Algorithm, Checksum, Hasher};

/// The most bytes that one copy passes through the gateway, which is AWS's limit for any copy. They
/// cost their client nothing, and holes do not even take space.
const COPIED_BYTES_MAX: u64 = 5 * GIB;

/// Checks the size of a body that the gateway would read from another object.
pub(crate) fn require_copyable(bytes: u64) -> S3Result<()> {
    if bytes <= COPIED_BYTES_MAX {
        return Ok(());
    }
    Err(s3_error!(
        InvalidRequest,
        "this copy would read {bytes} bytes (at most {COPIED_BYTES_MAX}); copy smaller ranges \
         with UploadPartCopy"
    ))
}

/// How the body of a request is sent and signed, by its header `x-amz-content-sha256`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Payload {
    /// The bytes themselves, signed by their SHA-256 or not at all.
    #[default]
    Plain,
    /// In the encoding `aws-chunked`, without signatures.
    UnsignedChunks,
    /// In the encoding `aws-chunked`, with a signature for each chunk.
    SignedChunks,
}

impl Payload {
    pub(crate) fn of(headers: &HeaderMap) -> Payload {
        match text(headers, "x-amz-content-sha256") {
            Some("STREAMING-UNSIGNED-PAYLOAD-TRAILER") => Payload::UnsignedChunks,
            Some(value) if value.starts_with("STREAMING-") => Payload::SignedChunks,
            _ => Payload::Plain,
        }
    }

    /// Returns the error for a body that arrived completely, but that s3s has rejected. The types
    /// of its errors are private.
    pub(crate) fn rejected(self) -> S3Error {
        match self {
            Payload::Plain => custom(
                "XAmzContentSHA256Mismatch",
                StatusCode::BAD_REQUEST,
                "the body does not match x-amz-content-sha256; send it again",
            ),
            Payload::UnsignedChunks => {
                s3_error!(IncompleteBody, "the encoding aws-chunked is malformed")
            }
            Payload::SignedChunks => s3_error!(
                SignatureDoesNotMatch,
                "a chunk or the trailer does not match its signature; send it again"
            ),
        }
    }
}

/// What was computed over a body that passed all checks.
#[derive(Clone, Debug)]
pub(crate) struct Digests {
    pub(crate) md5: [u8; 16],
    /// `None`: the request named no algorithm.
    pub(crate) checksum: Option<Checksum>,
}

/// A body that has passed all checks but that of its MD5.
#[derive(Clone, Debug)]
pub(crate) struct Checked {
    declared_md5: Option<[u8; 16]>,
    checksum: Option<Checksum>,
}

impl Checked {
    /// Compares the MD5 of the body with `Content-MD5`.
    pub(crate) fn with_md5(self, md5: [u8; 16]) -> S3Result<Digests> {
        if self.declared_md5.is_some_and(|declared| declared != md5) {
            return Err(mismatch("Content-MD5"));
        }
        let checksum = self.checksum;
        Ok(Digests { md5, checksum })
    }
}

/// Tells the outcome of a [`Body`] after the upload has consumed it.
#[derive(Clone, Default)]
pub(crate) struct Verdict(Arc<Mutex<Option<S3Result<Checked>>>>);

impl Verdict {
    /// Returns the digests. Fails unless the body has ended without an error, and may have this MD5.
    pub(crate) fn digests(&self, md5: [u8; 16]) -> dfs_client::Result<Digests> {
        let mut outcome = self.0.lock();
        let Some(Ok(checked)) = &*outcome else {
            return Err(Error::failed("the request body was not verified"));
        };
        checked.clone().with_md5(md5).map_err(|failure| {
            *outcome = Some(Err(failure));
            rejected()
        })
    }

    /// Takes the reason why the body was rejected, if it was.
    pub(crate) fn failure(&self) -> Option<S3Error> {
        self.0.lock().take_if(|outcome| outcome.is_err())?.err()
    }
}

/// Wraps the body of a PUT. `also` is an algorithm to compute even if the request names none.
///
/// # Errors
/// 411 without a length; 400 for malformed or contradictory checksum headers.
pub(crate) fn verified(
    body: Option<StreamingBlob>,
    headers: &HeaderMap,
    trailers: Option<TrailingHeaders>,
    also: Option<Algorithm>,
) -> S3Result<(Body, Verdict)> {
    wrap(body, headers, Some(declared_size(headers)?), trailers, also)
}

/// Marks a request whose body is the file of a form. The form's boundary ends it, and not a length.
#[derive(Clone)]
pub(crate) struct FormFile;

/// Like [`verified`], for a [`FormFile`].
pub(crate) fn of_form(
    body: Option<StreamingBlob>,
    headers: &HeaderMap,
) -> S3Result<(Body, Verdict)> {
    wrap(body, headers, None, None, None)
}

fn wrap(
    body: Option<StreamingBlob>,
    headers: &HeaderMap,
    size: Option<u64>,
    trailers: Option<TrailingHeaders>,
    also: Option<Algorithm>,
) -> S3Result<(Body, Verdict)> {
    let verdict = Verdict::default();
    let body = Body {
        stream: body.unwrap_or_else(|| s3s::Body::empty().into()),
        payload: Payload::of(headers),
        size: size.unwrap_or(0),
        may_be_longer: size.is_none(),
        received: 0,
        checks: Some(Box::new(Checks::new(headers, also)?)),
        trailers,
        verdict: verdict.clone(),
    };
    Ok((body, verdict))
}

/// The decoded bytes of a request.
pub(crate) struct Body {
    stream: StreamingBlob,
    payload: Payload,
    size: u64,
    /// No length is declared, and `size` is 0.
    may_be_longer: bool,
    received: u64,
    /// `None`: the stream has ended.
    checks: Option<Box<Checks>>,
    trailers: Option<TrailingHeaders>,
    verdict: Verdict,
}

impl Body {
    /// Returns the declared number of bytes.
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    fn wrong_length(&self) -> S3Error {
        let size = self.size;
        let received = self.received;
        let how = if received > size { "longer" } else { "shorter" };
        s3_error!(
            IncompleteBody,
            "the body is {how} than the declared {size} bytes; nothing was stored"
        )
    }
}

impl Stream for Body {
    type Item = dfs_client::Result<Bytes>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let Some(checks) = &mut this.checks else {
            return Poll::Ready(None);
        };
        let outcome = match ready!(this.stream.poll_next_unpin(cx)) {
            Some(Ok(bytes)) => {
                this.received = this.received.saturating_add(bytes.len() as u64);
                if this.received <= this.size || this.may_be_longer {
                    checks.update(&bytes);
                    return Poll::Ready(Some(Ok(bytes)));
                }
                Err(this.wrong_length())
            }
            // If the connection failed, the guard reports that instead.
            Some(Err(_)) => Err(this.payload.rejected()),
            None if this.received < this.size => Err(this.wrong_length()),
            None => {
                let trailers = this.trailers.as_ref().and_then(TrailingHeaders::take);
                let checks = this.checks.take().expect("the stream had not ended");
                checks.finish(&trailers.unwrap_or_default())
            }
        };
        let failed = outcome.is_err();
        this.checks = None;
        *this.verdict.0.lock() = Some(outcome);
        Poll::Ready(failed.then(|| Err(rejected())))
    }
}

/// The digests that a request declares, and the checksum of the bytes so far.
pub(crate) struct Checks {
    hasher: Option<Hasher>,
    declared_md5: Option<[u8; 16]>,
    declared: Option<Checksum>,
    /// The algorithm whose digest must follow the body.
    trailer: Option<Algorithm>,
}

impl Checks {
    /// See [`verified`].
    pub(crate) fn new(headers: &HeaderMap, also: Option<Algorithm>) -> S3Result<Checks> {
        let declared = Checksum::from_headers(headers)?;
        let trailer = text(headers, "x-amz-trailer").map(|name| {
            let unknown = || not_implemented(format_args!("the trailer {name:?}"));
            Algorithm::of_header(name).ok_or_else(unknown)
        });
        let trailer = trailer.transpose()?;
        let sent = [declared.as_ref().map(|sum| sum.algorithm), trailer, also];
        let mut sent = sent.into_iter().flatten();
        let algorithm = match sent.next() {
            Some(first) => Some(first),
            None => {
                let named = text(headers, "x-amz-sdk-checksum-algorithm");
                named.map(Algorithm::parse).transpose()?
            }
        };
        if let Some((first, other)) = algorithm.zip(sent.find(|other| Some(*other) != algorithm)) {
            return Err(s3_error!(
                InvalidRequest,
                "the checksum algorithms {} and {} are both named; use one for the whole upload",
                first.name(),
                other.name()
            ));
        }
        Ok(Checks {
            hasher: algorithm.map(Hasher::new),
            declared_md5: declared_md5(headers)?,
            declared,
            trailer,
        })
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        if let Some(hasher) = &mut self.hasher {
            hasher.update(bytes);
        }
    }

    /// Compares the checksum after the last byte.
    pub(crate) fn finish(self, trailers: &HeaderMap) -> S3Result<Checked> {
        let trailing = Checksum::from_headers(trailers)?;
        if let (Some(algorithm), None) = (self.trailer, &trailing) {
            return Err(s3_error!(
                IncompleteBody,
                "the announced trailer {} is missing; nothing was stored",
                algorithm.header()
            ));
        }
        let checksum = self.hasher.map(Hasher::finish);
        for declared in self.declared.iter().chain(&trailing) {
            if Some(declared) != checksum.as_ref() {
                return Err(mismatch(declared.algorithm.header()));
            }
        }
        Ok(Checked {
            declared_md5: self.declared_md5,
            checksum,
        })
    }
}

fn mismatch(header: &str) -> S3Error {
    s3_error!(
        BadDigest,
        "the body does not match {header}; nothing was stored, so send it again"
    )
}

/// Returns the error that stops an upload. Its client gets [`Verdict::failure`] instead.
fn rejected() -> Error {
    Error::usage("the request body was rejected")
}

fn declared_size(headers: &HeaderMap) -> S3Result<u64> {
    let name = match Payload::of(headers) {
        Payload::Plain => "content-length",
        Payload::UnsignedChunks | Payload::SignedChunks => "x-amz-decoded-content-length",
    };
    let number = |name| text(headers, name).and_then(|size| size.parse::<u64>().ok());
    let size = number(name);
    let decoded = number("x-amz-decoded-content-length");
    // The framing of the chunks would be stored as content.
    if decoded.is_some() && decoded != size {
        return Err(s3_error!(
            InvalidRequest,
            "the encoding aws-chunked needs an x-amz-content-sha256 that starts with STREAMING-"
        ));
    }
    size.ok_or_else(|| s3_error!(MissingContentLength, "send the body's length in {name}"))
}

fn declared_md5(headers: &HeaderMap) -> S3Result<Option<[u8; 16]>> {
    let Some(value) = headers.get("content-md5") else {
        return Ok(None);
    };
    match BASE64.decode(value).map(<[u8; 16]>::try_from) {
        Ok(Ok(md5)) => Ok(Some(md5)),
        _ => Err(s3_error!(
            InvalidDigest,
            "Content-MD5 is not the base64 of 16 bytes"
        )),
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    str::from_utf8(headers.get(name)?.as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads the body `abc`, and returns the name of its error.
    async fn fault(headers: &[(&'static str, &str)]) -> Option<String> {
        let mut map = HeaderMap::new();
        map.insert("content-length", 3.into());
        for (name, value) in headers {
            map.insert(*name, value.parse().unwrap());
        }
        let blob = s3s::Body::from("abc".to_owned()).into();
        let (body, verdict) = verified(Some(blob), &map, None, None).unwrap();
        let md5 = md5_many::md5(b"abc");
        assert!(verdict.digests(md5).is_err(), "no digests before the end");
        let pieces: Vec<_> = body.collect().await;
        let failed = verdict.digests(md5).is_err();
        let is_seen_later = map.contains_key("content-md5");
        assert_eq!(pieces.last().unwrap().is_err(), failed && !is_seen_later);
        let failure = verdict.failure();
        assert_eq!(failure.is_some(), failed);
        failure.map(|error| error.code().as_str().to_owned())
    }

    #[tokio::test]
    async fn a_body_that_matches_its_headers_ends_without_an_error() {
        let md5 = ("content-md5", "kAFQmDzST7DWlj99KOF/cg==");
        assert_eq!(
            fault(&[md5, ("x-amz-checksum-crc32", "NSRBwg==")]).await,
            None
        );
    }

    #[tokio::test]
    async fn a_body_that_contradicts_its_headers_has_no_digests() {
        for (header, name) in [
            (("content-length", "2"), "IncompleteBody"),
            (("content-length", "4"), "IncompleteBody"),
            (("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg=="), "BadDigest"),
            (("x-amz-checksum-crc32", "AAAAAA=="), "BadDigest"),
            (("x-amz-trailer", "x-amz-checksum-crc32"), "IncompleteBody"),
        ] {
            assert_eq!(fault(&[header]).await.as_deref(), Some(name), "{header:?}");
        }
    }
}
