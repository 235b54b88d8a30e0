//! Pure: translates the errors of the cluster into those of S3.

use dfs_client::types::{DfsPath, RetentionMode};
use dfs_client::{Code, Error, Reason, VersioningReason};
use dfs_gateway_server::error_for_caller;
use http::header::{CONTENT_TYPE, RETRY_AFTER};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use s3s::{S3Error, S3ErrorCode};

/// Seconds after which a client should repeat a request that got 503. An election takes less.
const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("1");

/// Translates the error of a request on `bucket` or on a key in it.
pub(crate) fn to_s3(error: Error, bucket: &DfsPath) -> S3Error {
    use Reason as R;
    use S3ErrorCode as S;
    if error.is(R::UnknownRequest) {
        let text = "a node runs a dfs that is too old for this request; upgrade all nodes first";
        return S3Error::with_message(S::InvalidRequest, at(&error, text));
    }
    let Some(reason) = error.reason else {
        return by_code(&error);
    };
    let is_bucket = error.path.as_deref() == Some(bucket.as_str());
    let (code, text) = match reason {
        R::NoSuchAncestor { depth } | R::AncestorNotDir { depth, .. }
            if usize::from(depth) <= bucket.depth() =>
        {
            return no_such_bucket(bucket);
        }
        R::NoSuchEntry | R::NotDir { .. } if is_bucket => return no_such_bucket(bucket),
        R::NoSuchEntry | R::NoSuchAncestor { .. } | R::ExpectedFileGone => {
            (S::NoSuchKey, "no such key")
        }
        R::NoSuchVersion { .. } => (
            S::NoSuchVersion,
            "no such version; ListObjectVersions shows those that are kept",
        ),
        R::NoSuchMultipartUpload => (S::NoSuchUpload, error.message.as_str()),
        R::InvalidPart { .. } => (S::InvalidPart, error.message.as_str()),
        // Not 409: clients do not retry it, and some take it for "the key exists".
        R::FileExists { .. } | R::NameTaken => (
            S::PreconditionFailed,
            "the key exists, so `If-None-Match` does not hold",
        ),
        R::VersionMismatch { .. } | R::Replaced { .. } => (
            S::PreconditionFailed,
            "the object does not meet the condition on its ETag; read it again",
        ),
        R::PreconditionRequired => (
            S::AccessDenied,
            "the directory's policy forbids unconditional overwrites; send `If-Match`",
        ),
        R::AncestorNotDir { .. } | R::NotDir { .. } | R::NotRegularFile { .. } => {
            let text = format!("{}; {A_BESIDE_A_B}", error.message);
            return custom("KeyConflict", StatusCode::CONFLICT, at(&error, &text));
        }
        R::IsDir | R::DirExists => {
            let text = format!("it is a directory; {A_BESIDE_A_B}. {HIDDEN_KEYS}");
            return custom("KeyConflict", StatusCode::CONFLICT, at(&error, &text));
        }
        R::NotEmpty { .. } => (
            S::BucketNotEmpty,
            "the bucket is not empty; delete its objects, versions and delete markers first",
        ),
        R::HasSnapshots => (
            S::BucketNotEmpty,
            "it has snapshots or a snapshot schedule, which S3 does not show; remove them with \
             `dfs snapshot rm -r --all` and `dfs snapshot schedule rm`",
        ),
        R::XattrsTooLarge { .. } => (S::MetadataTooLarge, error.message.as_str()),
        R::FileTooLarge => (S::EntityTooLarge, error.message.as_str()),
        R::PathTooLong | R::TooDeep => (S::KeyTooLongError, error.message.as_str()),
        R::OpIdReused => {
            let text = "x-amz-client-token was used for another request; use a new one";
            return custom(
                "IdempotencyParameterMismatch",
                StatusCode::BAD_REQUEST,
                text,
            );
        }
        R::Versioning(why) => {
            return of_versioning(why, error.path.as_deref().unwrap_or(bucket.as_str()));
        }
        R::RateLimited => return slow_down(&error),
        // The request met a concurrent change, and succeeds or fails for good if it is repeated.
        R::DirRemoved | R::NoSuchUpload | R::VersionExpired | R::OpenFileLost => {
            return retry_later(S::ServiceUnavailable, at(&error, &error.message));
        }
        _ => return by_code(&error),
    };
    S3Error::with_message(code, at(&error, text))
}

