//! The operations that change the namespace, and their results.

pub(crate) mod conversion;
pub(crate) mod data;
pub(crate) mod facts;
pub(crate) mod lease;
pub(crate) mod lookup;
pub(crate) mod multipart;
pub(crate) mod object;
pub(crate) mod op;
pub(crate) mod path_role;
pub(crate) mod policy;
pub(crate) mod reply;
pub(crate) mod snapshot;
pub(crate) mod version;
