//! The audit log: denials, administrative acts, changes of permissions and all access to audited paths,
//! as JSON lines in the data directory.
//!
//! Each node records the requests that it answers, without Raft. `rpc::audit` reserves space for a
//! request's lines before it is executed, and records them afterwards. Joins and failed authentications
//! are the only other sources.
//!
//! - `event`: one line of the log.
//! - `request`: describes a client request.
//! - `versioning`, `permissions`: the parts of that about Object Lock, and about modes, owners and ACLs.
//! - `paths`: which requests reach an audited path.
//! - `pending`: a request until its response decides what is recorded.
//! - `queue`: the lines that wait to be written, and each user's share of them.
//! - `file`: one rotated file.
//! - `log`: the log itself, and the worker that writes it.

pub(crate) mod event;
mod file;
pub(crate) mod log;
pub(crate) mod paths;
pub(crate) mod pending;
mod permissions;
mod queue;
pub(crate) mod request;
#[cfg(test)]
mod tests;
mod versioning;