/// Returns the error for a rule of versioning or Object Lock, with a hint in the terms of S3.
pub(crate) fn of_versioning(why: VersioningReason, path: impl std::fmt::Display) -> S3Error {
    use S3ErrorCode as S;
    use VersioningReason as V;
    let (code, hint) = match why {
        V::Retained {
            mode: RetentionMode::Governance,
            ..
        } => (
            S::AccessDenied,
            Some("the bucket's owner can send x-amz-bypass-governance-retention"),
        ),
        V::LegalHold => (S::AccessDenied, Some("PutObjectLegalHold releases it")),
        V::Retained { .. }
        | V::NotElapsed { .. }
        | V::RetainedBelow
        | V::ReadOnlyMount
        | V::OnlyTreeOwner
        | V::OnlyOwnerErases
        | V::OnlyAdminRewrites => (S::AccessDenied, None),
        V::NoObjectLock => (
            S::InvalidRequest,
            Some("PutObjectLockConfiguration enables it"),
        ),
        // Terraform's AWS provider destroys such a bucket only if it finds this sentence.
        V::ObjectLockIsPermanent => (
            S::InvalidBucketState,
            Some(
                "An Object Lock configuration is present on this bucket, so the versioning state \
                 cannot be changed",
            ),
        ),
        V::SetByAncestor | V::DefaultsConflict | V::NotVersioned | V::NoPlaceForVersion => {
            (S::InvalidBucketState, None)
        }
        V::InvalidRetention => (S::InvalidArgument, None),
        V::MustCopy | V::NameHasVersions | V::WouldOpenHistory => {
            (S::InvalidRequest, Some("use CopyObject and DeleteObject"))
        }
        V::HasVersions | V::CannotHide => {
            (S::BucketNotEmpty, Some("delete them by their ids first"))
        }
        // Not 507, which clients would retry.
        V::TooManyVersions => (
            S::InvalidRequest,
            Some("delete some by their ids, or add a lifecycle rule"),
        ),
        V::IsDeleteMarker => (S::MethodNotAllowed, Some("name a version with content")),
    };
    let mut error = Reason::Versioning(why).at(path);
    error.hint = hint.map(str::to_owned).or(error.hint);
    S3Error::with_message(code, printable(&error.to_string()))
}

const A_BESIDE_A_B: &str = "the keys `a` and `a/b` cannot both exist, so delete one of them";
const HIDDEN_KEYS: &str = "If no key is listed below it, versions, delete markers or unfinished \
    uploads hold the name; ListObjectVersions and ListMultipartUploads show them";

/// Translates an error for which S3 has no exact name.
pub(crate) fn by_code(error: &Error) -> S3Error {
    use S3ErrorCode as S;
    let error = &error_for_caller(error.clone());
    let text = error.to_string();
    let code = match error.code {
        Code::Usage => S::InvalidArgument,
        Code::NotFound => S::NoSuchKey,
        // SDKs get new credentials after this code, and repeat the request.
        _ if error.is(dfs_client::AccessReason::SessionExpired.into()) => S::ExpiredToken,
        Code::Denied => S::AccessDenied,
        Code::Conflict | Code::Exists | Code::NotEmpty => S::OperationAborted,
        Code::Locked => return custom("Locked", StatusCode::LOCKED, at(error, &error.message)),
        Code::NoSpace if error.exceeds_quota() => {
            return custom("QuotaExceeded", StatusCode::FORBIDDEN, text);
        }
        Code::NoSpace => {
            return custom(
                "InsufficientStorage",
                StatusCode::INSUFFICIENT_STORAGE,
                text,
            );
        }
        Code::Unavailable | Code::Busy | Code::Redirect | Code::NotStored | Code::Interrupted => {
            return retry_later(S::ServiceUnavailable, text);
        }
        Code::Failed | Code::Corrupt | Code::Partial | Code::HistoryGone => {
            tracing::warn!(%error, "an S3 request failed");
            S::InternalError
        }
    };
    S3Error::with_message(code, printable(&text))
}

/// Translates an error that a client avoids by sending fewer requests at once.
pub(crate) fn slow_down(error: &Error) -> S3Error {
    retry_later(S3ErrorCode::SlowDown, error.to_string())
}

/// Returns the error for a bucket that does not exist.
pub(crate) fn no_such_bucket(bucket: &DfsPath) -> S3Error {
    let text = format!("{bucket}: no such bucket; create it first");
    S3Error::with_message(S3ErrorCode::NoSuchBucket, text)
}

