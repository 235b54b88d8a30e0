//! Pure: what a shard tells a watcher. Any replica can compute it from the changelog and the junction
//! log, and keeps nothing about the watcher. `docs/design/metadata/watch.md` describes the protocol.
//!
//! - `access`: whether a user may watch, and which changes that user is shown.
//! - `position`: where the shard and its children were at a revision.
//! - `item`: what one change row means for a watcher.
//! - `page`: reads the rows.

mod access;
mod item;
mod page;
mod position;

pub use page::changes;
pub use position::{in_doubt, position};
