//! The verbs that move file content.

pub(crate) mod append;
pub(crate) mod cat;
pub(crate) mod concat;
pub(crate) mod cp;
pub(crate) mod get;
pub(crate) mod put;
pub(crate) mod sync;
