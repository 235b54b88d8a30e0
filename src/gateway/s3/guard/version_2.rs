//! Serves the signatures of version 2 whose date s3s rejects. It accepts only `GMT` in `Date`, and only
//! the format of version 4 in `x-amz-date`. s3cmd sends neither; see `findings/s3s-sigv2-amz-date.sh`.
//!
//! So a right signature is replaced by the same key's signature for the same time in `Date`. Nothing here
//! rejects a request: a wrong signature stays, and s3s verifies whatever it gets.

use dfs_gateway_server::Key;
use http::header::{AUTHORIZATION, DATE};
use http::{HeaderMap, HeaderValue};
use s3s::HttpRequest;
use s3s::dto::TimestampFormat;
use s3s_sigv2::{Mode, calculate_signature, create_string_to_sign};
use subtle::ConstantTimeEq;

use super::query::Query;
use crate::headers::conditions;

const AMZ_DATE: &str = "x-amz-date";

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
