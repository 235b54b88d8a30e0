//! The error type shared by all layers, the wire protocol and the CLI.
//!
//! A layer may use a richer error internally (the log's names a file and an offset) and converts it
//! to [`Error`] at its boundary. An [`Error`] is cheap to build and serialisable, and says what
//! failed, on which path, why, and what to do.
//!
//! - `classify`: the code of each reason.
//! - `code`: the kinds of failure that scripts distinguish, with their exit statuses.
//! - `reason`: the exact causes. Shards store these, without any text.
//! - `report`: [`Error`] itself.
//! - `unsupported`: the errors for versions that are too old or too new.
//! - `versioning`: the reasons of versioning and Object Lock.
//! - `watch`: the reasons for which a watch ends.
//! - `wording`: the message and hint for each reason.

mod access;
mod acl;
mod classify;
mod code;
mod quota;
mod reason;
mod report;
mod unsupported;
mod versioning;
mod watch;
mod wording;

pub use access::AccessReason;
pub use acl::AclReason;
pub use code::Code;
pub use reason::{Invalid, Reason};
pub use report::{Error, Result};
pub use versioning::VersioningReason;
pub use watch::WatchEnd;
pub use wording::nodes_are_down;
