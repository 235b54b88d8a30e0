//! Pure: the rules of AWS for what a signature must cover and how long it lasts. s3s verifies the
//! signature itself.

use http::header::{AUTHORIZATION, DATE};
use http::{HeaderMap, Uri};
use ring::hmac;
use s3s::{S3Result, s3_error};
use time::OffsetDateTime;

use super::query::Query;
use crate::body::Payload;
use crate::headers::conditions;

/// The longest life of a URL with signature version 4, as in AWS: seven days.
const PRESIGNED_SECONDS_MAX: u32 = 7 * 24 * 3_600;

/// How far the date of a signed request may be from this node's clock, as in AWS.
const SKEW_SECONDS_MAX: u64 = 15 * 60;

/// The CRC32 of no bytes. The SDK for JavaScript adds it to a presigned URL, because it has no body
/// at that time.
pub(super) const EMPTY_CRC32: &str = "AAAAAA==";

/// Returns whether a request that has passed [`check`] has a signature of version 4, which covers
/// the whole query.
pub(super) fn covers_query(headers: &HeaderMap, query: &Query<'_>) -> bool {
    let header = headers.get(AUTHORIZATION);
    query.has("X-Amz-Signature") || header.is_some_and(|it| it.as_bytes().starts_with(b"AWS4-"))
}

/// Returns whether a request has a signature of version 2 in its headers or its query.
pub(crate) fn is_version_2(headers: &HeaderMap, uri: &Uri) -> bool {
    has_version_2(headers, &Query::of(uri))
}

pub(crate) fn has_version_2_header(headers: &HeaderMap) -> bool {
    let header = headers.get(AUTHORIZATION);
    header.is_some_and(|it| it.as_bytes().starts_with(b"AWS "))
}

pub(super) fn has_version_2(headers: &HeaderMap, query: &Query<'_>) -> bool {
    query.has("Signature") || has_version_2_header(headers)
}

/// Checks a request against the rules of the way in which it is signed, if it is.
pub(super) fn check(headers: &HeaderMap, query: &Query<'_>, now_seconds: i64) -> S3Result<()> {
    let is_url_v2 = query.has("Signature");
    let is_url_v4 = query.has("X-Amz-Signature");
    let in_headers = headers.get_all(AUTHORIZATION).iter().count();
    if in_headers + usize::from(is_url_v2) + usize::from(is_url_v4) > 1 {
        return Err(s3_error!(
            InvalidArgument,
            "the request has several signatures; sign either the URL or the headers"
        ));
    }
    for (name, value) in headers {
        if is_amz(name.as_str()) && str::from_utf8(value.as_bytes()).is_err() {
            return Err(s3_error!(InvalidArgument, "the header {name} is not UTF-8"));
        }
    }
    let authorization = headers.get(AUTHORIZATION);
    let authorization = authorization.map(|value| value.to_str().unwrap_or_default());
    match authorization {
        Some(text) if text.starts_with("AWS4-") => {
            let mut lists = text.split("SignedHeaders=").skip(1);
            let list = lists.next().filter(|_| lists.next().is_none());
            let list = list.and_then(|list| list.split([',', ' ']).next());
            return require_signed(headers, list.unwrap_or_default());
        }
        Some(text) if text.starts_with("AWS ") => require_recent(headers, now_seconds)?,
        Some(_) => {
            return Err(s3_error!(
                InvalidArgument,
                "the header Authorization is no signature of version 4 or 2"
            ));
        }
        None if is_url_v4 => {
            let seconds = query.get("X-Amz-Expires").map(str::parse::<u32>);
            if !matches!(seconds, Some(Ok(1..=PRESIGNED_SECONDS_MAX))) {
                return Err(s3_error!(
                    AccessDenied,
                    "X-Amz-Expires must be 1 to {PRESIGNED_SECONDS_MAX} seconds; sign a new URL"
                ));
            }
            require_signed(
                headers,
                query.get("X-Amz-SignedHeaders").unwrap_or_default(),
            )?;
        }
        None => {}
    }
    match Payload::of(headers) {
        Payload::Plain => Ok(()),
        _ => Err(s3_error!(
            InvalidRequest,
            "the encoding aws-chunked needs a signature of version 4 in the headers"
        )),
    }
}

/// Returns the id of the access key that a request claims to be signed with.
pub(crate) fn claimed_key(headers: &HeaderMap, uri: &Uri) -> Option<String> {
    let id = |credential: &str| credential.split(['/', ':']).next().map(str::to_owned);
    let Some(header) = headers.get(AUTHORIZATION) else {
        let query = Query::of(uri);
        return id(query
            .get("X-Amz-Credential")
            .or_else(|| query.get("AWSAccessKeyId"))?);
    };
    let text = header.to_str().ok()?;
    id(text
        .split_once("Credential=")
        .or_else(|| text.split_once(' '))?
        .1)
}

