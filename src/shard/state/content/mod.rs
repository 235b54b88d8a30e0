//! The content of files.
//!
//! - `blobs`, `pages`: the records that hold it.
//! - `draft`: edits a content.
//! - `released`: the pages of dropped versions, and the pins that keep them.

pub(crate) mod blobs;
pub(crate) mod draft;
pub(crate) mod pages;
pub(crate) mod released;
