//! Pure: the text of a header.

use dfs_client::{Error, Result};
use http::HeaderMap;

/// Returns the value of a header. Several lines count as one list, as in RFC 9110, section 5.3.
///
/// # Errors
/// `usage` unless it is ASCII.
pub(crate) fn text(headers: &HeaderMap, name: &str) -> Result<Option<String>> {
    let lines = headers.get_all(name).iter().map(|value| value.to_str());
    let Ok(lines) = lines.collect::<Result<Vec<_>, _>>() else {
        return Err(Error::usage(format!("the header {name} is not ASCII")));
    };
    Ok((!lines.is_empty()).then(|| lines.join(",")))
}

/// Fails with `usage` if the request has one of these headers. To ignore it would do something else
/// than the client has asked for.
pub(crate) fn reject(headers: &HeaderMap, names: &[&str]) -> Result<()> {
    let Some(name) = names.iter().find(|name| headers.contains_key(**name)) else {
        return Ok(());
    };
    let error = Error::usage(format!("this operation does not support the header {name}"));
    Err(error.hint("GET /openapi.json lists the headers of each operation"))
}
