//! The verbs that work on files and directories, one file for each.

pub(crate) mod history;
pub(crate) mod inspect;
pub(crate) mod namespace;
pub(crate) mod transfer;
