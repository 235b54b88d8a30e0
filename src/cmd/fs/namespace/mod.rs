//! The verbs that create, rename and remove entries, and report the outcome.

pub(crate) mod batch;
pub(crate) mod ln;
pub(crate) mod mkdir;
pub(crate) mod mv;
pub(crate) mod op;
pub(crate) mod rm;
pub(crate) mod rmdir;