/// Returns the 501 for a feature, such as "storage classes".
pub(crate) fn not_implemented(what: impl std::fmt::Display) -> S3Error {
    let text = format!("dfs does not implement {what}; nothing was changed");
    S3Error::with_message(S3ErrorCode::NotImplemented, printable(&text))
}

/// Returns the error for a response that s3s has failed to write.
pub(crate) fn unencodable(error: s3s::HttpError) -> S3Error {
    let error = s3s::StdError::from(error);
    tracing::warn!(%error, "cannot encode an S3 response");
    S3Error::with_message(S3ErrorCode::InternalError, "cannot encode the response")
}

/// Returns an error whose name s3s does not know.
pub(crate) fn custom(name: &'static str, status: StatusCode, text: impl AsRef<str>) -> S3Error {
    let code = S3ErrorCode::Custom(name.into());
    let mut error = S3Error::with_message(code, printable(text.as_ref()));
    error.set_status_code(status);
    error
}

/// Adds a header to the response of an error.
pub(crate) fn with_header(mut error: S3Error, name: HeaderName, value: HeaderValue) -> S3Error {
    // These headers replace all that s3s would send.
    let xml =
        || HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/xml"))]);
    let mut headers = error.headers().cloned().unwrap_or_else(xml);
    headers.insert(name, value);
    error.set_headers(headers);
    error
}

fn retry_later(code: S3ErrorCode, text: String) -> S3Error {
    let error = S3Error::with_message(code, printable(&text));
    with_header(error, RETRY_AFTER, RETRY_AFTER_SECONDS)
}

/// Words an error with `text` in place of its message and of its hint, which names flags of `dfs`.
fn at(error: &Error, text: &str) -> String {
    match &error.path {
        Some(path) => printable(&format!("{path}: {text}")),
        None => printable(text),
    }
}

/// Replaces the characters that a key may contain but XML may not.
pub(crate) fn printable(text: &str) -> String {
    let is_illegal = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
    text.replace(is_illegal, "\u{fffd}")
}

#[cfg(test)]
mod tests {
    use dfs_client::types::{ETag, GroupId, Kind};

    use super::*;

    fn translate(reason: Reason, path: &str) -> S3Error {
        let error = Error::new(reason.code(), "text").because(reason).at(path);
        to_s3(error, &DfsPath::parse("/s3/b").unwrap())
    }

    fn name(reason: Reason, path: &str) -> (u16, String) {
        let error = translate(reason, path);
        let status = error.status_code().unwrap().as_u16();
        (status, error.code().as_str().to_owned())
    }

    #[test]
    fn the_depth_of_a_missing_ancestor_tells_a_bucket_from_a_key() {
        let missing = |depth| name(Reason::NoSuchAncestor { depth }, "/s3/b/d/k").1;
        assert_eq!(missing(1), "NoSuchBucket");
        assert_eq!(missing(2), "NoSuchBucket");
        assert_eq!(missing(3), "NoSuchKey");
        assert_eq!(name(Reason::NoSuchEntry, "/s3/b").1, "NoSuchBucket");
        assert_eq!(name(Reason::NoSuchEntry, "/s3/b/k").1, "NoSuchKey");
    }

    #[test]
    fn a_failed_condition_is_412_and_a_file_in_the_way_is_409() {
        let current = ETag::default();
        let kind = Kind::File;
        assert_eq!(name(Reason::FileExists { current }, "/s3/b/k").0, 412);
        assert_eq!(name(Reason::VersionMismatch { current }, "/s3/b/k").0, 412);
        let below_file = Reason::AncestorNotDir { depth: 3, kind };
        assert_eq!(name(below_file, "/s3/b/a/b").0, 409);
    }

    #[test]
    fn a_removed_node_does_not_deny_its_callers() {
        for reason in [Reason::NodeRemoved, Reason::NodeLost] {
            assert_eq!(name(reason, "/s3/b/k").0, 503);
        }
    }

    #[test]
    fn a_lost_quorum_is_503_with_retry_after() {
        let error = translate(Reason::NoQuorum { group: GroupId(1) }, "/s3/b/k");
        assert_eq!(error.status_code(), Some(StatusCode::SERVICE_UNAVAILABLE));
        assert_eq!(error.headers().unwrap()[RETRY_AFTER], "1");
    }

    #[test]
    fn a_message_has_no_character_that_xml_forbids() {
        let error = translate(Reason::NoSuchEntry, "/s3/b/\u{1}");
        assert_eq!(error.message(), Some("/s3/b/\u{fffd}: no such key"));
    }
}
