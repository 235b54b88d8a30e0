//! Pure: turns an error into a status and an RFC 9457 document with the command line's code.

use axum::Json;
use axum::response::{IntoResponse, Response};
use dfs_client::{BatchError, Code, Error, Reason, VersioningReason, WatchEnd};
use dfs_json::{ErrorJson, ProblemJson};
use http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use http::{HeaderValue, StatusCode};

/// The media type of every error.
pub(crate) const PROBLEM_JSON: &str = "application/problem+json";

/// The result of a handler.
pub(crate) type Reply<T = Response> = Result<T, Problem>;

/// A failed request.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    error: Box<Error>,
    operation: Option<u32>,
    conflicts_with: Option<u32>,
}

impl Problem {
    /// Returns a problem whose status does not follow from the error alone. Keeps the hint.
    pub(crate) fn new(status: StatusCode, error: Error) -> Problem {
        Problem {
            status,
            error: Box::new(error),
            operation: None,
            conflicts_with: None,
        }
    }

    /// Attributes the problem to one operation of a batch.
    pub(crate) fn of_operation(mut self, index: usize) -> Problem {
        self.operation = u32::try_from(index).ok();
        self
    }

    pub(crate) fn json(&self) -> ProblemJson<'_> {
        ProblemJson {
            title: self.status.canonical_reason().unwrap_or_default(),
            status: self.status.as_u16(),
            detail: self.error.to_string(),
            error: ErrorJson::new(&self.error),
            operation: self.operation,
            conflicts_with: self.conflicts_with,
        }
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Problem {
        let mut error = dfs_gateway_server::error_for_caller(error);
        if let Some(hint) = hint_of(&error) {
            error.hint = Some(hint.to_owned());
        }
        Problem::new(status_of(&error), error)
    }
}

impl From<BatchError> for Problem {
    fn from(rejected: BatchError) -> Problem {
        Problem {
            operation: rejected.index,
            conflicts_with: rejected.conflicts_with,
            ..Problem::from(*rejected.error)
        }
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(self.json())).into_response();
        let mut set = |name, value| {
            (response.headers_mut()).insert(name, HeaderValue::from_static(value));
        };
        set(CONTENT_TYPE, PROBLEM_JSON);
        match self.status {
            StatusCode::UNAUTHORIZED => set(WWW_AUTHENTICATE, "Bearer realm=\"dfs\""),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
                set(RETRY_AFTER, "1");
            }
            StatusCode::INTERNAL_SERVER_ERROR => {
                tracing::warn!(error = ?self.error.to_string(), "an HTTP request has failed");
            }
            _ => {}
        }
        response
    }
}

fn status_of(error: &Error) -> StatusCode {
    use Reason as R;
    match (error.reason, error.code) {
        (Some(R::VersionMismatch { .. } | R::Replaced { .. } | R::ExpectedFileGone), _) => {
            StatusCode::PRECONDITION_FAILED
        }
        (Some(R::PreconditionRequired), _) => StatusCode::PRECONDITION_REQUIRED,
        // As in the IETF's draft of the Idempotency-Key header.
        (Some(R::OpIdReused), _) => StatusCode::UNPROCESSABLE_ENTITY,
        (Some(R::FileTooLarge), _) => StatusCode::PAYLOAD_TOO_LARGE,
        (Some(R::RateLimited | R::Watch(WatchEnd::TooMany)), _) => StatusCode::TOO_MANY_REQUESTS,
        (_, Code::Usage) => StatusCode::BAD_REQUEST,
        (_, Code::Denied) => StatusCode::FORBIDDEN,
        (_, Code::NotFound) => StatusCode::NOT_FOUND,
        (_, Code::Conflict | Code::Exists | Code::NotEmpty | Code::Partial) => StatusCode::CONFLICT,
        (_, Code::HistoryGone) => StatusCode::GONE,
        (_, Code::Locked) => StatusCode::LOCKED,
        (_, Code::NoSpace) => StatusCode::INSUFFICIENT_STORAGE,
        (_, Code::Failed | Code::Corrupt) => StatusCode::INTERNAL_SERVER_ERROR,
        (
            _,
            Code::Unavailable | Code::Busy | Code::Redirect | Code::NotStored | Code::Interrupted,
        ) => StatusCode::SERVICE_UNAVAILABLE,
    }
}

