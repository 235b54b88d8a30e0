//! Arguments that several verbs share, and how they are interpreted:
//! - flags: `globals`, `transfer`, `etag`;
//! - sources and targets: `bucket`, `operands`, `paths`, `sources`, `targets`;
//! - attributes: `mode`, `owner`;
//! - the errors for arguments that do not parse: `usage`.

pub(crate) mod bucket;
pub(crate) mod etag;
pub(crate) mod globals;
pub(crate) mod lock_token;
pub(crate) mod mode;
pub(crate) mod operands;
pub(crate) mod owner;
pub(crate) mod paths;
pub(crate) mod sources;
pub(crate) mod targets;
pub(crate) mod transfer;
pub(crate) mod usage;
