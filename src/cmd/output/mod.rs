//! Formats results and errors, as text and as JSON: files and directories (`entry`), errors
//! (`error`), policies (`policy`), the status screen (`status`), tables (`table`), and names and
//! modes (`text`).
//! `stdout` is the buffered writer for results.

pub(crate) mod config;
pub(crate) mod entry;
pub(crate) mod error;
pub(crate) mod impact;
pub(crate) mod policy;
pub(crate) mod quota;
pub(crate) mod status;
pub(crate) mod stdout;
pub(crate) mod table;
pub(crate) mod text;
