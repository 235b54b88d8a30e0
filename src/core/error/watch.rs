//! Why a watch cannot start or go on, with the wording of each cause.

use crate::error::code::Code;
use serde::{Deserialize, Serialize};

/// Why a watch cannot start or go on. Sent by position: append only.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchEnd {
    /// Changes after the cursor have been trimmed from the changelog.
    Trimmed,
    /// The cursor needs a shard that was merged or removed, and has since been destroyed.
    ShardGone,
    /// The cursor is from before a recovery from a lost quorum.
    Recovered,
    /// The cursor names a revision that its shard has not reached.
    Future,
    /// The cursor is of another cluster, or lacks the shard of the watched path.
    Foreign,
    /// The cursor lacks a shard below the watched path.
    Incomplete,
    /// The moves of shards fit no order that the watcher could find.
    Unordered,
    /// The watched path or one of its ancestors was removed.
    Removed,
    /// The watched path or one of its ancestors was renamed.
    Renamed,
    /// Another directory was moved to the watched path or to one of its ancestors.
    Replaced,
    /// Too many polls of this user, or of all users, are waiting on this node.
    TooMany,
}

impl WatchEnd {
    pub(super) fn code(self) -> Code {
        match self {
            Self::Trimmed
            | Self::ShardGone
            | Self::Recovered
            | Self::Future
            | Self::Foreign
            | Self::Incomplete
            | Self::Unordered => Code::HistoryGone,
            Self::Removed | Self::Renamed | Self::Replaced => Code::NotFound,
            Self::TooMany => Code::Busy,
        }
    }

    pub(super) fn message(self) -> &'static str {
        match self {
            Self::Trimmed => "the changes after this revision are no longer kept",
            Self::ShardGone => {
                "the changes after this revision are no longer kept (a shard was merged or removed)"
            }
            Self::Recovered => {
                "the changes after this revision may be lost (the cluster was recovered since)"
            }
            Self::Future => "this revision is in the future",
            Self::Foreign => "this revision belongs to another cluster or another directory",
            Self::Incomplete => "this revision does not cover all shards below the directory",
            Self::Unordered => "the changes after this revision cannot be put in order",
            Self::Removed => "the watch has ended (the path or a directory above it was removed)",
            Self::Renamed => "the watch has ended (the path or a directory above it was renamed)",
            Self::Replaced => {
                "the watch has ended (another directory was moved to the path or above it)"
            }
            Self::TooMany => "too many watches on one node",
        }
    }

    pub(super) fn hint(self) -> &'static str {
        match self {
            Self::Incomplete => "take the revision from `dfs ls -r --json`",
            Self::Removed | Self::Renamed => "watch a directory above it to follow such changes",
            Self::TooMany => "watch a common ancestor with -r instead",
            _ => {
                "list it again with `dfs ls --json`, and watch from the `revision` of that listing"
            }
        }
    }
}
