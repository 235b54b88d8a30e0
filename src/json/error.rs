//! Pure: the JSON form of an error.

use dfs_core::error::{Error, Reason};
use serde::Serialize;
use utoipa::ToSchema;

/// A failure. Absent values are null instead of omitted, so that scripts can read every field.
#[derive(Serialize, ToSchema)]
#[schema(as = Error)]
pub struct ErrorJson<'a> {
    /// The kind of failure, such as `not_found` or `conflict`. Branch on it, never on the message.
    code: &'static str,
    path: Option<&'a str>,
    /// What failed, and why.
    message: &'a str,
    current_version: Option<u64>,
    current_etag: Option<String>,
    /// What to do about it.
    hint: Option<&'a str>,
    /// The request may have been executed despite this error.
    may_have_happened: bool,
}

impl<'a> ErrorJson<'a> {
    pub fn new(error: &'a Error) -> Self {
        let current_version = match error.reason {
            Some(Reason::NoSuchVersion { current }) => Some(current),
            _ => error.current_etag().map(|etag| etag.version),
        };
        ErrorJson {
            code: error.code_name(),
            path: error.path.as_deref(),
            message: &error.message,
            current_version: current_version.map(|version| version.0),
            current_etag: error.current_etag().map(|etag| etag.to_string()),
            hint: error.hint.as_deref(),
            may_have_happened: error.may_have_happened,
        }
    }
}

/// `{"error":{…}}`.
#[derive(Serialize)]
pub struct ErrorDocument<'a> {
    pub error: ErrorJson<'a>,
}

/// A failed request, as RFC 9457 describes it.
#[derive(Serialize, ToSchema)]
#[schema(as = Problem)]
pub struct ProblemJson<'a> {
    /// The name of the HTTP status.
    pub title: &'static str,
    pub status: u16,
    /// The path, the message and the hint in one line.
    pub detail: String,
    #[serde(flatten)]
    pub error: ErrorJson<'a>,
    /// The index of the rejected operation of a batch, from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub operation: Option<u32>,
    /// The index of the operation that it conflicts with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts_with: Option<u32>,
}
