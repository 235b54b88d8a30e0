//! The verbs that work on files and directories, one file for each.

pub(crate) mod append;
pub(crate) mod batch;
pub(crate) mod cat;
pub(crate) mod concat;
pub(crate) mod cp;
pub(crate) mod du;
pub(crate) mod find;
pub(crate) mod get;
pub(crate) mod ln;
pub(crate) mod ls;
pub(crate) mod mkdir;
pub(crate) mod mv;
pub(crate) mod op;
pub(crate) mod put;
pub(crate) mod restore;
pub(crate) mod rm;
pub(crate) mod rmdir;
pub(crate) mod stat;
pub(crate) mod sync;
pub(crate) mod tree;
pub(crate) mod undelete;
pub(crate) mod versions;
