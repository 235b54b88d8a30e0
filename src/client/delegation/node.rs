//! Pure: one path of the cached namespace, with the paths below it.

use dfs_core::codec;
use dfs_core::types::{Kind, Name};
use dfs_proto::{EntryInfo, Page};
use std::collections::BTreeMap;
use std::ops::Bound;

/// Files that one request resolves for a sequential reader. They have 1 MiB of inline content at most.
pub(super) const RESOLVED_FILES_MAX: usize = 64;

/// What is known about a path and those below it. The default is nothing.
#[derive(Default)]
pub(super) struct Node {
    /// `None`: unknown. `Some(None)`: the name is free.
    pub entry: Option<Option<Box<EntryInfo>>>,
    /// The key of a file's content, which may have been evicted.
    pub content: Option<u64>,
    pub children: BTreeMap<Box<str>, Node>,
    pub listed: Listed,
    /// The file in this directory that was opened last.
    pub last_opened: Option<Name>,
}

/// The names of a directory that are free unless they have a node.
#[derive(Default)]
pub(super) enum Listed {
    #[default]
    Nothing,
    /// None, because the directory cannot be listed.
    Failed,
    UpTo(Name),
    All,
}

impl Node {
    /// Returns whether a file follows the one that was opened last, or is the first. One file may lie
    /// between, because archivers do not open empty ones.
    pub fn is_next(&self, name: &Name) -> bool {
        let last = self.last_opened.as_ref().filter(|last| *last < name);
        let mut next = self.files_after(last).take(2);
        next.any(|(other, _)| other == name.as_str())
    }

    pub fn files_after<'a>(
        &'a self,
        after: Option<&'a Name>,
    ) -> impl Iterator<Item = (&'a str, &'a Node)> {
        let near = self.children_after(after).take(RESOLVED_FILES_MAX);
        near.filter(|(_, child)| matches!(&child.entry, Some(Some(it)) if it.kind() == Kind::File))
    }

    pub fn children_after(
        &self,
        after: Option<&Name>,
    ) -> impl Iterator<Item = (&str, &Node)> + use<'_> {
        let start = after.map_or(Bound::Unbounded, |name| Bound::Excluded(name.as_str()));
        let children = self.children.range::<str, _>((start, Bound::Unbounded));
        children.map(|(name, child)| (&**name, child))
    }

    /// Removes and returns the nodes of the names in a page's range that it does not have.
    pub fn take_unlisted(&mut self, after: Option<&Name>, end: &Listed, page: &Page) -> Vec<Node> {
        let find = |name: &str| {
            page.entries
                .binary_search_by(|(it, _)| it.as_str().cmp(name))
        };
        let names = self.children_after(after).map(|(name, _)| name);
        let free = names
            .take_while(|name| end.has(name))
            .filter(|name| find(name).is_err());
        Vec::from_iter(free.map(str::to_owned))
            .iter()
            .filter_map(|name| self.children.remove(name.as_str()))
            .collect()
    }

    pub fn bytes(&self) -> usize {
        let own = self.entry.iter().flatten().map(|info| entry_bytes(info));
        let below = self
            .children
            .iter()
            .map(|(name, child)| node_bytes(name) + child.bytes());
        own.chain(below).sum()
    }
}

impl Listed {
    pub fn has(&self, name: &str) -> bool {
        match self {
            Listed::Nothing | Listed::Failed => false,
            Listed::UpTo(last) => name <= last.as_str(),
            Listed::All => true,
        }
    }
}

/// The pages of a B-tree are about half full.
pub(super) fn node_bytes(name: &str) -> usize {
    2 * size_of::<Node>() + name.len()
}

pub(super) fn entry_bytes(info: &EntryInfo) -> usize {
    size_of::<EntryInfo>() + codec::encoded_len(info)
}
