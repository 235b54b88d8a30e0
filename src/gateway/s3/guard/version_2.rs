//! Signatures of version 2: what they cannot cover, and the dates that s3s rejects.
//!
//! s3s accepts only `GMT` in `Date`, and only the format of version 4 in `x-amz-date`. s3cmd sends neither;
//! see `findings/s3s-sigv2-amz-date.sh`. So a right signature is replaced by the same key's signature for the
//! same time in `Date`. A wrong signature stays, and s3s verifies whatever it gets.

use dfs_gateway_server::Key;
use http::header::{AUTHORIZATION, DATE};
use http::{HeaderMap, HeaderValue};
use s3s::dto::TimestampFormat;
use s3s::{HttpRequest, S3Result, s3_error};
use s3s_sigv2::{Mode, calculate_signature, create_string_to_sign};
use subtle::ConstantTimeEq;

use super::operations::SUBRESOURCES;
use super::query::Query;
use crate::headers::conditions;

const AMZ_DATE: &str = "x-amz-date";

/// Rejects a query name that selects an operation and is not signed. The holder of a URL could add it.
pub(super) fn require_signed_operation(query: &Query<'_>) -> S3Result<()> {
    let is_signed = |name: &str| {
        let pair = [(name.to_owned(), String::new())];
        create_string_to_sign(Mode::PresignedUrl, "GET", "/", Some(&pair), &[], None)
            .ends_with(name)
    };
    // Both versions of the listing need the same permission.
    let mut names = SUBRESOURCES
        .split_whitespace()
        .filter(|name| *name != "list-type");
    match names.find(|name| query.has(name) && !is_signed(name)) {
        None => Ok(()),
        Some(name) => Err(s3_error!(
            InvalidRequest,
            "signature version 2 does not cover `?{name}`; use AWS4-HMAC-SHA256"
        )),
    }
}

/// Moves the date of a request to `Date` and signs it again. If the key has not signed the request, only
/// the date moves, so that s3s reports the wrong signature. `host_bucket` is the bucket in the host name.
pub(crate) fn replace_version_2_date(
    request: &mut HttpRequest,
    host_bucket: Option<&str>,
    key: &Key,
) {
    let Some(date) = standard_date(request.headers()) else {
        return;
    };
    let expected = authorization(request, host_bucket, key);
    let headers = request.headers_mut();
    let is_right = headers[AUTHORIZATION].as_bytes().ct_eq(expected.as_bytes());
    headers.remove(AMZ_DATE);
    headers.insert(DATE, date);
    if is_right.into()
        && let Ok(value) = authorization(request, host_bucket, key).parse()
    {
        request.headers_mut().insert(AUTHORIZATION, value);
    }
}

fn standard_date(headers: &HeaderMap) -> Option<HeaderValue> {
    let sent = headers.get(AMZ_DATE).or_else(|| headers.get(DATE))?;
    let mut text = Vec::new();
    let date = conditions::date(sent.as_bytes())?;
    date.format(TimestampFormat::HttpDate, &mut text).ok()?;
    HeaderValue::from_bytes(&text).ok()
}

/// Returns the header `Authorization` with which a key signs a request.
fn authorization(request: &HttpRequest, host_bucket: Option<&str>, key: &Key) -> String {
    let query = Query::of(request.uri());
    let pairs = Vec::from_iter(
        query
            .pairs()
            .map(|(name, value)| (name.into(), value.into())),
    );
    // The guard has rejected any signed `x-amz-*` header that is not UTF-8.
    let headers =
        Vec::from_iter(request.headers().iter().filter_map(|(name, value)| {
            Some((name.as_str(), str::from_utf8(value.as_bytes()).ok()?))
        }));
    let text = create_string_to_sign(
        Mode::HeaderAuth,
        request.method().as_str(),
        request.uri().path(),
        Some(&pairs),
        &headers,
        host_bucket,
    );
    format!(
        "AWS {}:{}",
        key.id(),
        calculate_signature(key.secret(), &text)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_reaches_only_the_operations_that_it_covers() {
        let passes = |query: &str| {
            let uri = format!("/b/k?{query}").parse().unwrap();
            require_signed_operation(&Query::of(&uri)).is_ok()
        };
        for query in ["cors", "tagging", "uploadId=1&partNumber=1", "list-type=2"] {
            assert!(passes(query), "{query}");
        }
        for query in ["encryption", "legal-hold", "retention", "renameObject"] {
            assert!(!passes(query), "{query}");
        }
    }
}
