//! The messages of a search, which visits a tree depth first and each directory in name order.

use crate::read::filter::Filter;
use crate::read::info::EntryInfo;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{DfsPath, Extension, FileId, Name, Redundancy, RouteKey};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The deepest path, `.snap/NAME`, and an entry that is too deep.
const POSITION_NAMES_MAX: usize = DEPTH_MAX + 3;

/// Searches what one shard has below a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindRequest {
    /// The directory, whose shard serves the request. It is not tested itself.
    pub dir: DfsPath,
    pub from: FindPosition,
    pub filter: Filter,
    /// The deepest level to test; the entries of `dir` are at 1. `None`: no limit.
    pub depth_max: Option<u32>,
    /// Include the attributes of each match.
    pub attrs: bool,
    /// The page ends once it has this many items. 0 and larger values mean `PAGE_ENTRIES_MAX`.
    pub limit: u32,
    /// Instead of the filter: match what anyone can read or list, including `dir` and deleted files. Each
    /// match has attributes, with its [`PublicActions`](crate::PublicActions).
    pub public: bool,
    /// Besides the filter: match only the files that are still to be erasure coded.
    pub uncoded: Option<UncodedTest>,
}

/// Selects the files that a conversion may gain from. With attributes, those that a snapshot holds have
/// [`HeldBySnapshot`]. It is ignored below `.snap`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncodedTest {
    pub code: Redundancy,
    /// A file matches if at least this many of its bytes lack the code.
    pub bytes_min: u32,
    /// The depth of the directory that sets the code. A deeper one with a redundancy is not entered.
    pub policy_depth: u32,
}

/// Marks a match of an [`UncodedTest`] whose chunks a snapshot would keep. It is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldBySnapshot;

impl Extension for HeldBySnapshot {
    const TAG: u16 = 232;
}

/// The first entry that a search tests, as a path relative to its directory; empty: the beginning.
/// The entry need not exist. Positions compare in the order of the search.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FindPosition(
    #[serde(deserialize_with = "codec::at_most::<_, _, POSITION_NAMES_MAX>")] pub Vec<Name>,
);

/// The response to a [`FindRequest`], from one state of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindPage {
    /// In the order of the search. A page without items need not be the last.
    pub items: Vec<FindItem>,
    /// The number of entries that were read.
    pub scanned: u64,
    /// The `from` of the next request; `None`: the search of this shard is complete.
    pub next: Option<FindPosition>,
}

/// What a shard has found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FindItem {
    Match(DfsPath, EntryInfo),
    /// The root of another shard, which the client must test and search. See [`FindRequest::below`].
    Junction(DfsPath, FileId),
    /// A directory that the user may not list, or an entry that is too deep to have a path.
    Failed(Box<Error>),
}

impl FindRequest {
    /// Returns the first request of a linearizable search without attributes.
    pub fn new(dir: DfsPath, filter: Filter) -> FindRequest {
        FindRequest {
            dir,
            from: FindPosition::default(),
            filter,
            depth_max: None,
            attrs: false,
            limit: 0,
            public: false,
            uncoded: None,
        }
    }

    /// Returns what the request is routed by.
    pub fn route_key(&self) -> RouteKey<'_> {
        RouteKey::position(&self.dir, self.from.first_name())
    }

    /// Returns whether the search needs the permissions of a listing with attributes.
    pub fn reads_attributes(&self) -> bool {
        self.attrs || self.public || self.filter.needs_attributes()
    }

    /// Returns the request that continues this one in a junction. Its position is empty unless this
    /// one's is below the junction, which has then been tested already.
    pub fn below(&self, junction: DfsPath) -> FindRequest {
        let names = FindPosition::of(&junction, &self.dir).0;
        let from = self.from.0.strip_prefix(&names[..]).unwrap_or_default();
        FindRequest {
            dir: junction,
            from: FindPosition(from.to_vec()),
            filter: self.filter.clone(),
            depth_max: self
                .depth_max
                .map(|max| max.saturating_sub(names.len() as u32)),
            ..*self
        }
    }
}

impl FindPosition {
    /// Returns the position among the names of the search's directory.
    pub fn first_name(&self) -> &[u8] {
        self.0.first().map_or(&[], Name::as_bytes)
    }

    /// Returns the position of `path` in a search of its ancestor `dir`.
    pub fn of(path: &DfsPath, dir: &DfsPath) -> FindPosition {
        FindPosition(path.names().skip(dir.depth()).collect())
    }

    /// Parses the text that `Display` writes, such as `a/b`.
    ///
    /// # Errors
    /// `usage` if it is not a relative path.
    pub fn parse(text: &str) -> Result<FindPosition> {
        let names = text.split_terminator('/').map(Name::parse);
        match names
            .take(POSITION_NAMES_MAX + 1)
            .collect::<Result<Vec<_>>>()
        {
            Ok(names) if names.len() <= POSITION_NAMES_MAX => Ok(FindPosition(names)),
            _ => Err(Error::usage("bad position (not a relative path)")
                .hint("use the `next` of the previous page")),
        }
    }
}

impl fmt::Display for FindPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(Name::as_str)).join("/"))
    }
}
