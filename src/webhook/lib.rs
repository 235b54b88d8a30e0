//! Delivers the events of buckets to webhooks. `cmd` runs it on every node, and it works on the one that
//! leads the root group. docs/design/interfaces/notifications.md explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `dispatcher` | [`Dispatcher`]: runs one delivery for each subscription |
//! | `delivery` | follows a bucket's changes, and saves how far they are delivered |
//! | `sender` | posts a batch of events, in order for each key |
//! | `host` | [`Host`]: what it needs of its node |
//!
//! # Invariants
//! 1. A cursor is saved only after the webhook has accepted every event before it.
//! 2. An event is sent only after the previous one of its key was accepted. A resync counts for all keys.
//! 3. Where changes are missing, the webhook gets a resync before the cursor passes them.

#![warn(missing_docs)]

mod delivery;
mod dispatcher;
mod host;
mod sender;

pub use dispatcher::Dispatcher;
pub use host::Host;