/// Returns a hint in the terms of this API, where the client library's names a verb or a flag.
fn hint_of(error: &Error) -> Option<&'static str> {
    use Reason as R;
    Some(match (error.reason, error.code) {
        (_, Code::Unavailable) if error.may_have_happened => {
            "check whether it took effect; a request with an Idempotency-Key can be sent again"
        }
        (Some(R::NoQuorum { .. }), _) => {
            "try again later; until then, `read=stale` works where a replica is left"
        }
        (None, Code::Unavailable) => "try again, or use another node",
        (Some(R::FileExists { .. }), _) => "choose another name, or name its ETag to replace it",
        (Some(R::NoSuchAncestor { .. }), _) => "make it first: PUT /v1/dirs/PATH?parents=true",
        (Some(R::NotEmpty { .. }), _) => "remove it recursively, with everything below it",
        (Some(R::IsDir), _) => "use /v1/dirs/PATH for a directory",
        (Some(R::NothingToUndelete), _) => "GET /v1/trash/DIRECTORY shows what can be undeleted",
        (Some(R::NoSuchVersion { .. }), _) => "GET /v1/versions/PATH shows those that are kept",
        (Some(R::NoSuchSnapshot), _) => "GET /v1/snapshots/DIRECTORY lists the snapshots",
        (Some(R::NoSuchSchedule), _) => "GET /v1/schedules/DIRECTORY lists the schedules",
        (Some(R::SnapshotExists), _) => "choose another name, or remove that snapshot",
        (Some(R::SnapshotReadOnly), _) => "copy it out with the operation `cp` of POST /v1/batch",
        (Some(R::HasSnapshots), _) => "remove them first: DELETE /v1/snapshots and /v1/schedules",
        (Some(R::TooManySnapshots { .. }), _) => "remove some: DELETE /v1/snapshots/PATH?name=NAME",
        (Some(R::TooManySchedules { .. }), _) => "remove one: DELETE /v1/schedules/PATH?every=DUR",
        (Some(R::SnapshotHeld), _) => "wait until it has ended, or remove it with `force=true`",
        (Some(R::MirrorBase), _) => "if the mirror has ended, remove it with `force=true`",
        (Some(R::Versioning(why)), _) => return versioning_hint(why),
        (Some(R::OnlyOwnerPurges), _) => "remove it without `purge`",
        (Some(R::Locked { .. }), _) => "wait for the lock, or send its token as Lock-Token",
        (Some(R::NoSuchLease), _) => "GET /v1/entries/PATH shows whether it is locked",
        (Some(R::OpIdReused), _) => "use a new Idempotency-Key for each new request",
        (Some(R::Watch(WatchEnd::TooMany)), _) => "watch a common ancestor recursively instead",
        (_, Code::HistoryGone) => "list the directory again, and watch from its `revision`",
        _ => return None,
    })
}

fn versioning_hint(reason: VersioningReason) -> Option<&'static str> {
    use VersioningReason as V;
    Some(match reason {
        V::LegalHold => "DELETE /v1/legal-hold/PATH?version=N releases it",
        V::NoObjectLock => "enable it with PUT /v1/versioning/DIRECTORY",
        V::HasVersions | V::NameHasVersions | V::CannotHide | V::WouldOpenHistory => {
            "a removal with `purge=true` erases them for good"
        }
        V::TooManyVersions => "erase some: DELETE /v1/versions/PATH?version=N",
        V::IsDeleteMarker => "GET /v1/versions/PATH shows the versions with content",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_client::types::ETag;

    #[test]
    fn the_reason_refines_the_status_of_the_code() {
        let current = ETag::parse("2-7").unwrap();
        for (reason, status) in [
            (Reason::NoSuchEntry, 404),
            (Reason::ExpectedFileGone, 412),
            (Reason::IsDir, 409),
            (Reason::VersionMismatch { current }, 412),
            (Reason::IsRoot, 400),
            (Reason::OpIdReused, 422),
            (Reason::RateLimited, 429),
            (Reason::NodeRemoved, 503),
            (Reason::Watch(WatchEnd::Trimmed), 410),
        ] {
            assert_eq!(Problem::from(reason.at("/a")).status, status, "{reason:?}");
        }
    }

    #[test]
    fn an_unknown_outcome_is_503_with_retry_after() {
        let problem = Problem::from(Error::unavailable("timed out").unknown_outcome());
        let json = serde_json::to_value(problem.json()).unwrap();
        assert_eq!(json["code"], "unavailable");
        assert_eq!(json["may_have_happened"], true);
        let response = problem.into_response();
        assert_eq!(response.status(), 503);
        assert_eq!(response.headers()[RETRY_AFTER], "1");
        assert_eq!(response.headers()[CONTENT_TYPE], PROBLEM_JSON);
    }
}
