//! Rewrites the valid requests that s3s would misread: those with signed `x-amz-*` names in the
//! query, which stand for headers, and those with a date that s3s cannot parse.
//!
//! A request must not change before its signature is verified, and s3s has no hook between that and
//! parsing. So such a request passes s3s twice: the first pass verifies it as it was sent, and the
//! second parses the rewritten request, without its signature.

use async_trait::async_trait;
use http::header::AUTHORIZATION;
use http::{Extensions, HeaderMap, HeaderName, HeaderValue, Method, Request, Uri};
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::route::S3Route;
use s3s::service::S3Service;
use s3s::{Body, S3Request, S3Response, S3Result, TrailingHeaders, s3_error};

use super::query::Query;
use super::signature;
use crate::error::unencodable;

/// The headers that s3s parses as dates. The operations read their text instead.
const DATE_HEADERS: [&str; 7] = [
    "expires",
    "if-modified-since",
    "if-unmodified-since",
    "x-amz-copy-source-if-modified-since",
    "x-amz-copy-source-if-unmodified-since",
    "x-amz-rename-source-if-modified-since",
    "x-amz-rename-source-if-unmodified-since",
];
/// The query name that s3s parses as a date.
const DATE_QUERY: &str = "response-expires";

/// Marks a request for the second pass, with the headers that its query adds.
#[derive(Clone)]
pub(super) struct Planned(pub(super) HeaderMap);

/// What the first pass has established. It replaces what s3s sees in the second.
#[derive(Clone)]
pub(crate) struct Verified {
    /// The id of the access key that has signed the request; `None`: it has no signature.
    pub(super) signer: Option<String>,
    pub(super) uri: Uri,
    pub(super) headers: HeaderMap,
    pub(super) trailers: Option<TrailingHeaders>,
}

impl Verified {
    /// Gives a request of the second pass the parts that were hidden from s3s.
    pub(crate) fn restore<I>(request: &mut S3Request<I>) {
        if let Some(verified) = request.extensions.remove::<Verified>() {
            request.uri = verified.uri;
            request.headers = verified.headers;
            request.trailing_headers = verified.trailers;
        }
    }
}

/// Returns the headers that the query adds, or `None` if the request needs no second pass.
///
/// # Errors
/// 400 for a query name that cannot be a header, or that contradicts one.
pub(super) fn plan(headers: &HeaderMap, query: &Query<'_>) -> S3Result<Option<Planned>> {
    let mut added = HeaderMap::new();
    // Anyone could add a name to a URL with a signature of version 2.
    if signature::covers_query(headers, query) {
        for (name, value) in query.pairs().filter(|(name, value)| is_header(name, value)) {
            let invalid = |why| s3_error!(InvalidArgument, "the query name {name:?} {why}");
            let parsed = HeaderName::try_from(name).ok();
            let parsed = parsed.zip(HeaderValue::from_bytes(value.as_bytes()).ok());
            let (header, value) = parsed.ok_or_else(|| invalid("cannot be a header"))?;
            match headers.get(&header).or_else(|| added.get(&header)) {
                None => drop(added.insert(header, value)),
                Some(sent) if *sent == value => {}
                Some(_) => return Err(invalid("has two values; send only one")),
            }
        }
    }
    let dates = DATE_HEADERS.iter().filter_map(|name| headers.get(*name));
    let dates = dates.map(|value| value.to_str().unwrap_or_default());
    let mut dates = dates.chain(query.get(DATE_QUERY));
    let has_odd_date = dates.any(|text| Timestamp::parse(TimestampFormat::HttpDate, text).is_err());
    Ok((has_odd_date || !added.is_empty()).then_some(Planned(added)))
}

/// Returns whether a signed query name stands for a header.
fn is_header(name: &str, value: &str) -> bool {
    match name.to_ascii_lowercase().strip_prefix("x-amz-") {
        None => false,
        Some("algorithm" | "credential" | "date" | "expires" | "signature" | "signedheaders") => {
            false
        }
        Some("security-token") => false,
        // The first pass decodes the body, and would not see these.
        Some("content-sha256" | "decoded-content-length" | "trailer") => false,
        Some("checksum-crc32") => value != signature::EMPTY_CRC32,
        Some(_) => true,
    }
}

/// Takes a request at the end of its first pass, and gives it to the service of the second.
pub(crate) struct SecondPass(pub(crate) S3Service);

#[async_trait]
impl S3Route for SecondPass {
    fn is_match(&self, _: &Method, _: &Uri, _: &HeaderMap, extensions: &mut Extensions) -> bool {
        extensions.get::<Planned>().is_some()
    }

    /// The second pass checks access, once it knows the operation.
    async fn check_access(&self, _: &mut S3Request<Body>) -> S3Result<()> {
        Ok(())
    }

    async fn call(&self, mut first: S3Request<Body>) -> S3Result<S3Response<Body>> {
        let signer = first.credentials.map(|it| it.access_key);
        if let Some(Planned(added)) = first.extensions.remove()
            && signer.is_some()
        {
            first.headers.extend(added);
        }
        let mut second = Request::new(first.input);
        *second.method_mut() = first.method;
        *second.uri_mut() = without_signature_and_date(&first.uri)?;
        *second.extensions_mut() = first.extensions;
        *second.headers_mut() = first.headers.clone();
        second.headers_mut().remove(AUTHORIZATION);
        for name in DATE_HEADERS {
            second.headers_mut().remove(name);
        }
        second.extensions_mut().insert(Verified {
            signer,
            uri: first.uri,
            headers: first.headers,
            trailers: first.trailing_headers,
        });
        let (head, output) = self.0.call(second).await.map_err(unencodable)?.into_parts();
        let mut response = S3Response::with_headers(output, head.headers);
        response.status = Some(head.status);
        response.extensions = head.extensions;
        Ok(response)
    }
}

fn without_signature_and_date(uri: &Uri) -> S3Result<Uri> {
    let query = Query::of(uri);
    let is_hidden = |name| matches!(name, "Signature" | "X-Amz-Signature" | DATE_QUERY);
    let mut kept = form_urlencoded::Serializer::new(String::new());
    kept.extend_pairs(query.pairs().filter(|(name, _)| !is_hidden(*name)));
    let rewritten = Uri::try_from(format!("{}?{}", uri.path(), kept.finish()));
    rewritten.map_err(|error| s3_error!(InvalidURI, "bad URL ({error})"))
}
