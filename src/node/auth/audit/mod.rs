//! The audit log: denials and administrative acts, as JSON lines in the data directory.
//!
//! Each node records the requests that it answers. Recording never waits and never involves Raft.
//! `rpc::exchange` records all client requests in one place; joins and rejected connections are the
//! only other sources.
//!
//! - `event`: one line of the log.
//! - `request`: decides what to record about a client request.
//! - `versioning`: the part of that about versioning and Object Lock.
//! - `queue`: the lines that wait to be written, and the rate limit.
//! - `file`: one rotated file.
//! - `log`: the log itself, and the worker that writes it.

pub(crate) mod event;
mod file;
pub(crate) mod log;
mod queue;
pub(crate) mod request;
#[cfg(test)]
mod tests;
mod versioning;