/// Returns the session token in the headers or the query of a request. boto3 signs that of a URL with
/// version 2 as if it were a header, so it becomes one.
pub(crate) fn take_session_token<B>(request: &mut http::Request<B>) -> Option<String> {
    const NAME: &str = "x-amz-security-token";
    if let Some(value) = request.headers().get(NAME) {
        return Some(String::from_utf8_lossy(value.as_bytes()).into_owned());
    }
    let query = Query::of(request.uri());
    let (_, token) = query
        .pairs()
        .find(|(name, _)| name.eq_ignore_ascii_case(NAME))?;
    let token = token.to_owned();
    if let (true, Ok(value)) = (query.has("Signature"), token.parse()) {
        request.headers_mut().insert(NAME, value);
    }
    Some(token)
}

/// Returns the key of version 4 for the scope `DATE/REGION/SERVICE/aws4_request`.
pub(super) fn signing_key(secret: &str, scope: &str) -> hmac::Key {
    let new = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);
    let mut key = new(format!("AWS4{secret}").as_bytes());
    for name in scope.split('/') {
        key = new(hmac::sign(&key, name.as_bytes()).as_ref());
    }
    key
}

fn is_amz(name: &str) -> bool {
    name.starts_with("x-amz-")
}

/// Requires that a list of signed headers has all that decide what the request does. The hash of the
/// body is always signed.
fn require_signed(headers: &HeaderMap, list: &str) -> S3Result<()> {
    let names = headers.keys().map(|name| name.as_str());
    let needed = names.filter(|name| is_amz(name) && *name != "x-amz-content-sha256");
    let is_signed = |name: &&str| list.split(';').any(|signed| signed == *name);
    match needed.chain(["host"]).find(|name| !is_signed(name)) {
        None => Ok(()),
        Some(name) => Err(s3_error!(
            AccessDenied,
            "the header {name} is not signed; sign it, or leave it out"
        )),
    }
}

fn require_recent(headers: &HeaderMap, now_seconds: i64) -> S3Result<()> {
    let value = headers.get("x-amz-date").or_else(|| headers.get(DATE));
    let Some(date) = value.and_then(|value| conditions::date(value.as_bytes())) else {
        return Err(s3_error!(
            AccessDenied,
            "a signed request needs a valid header Date or x-amz-date"
        ));
    };
    let seconds = OffsetDateTime::from(date).unix_timestamp();
    match seconds.abs_diff(now_seconds) {
        ..=SKEW_SECONDS_MAX => Ok(()),
        skew => Err(s3_error!(
            RequestTimeTooSkewed,
            "the request's date is {skew} s from this node's clock; correct the wrong clock"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the name of the error, or `ok`. The time is 1970.
    fn outcome(uri: &str, pairs: &[(&'static str, &str)]) -> String {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, value.parse().unwrap());
        }
        let checked = check(&headers, &Query::of(&uri.parse().unwrap()), 0);
        checked.map_or_else(|error| error.code().as_str().into(), |()| "ok".into())
    }

    #[test]
    fn version_4_must_cover_the_host_and_every_amz_header() {
        let with = |list: &str| {
            let text = format!("AWS4-HMAC-SHA256 Credential=c, SignedHeaders={list}, Signature=s");
            outcome("/", &[("authorization", &text), ("x-amz-meta-a", "1")])
        };
        assert_eq!(with("host;x-amz-meta-a"), "ok");
        assert_eq!(with("host"), "AccessDenied");
        assert_eq!(with("x-amz-meta-a"), "AccessDenied");
    }

    #[test]
    fn a_url_of_version_4_lasts_at_most_a_week() {
        let with = |seconds: i64| {
            let names = "X-Amz-Signature=s&X-Amz-SignedHeaders=host";
            outcome(&format!("/?{names}&X-Amz-Expires={seconds}"), &[])
        };
        assert_eq!(with(604_800), "ok");
        assert_eq!(with(604_801), "AccessDenied");
        assert_eq!(with(-7), "AccessDenied");
    }

    #[test]
    fn version_2_needs_a_recent_date() {
        let at = |date| outcome("/", &[("authorization", "AWS a:s"), ("date", date)]);
        assert_eq!(at("Thu, 01 Jan 1970 00:15:00 +0000"), "ok");
        assert_eq!(at("Thu, 01 Jan 1970 00:15:01 GMT"), "RequestTimeTooSkewed");
    }

    #[test]
    fn a_request_has_one_signature() {
        let both = outcome("/?Signature=s", &[("authorization", "AWS a:s")]);
        assert_eq!(both, "InvalidArgument");
    }
}
