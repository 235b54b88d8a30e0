//! Watching a path for changes. `docs/design/metadata/watch.md` describes the protocol.
//!
//! - `messages`: what a watcher asks a shard, and the responses.
//! - `cursor`: the point from which a watch continues.
//! - `event`, `question`: what the sequencer delivers, and what it needs from the shards.
//! - `sequencer`: puts the changes of several shards in one order. The client drives it, and the
//!   tests of `shard` run it against a model.

mod cursor;
mod event;
mod messages;
mod question;
mod sequencer;

pub use cursor::Cursor;
pub use event::WatchEvent;
pub use messages::{
    Boundary, ChangePage, EntryChange, EventKind, Item, ObjectChange, ObjectOrigin, ObjectVersion,
    Pairing, Point, Position, Relation, Role, WatchQuery, WatchRequest, WatchResponse, WatchScope,
};
pub use question::{Answer, Purpose, Question};
pub use sequencer::Sequencer;
