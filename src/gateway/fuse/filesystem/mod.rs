//! Serves the kernel's requests with the handlers of `namespace` and `files`.
//!
//! - `calls`: which handler serves which request, and what is negotiated with the kernel.
//! - `requests`: runs a handler, and replies early if its caller gives up.
//! - `pause`: stops the requests for a takeover.
//! - `takeover`: the attributes with which a successor reaches this process.
//! - `replies`: how each kind of result is sent, or undone if it is no longer wanted.
//! - `signals`: which signals make a caller give up.
//! - `metrics`: counts the requests, and reports all metrics of the mount.
//!
//! It implements fuser's synchronous trait. fuser's asynchronous adapter hands every request to
//! another thread, even one that a cache answers, and cannot interrupt a FLUSH.

mod calls;
mod metrics;
mod pause;
mod replies;
mod requests;
mod signals;
mod takeover;

pub use calls::Filesystem;
pub use metrics::Metrics;
pub use pause::LockRequest;
pub use replies::Handlers;
pub use requests::{KernelInit, Requests};
pub use takeover::TakeoverAccess;
