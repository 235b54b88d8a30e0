//! Pure: lifecycle rules. docs/design/interfaces/lifecycle.md explains the design.
//!
//! - `document`: their JSON, and its validation
//! - `evaluate`: [`Lifecycle`], which says when a version or an upload is due

mod document;
mod evaluate;
#[cfg(test)]
mod tests;

pub use document::{AbortUploads, Conditions, Configuration, Expiration, Filter};
pub use document::{NoncurrentExpiration, Rule, Status, Tag};
pub use evaluate::{Due, Lifecycle, Stage, Subject, last_modified};
