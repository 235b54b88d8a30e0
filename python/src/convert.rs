//! Converts JSON text in both directions, and errors into the exceptions of `python/dfs/errors.py`.

use dfs_client::types::Kind;
use dfs_client::{BatchError, Code, Error, Reason, Result};
use dfs_json::ErrorJson;
use pyo3::prelude::*;
use pyo3::types::PyString;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub fn to_json(document: &impl Serialize) -> String {
    serde_json::to_string(document).expect("all keys of a document are text")
}

pub fn from_json<T: DeserializeOwned>(text: &str) -> Result<T> {
    serde_json::from_str(text).map_err(|error| Error::usage(format!("bad argument ({error})")))
}

/// Returns the exception for an error.
fn exception(py: Python<'_>, failure: impl Into<BatchError>) -> PyErr {
    let BatchError { error, index, .. } = failure.into();
    let arguments = (class_of(&error), to_json(&ErrorJson::new(&error)), index);
    let module = py.import("dfs.errors");
    match module.and_then(|module| module.call_method1("_from_native", arguments)) {
        Ok(value) => PyErr::from_value(value),
        Err(other) => other,
    }
}

/// Returns the exception for an error as a value, for a call that has many results.
pub fn exception_value(py: Python<'_>, failure: impl Into<BatchError>) -> Bound<'_, PyAny> {
    exception(py, failure)
        .into_value(py)
        .into_bound(py)
        .into_any()
}

pub fn documents_or_exceptions<E: Into<BatchError>>(
    py: Python<'_>,
    results: Vec<Result<String, E>>,
) -> Vec<Bound<'_, PyAny>> {
    let convert = |result: Result<String, E>| match result {
        Ok(document) => PyString::new(py, &document).into_any(),
        Err(error) => exception_value(py, error),
    };
    results.into_iter().map(convert).collect()
}

/// Turns the error of a result into its exception.
pub trait OrRaise<T> {
    fn or_raise(self, py: Python<'_>) -> PyResult<T>;
}

impl<T> OrRaise<T> for Result<T> {
    fn or_raise(self, py: Python<'_>) -> PyResult<T> {
        self.map_err(|error| exception(py, error))
    }
}

/// Returns the key of an error's class: its code, unless the reason tells more.
///
/// Libraries take `FileNotFoundError` for proof that there is no data. So it needs a reason, which
/// a shard has given; the code `not_found` alone may be about a chunk, a node or a local file.
fn class_of(error: &Error) -> &'static str {
    use Reason as R;
    match error.reason {
        Some(R::NotDir { kind } | R::AncestorNotDir { kind, .. } | R::NotRegularFile { kind })
            if kind == Kind::Symlink =>
        {
            "symlink"
        }
        Some(R::NotDir { .. } | R::AncestorNotDir { .. }) => "not_dir",
        Some(R::IsDir) => "is_dir",
        Some(R::NoSuchAncestor { .. }) => "no_parent",
        Some(R::NoSuchSnapshot) => "no_snapshot",
        Some(R::ExpectedFileGone | R::NoSuchUpload) => "conflict",
        Some(R::LeaseLost | R::NoSuchLease) => "lock_lost",
        None if error.code == Code::NotFound => "failed",
        _ => error.code_name(),
    }
}
