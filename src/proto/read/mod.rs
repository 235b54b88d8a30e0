//! The queries and results of reads, and the tickets for chunk access.

pub(crate) mod access;
pub(crate) mod bucket;
pub(crate) mod dir;
pub(crate) mod filter;
pub(crate) mod find;
pub mod glob;
pub(crate) mod in_snapshot;
pub(crate) mod info;
pub(crate) mod lifecycle;
pub(crate) mod lock_query;
pub(crate) mod routes;
pub(crate) mod scan;
pub(crate) mod settings;
pub(crate) mod ticket;
pub(crate) mod validator;
