//! The verbs that list and describe entries.

pub(crate) mod access;
pub(crate) mod du;
pub(crate) mod find;
pub(crate) mod ls;
pub(crate) mod stat;
pub(crate) mod tree;
