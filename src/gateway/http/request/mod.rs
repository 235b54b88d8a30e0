//! The extractors of the handlers. Each rejects what it cannot parse with a problem document.
//!
//! - `caller`: the access key, and the headers of a change
//! - `link`: the token of a download link
//! - `url`: the path in the tree, and the query
//! - `conditions`: `If-Match` and `If-None-Match`; `range`: `Range`
//! - `body`: content and JSON
//! - `headers`: the text of a header

pub(crate) mod body;
pub(crate) mod caller;
pub(crate) mod conditions;
pub(crate) mod headers;
pub(crate) mod link;
pub(crate) mod range;
pub(crate) mod url;
