//! The kernel as the request handlers see it: who makes a request (`caller`), the arguments and
//! results of requests (`messages`), and how to drop what the kernel has cached (`notifier`).

mod caller;
mod connection;
mod messages;
mod notifier;

pub use caller::{Caller, Pid};
pub use connection::Connection;
pub use messages::{Attr, Entry, Lock, Opened, SetAttr, Statfs};
pub use notifier::Notifier;
