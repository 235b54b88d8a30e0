//! Pure: what the sequencer needs from the shards, and what its driver brings back.

use crate::watch::messages::{ChangePage, Point, Position};
use dfs_core::types::GroupId;

/// Something that the sequencer needs from a shard. It has to be asked only once at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    pub shard: GroupId,
    pub purpose: Purpose,
}

/// What a [`Question`] is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Purpose {
    Poll,
    /// Part of the round with this number. Most rounds become needless within a moment.
    CatchUp(u64),
    Position(Point),
}

/// What a shard has responded.
#[derive(Clone, Debug)]
pub enum Answer {
    Changes(ChangePage),
    Position(Position),
}
