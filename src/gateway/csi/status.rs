//! Pure: turns errors into gRPC statuses.

use dfs_client::{Code, Error};
use std::path::Path;
use tonic::Status;

/// The result of a call.
pub(crate) type Reply<T> = Result<T, Status>;

/// Returns the status for an error of the cluster.
pub(crate) fn status_of(error: Error) -> Status {
    let code = match error.code {
        Code::Usage => tonic::Code::InvalidArgument,
        Code::NotFound => tonic::Code::NotFound,
        Code::Exists => tonic::Code::AlreadyExists,
        Code::Conflict | Code::NotEmpty | Code::Locked => tonic::Code::FailedPrecondition,
        Code::Denied => tonic::Code::PermissionDenied,
        Code::NoSpace => tonic::Code::ResourceExhausted,
        Code::Unavailable | Code::Busy | Code::Redirect | Code::Interrupted => {
            tonic::Code::Unavailable
        }
        Code::Failed | Code::Corrupt | Code::Partial | Code::NotStored | Code::HistoryGone => {
            tonic::Code::Internal
        }
    };
    Status::new(code, error.to_string())
}

/// Returns a function that describes a failure to `verb` a local path.
pub(crate) fn cannot<E: Into<std::io::Error>>(verb: &str, path: &Path) -> impl FnOnce(E) -> Status {
    move |error| {
        Status::internal(format!(
            "{}: cannot {verb} ({})",
            path.display(),
            error.into()
        ))
    }
}

/// Returns a field of a request, or INVALID_ARGUMENT if it is empty.
pub(crate) fn required<'a>(field: &str, value: &'a str) -> Reply<&'a str> {
    if value.is_empty() {
        return Err(missing(field));
    }
    Ok(value)
}

pub(crate) fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("{field} is missing"))
}

/// Converts a size to the signed type of CSI.
pub(crate) fn signed(size: u64) -> i64 {
    i64::try_from(size).unwrap_or(i64::MAX)
}
