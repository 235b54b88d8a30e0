//! Pure: the cached part of the namespace. It does not know which of its entries are current.

use super::footprint::Footprint;
use super::node::{Listed, Node, RESOLVED_FILES_MAX, entry_bytes, node_bytes};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::limits::{MIB, TICKET_TTL_MS};
use dfs_core::types::{DfsPath, DirVersion, FileInfo, Name, Xattrs};
use dfs_proto::{
    DirInfo, EntryInfo, ExtentPage, LocatedExtent, Page, ReadTicket, RenewalTicket, Resolved,
};
use quick_cache::Weighter;
use quick_cache::unsync::Cache;
use std::time::Duration;

/// Memory of all entries: about 130,000. A full cache is emptied, which costs one request for each
/// directory that is used again.
const ENTRY_BYTES_MAX: usize = 64 * MIB as usize;
/// Memory of inline contents and extents.
const CONTENT_BYTES_MAX: u64 = 32 * MIB;
/// Entries of one directory up to which lookups list it, so that a huge one does not fill the cache.
const LISTED_ENTRIES_MAX: usize = 32_768;
/// Opens in order that are unlikely to be a coincidence.
const OPENS_IN_ORDER_MIN: u64 = 4;
/// For how long cached tickets and proofs are handed out. A reader takes them for new, and uses them
/// for up to two thirds of their lifetime.
const TICKET_AGE_MAX: Duration = Duration::from_millis(TICKET_TTL_MS / 6);

/// The version of a directory that the holder has changed. It validates no listing.
pub(super) const UNVERSIONED: DirVersion = DirVersion(0);

/// The cache.
pub(super) struct Tree {
    root: Node,
    /// An upper bound on the memory of the nodes.
    bytes: usize,
    contents: Cache<u64, Content, ByBytes>,
    last_content: u64,
    /// Files in a row that were the next of their directory when they were opened.
    opens_in_order: u64,
}

/// A [`Resolved`] without its attributes, which change more often.
#[derive(Default)]
struct Content {
    xattrs: Xattrs,
    first: ExtentPage,
    ticket: Option<ReadTicket>,
    renewal: Option<RenewalTicket>,
    requested_at: Duration,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<u64, Content> for ByBytes {
    fn weight(&self, _: &u64, content: &Content) -> u64 {
        let extents = content.first.extents.len() * size_of::<LocatedExtent>();
        let encoded = codec::encoded_len(&(&content.first, &content.xattrs));
        (size_of::<Content>() + extents + encoded) as u64
    }
}

impl Default for Tree {
    fn default() -> Tree {
        Tree {
            root: Node::default(),
            bytes: 0,
            contents: Cache::with_weighter(CONTENT_BYTES_MAX, ByBytes),
            last_content: 0,
            opens_in_order: 0,
        }
    }
}

impl Tree {
    // --- reading ---

    /// Returns the entry at a path. `None`: unknown. `Some(None)`: the name is free.
    pub fn get(&self, path: &DfsPath) -> Option<Option<&EntryInfo>> {
        let mut node = &self.root;
        let mut names = names(path);
        while let Some(name) = names.next() {
            match node.children.get(name) {
                Some(child) => node = child,
                None => return (names.next().is_none() && node.listed.has(name)).then_some(None),
            }
        }
        node.entry.as_ref().map(Option::as_deref)
    }

    pub fn file(&self, path: &DfsPath) -> Option<&FileInfo> {
        match self.get(path)?? {
            EntryInfo::File(file) => Some(file),
            _ => None,
        }
    }

    pub fn dir(&self, path: &DfsPath) -> Option<&DirInfo> {
        match self.get(path)?? {
            EntryInfo::Dir(dir) => Some(dir),
            _ => None,
        }
    }

    /// Returns up to `limit` entries that follow a name, and whether there may be more.
    pub fn list(
        &self,
        dir: &DfsPath,
        after: Option<&Name>,
        limit: usize,
    ) -> Option<(Vec<(Name, EntryInfo)>, bool)> {
        let node = self.node(dir)?;
        let mut entries = Vec::new();
        for (name, child) in node.children_after(after) {
            if entries.len() == limit || !node.listed.has(name) {
                return (!entries.is_empty()).then_some((entries, true));
            }
            if let Some(info) = child.entry.as_ref()? {
                entries.push((Name::parse(name).ok()?, (**info).clone()));
            }
        }
        let more = !matches!(node.listed, Listed::All);
        (!more || !entries.is_empty()).then_some((entries, more))
    }

    /// Returns where the listing of `dir` should continue after a lookup of `name` has missed. `None`:
    /// listing would not help.
    pub fn next_page(&self, dir: &DfsPath, name: &Name) -> Option<Option<Name>> {
        let Some(node) = self.node(dir) else {
            return Some(None);
        };
        match &node.listed {
            Listed::Nothing => Some(None),
            Listed::UpTo(last) if last < name && node.children.len() < LISTED_ENTRIES_MAX => {
                Some(Some(last.clone()))
            }
            _ => None,
        }
    }

    /// Returns the current version of a file with the start of its content.
    pub fn resolve(&self, path: &DfsPath, now: Duration) -> Option<Resolved> {
        let content = self.content(self.node(path)?, now)?;
        let mut file = self.file(path)?.clone();
        if let Some(renewal) = &content.renewal {
            file.attrs.extensions.set(renewal);
        }
        Some(Resolved {
            file,
            xattrs: content.xattrs.clone(),
            first: content.first.clone(),
            ticket: content.ticket,
        })
    }

    /// Returns the entire content of a file if it is inline.
    pub fn inline_content(&self, path: &DfsPath) -> Option<Bytes> {
        let content = self.contents.get(&self.node(path)?.content?)?;
        match &content.first.extents[..] {
            _ if content.ticket.is_some() => None,
            [] => Some(Bytes::new()),
            [LocatedExtent::Inline(bytes)] => Some(bytes.clone()),
            _ => None,
        }
    }

    /// Returns whether a program seems to read the tree file by file, in the order of its listings.
    pub fn is_read_in_order(&self) -> bool {
        self.opens_in_order >= OPENS_IN_ORDER_MIN
    }

    /// Returns the files to resolve along with `name`, which is about to be opened: those that follow it
    /// if files are opened in order, or else the rest of a small directory from its second file on.
    pub fn files_ahead(&self, dir: &DfsPath, name: &Name, now: Duration) -> Vec<DfsPath> {
        let Some(node) = self.node(dir) else {
            return Vec::new();
        };
        let is_second = node.last_opened.as_ref().is_some_and(|last| last != name);
        let start = if is_second && node.children.len() <= RESOLVED_FILES_MAX {
            None
        } else if node.is_next(name) && (is_second || self.is_read_in_order()) {
            Some(name)
        } else {
            return Vec::new();
        };
        node.files_after(start)
            .filter(|(other, child)| *other != name.as_str() && self.content(child, now).is_none())
            .filter_map(|(other, _)| dir.join(&Name::parse(other).ok()?).ok())
            .collect()
    }

    fn content(&self, node: &Node, now: Duration) -> Option<&Content> {
        let content = self.contents.get(&node.content?)?;
        (content.ticket.is_none() || now < content.requested_at + TICKET_AGE_MAX).then_some(content)
    }

    fn node(&self, path: &DfsPath) -> Option<&Node> {
        names(path).try_fold(&self.root, |node, name| node.children.get(name))
    }

    // --- storing ---

    /// Stores the entry at a path, or that its name is free. Keeps its content and what is below it.
    pub fn set(&mut self, path: &DfsPath, info: Option<EntryInfo>) {
        let is_cacheable = match &info {
            // It can change through another name.
            Some(EntryInfo::File(file)) => file.links() == 1,
            Some(EntryInfo::Bare { .. }) => false,
            Some(EntryInfo::Dir(_)) | None => true,
        };
        self.bytes += info.as_ref().map_or(0, entry_bytes);
        self.node_mut(path).entry = is_cacheable.then(|| info.map(Box::new));
    }

    /// Stores the page of `dir` that follows `after`, except what `changes` may have altered.
    pub fn set_page(
        &mut self,
        dir: &DfsPath,
        after: Option<&Name>,
        page: &Page,
        changes: &[Footprint],
    ) {
        if changes
            .iter()
            .any(|change| dir.is_at_or_below(&change.path))
        {
            return;
        }
        // These names must not count as free just because the page lacks them.
        for change in changes {
            let child = change.path.ancestor(dir.depth() + 1);
            let child = child.unwrap_or_else(|| change.path.clone());
            if self.get(&child).is_none() {
                self.node_mut(&child);
            }
        }
        for (name, info) in &page.entries {
            let Ok(path) = dir.join(name) else {
                return;
            };
            if !changes.iter().any(|change| change.affects(&path)) {
                self.set(&path, Some(info.clone()));
            }
        }
        let end = match page.last_name() {
            _ if !page.more => Listed::All,
            Some(last) => Listed::UpTo(last.clone()),
            None => return,
        };
        if changes.is_empty() {
            for node in self.node_mut(dir).take_unlisted(after, &end, page) {
                self.discard(node);
            }
        }
        let node = self.node_mut(dir);
        let is_adjacent = after.is_none_or(|after| node.listed.has(after.as_str()));
        if is_adjacent && !matches!(&end, Listed::UpTo(last) if node.listed.has(last.as_str())) {
            node.listed = end;
        }
    }

    /// Records that a directory cannot be listed, so that lookups do not try again.
    pub fn set_unlistable(&mut self, dir: &DfsPath) {
        self.node_mut(dir).listed = Listed::Failed;
    }

    /// Stores a directory without entries.
    pub fn set_empty_dir(&mut self, path: &DfsPath, dir: DirInfo) {
        self.set(path, Some(EntryInfo::Dir(dir)));
        self.node_mut(path).listed = Listed::All;
    }

    pub fn set_resolved(&mut self, path: &DfsPath, mut resolved: Resolved, requested_at: Duration) {
        if resolved.file.links() > 1 {
            return;
        }
        let content = Content {
            xattrs: resolved.xattrs,
            first: resolved.first,
            ticket: resolved.ticket,
            renewal: resolved.file.attrs.extensions.take(),
            requested_at,
        };
        self.set(path, Some(EntryInfo::File(resolved.file)));
        self.set_content(path, content);
    }

    /// Stores the content of a file without extended attributes.
    pub fn set_inline_content(&mut self, path: &DfsPath, bytes: Bytes) {
        let mut content = Content::default();
        if !bytes.is_empty() {
            content.first.extents = vec![LocatedExtent::Inline(bytes)];
        }
        self.set_content(path, content);
    }

    fn set_content(&mut self, path: &DfsPath, content: Content) {
        self.last_content += 1;
        let key = self.last_content;
        if let Some(former) = self.node_mut(path).content.replace(key) {
            self.contents.remove(&former);
        }
        self.contents.insert(key, content);
    }

    pub fn set_last_opened(&mut self, dir: &DfsPath, name: Name) {
        let node = self.node_mut(dir);
        if node.last_opened.as_ref() == Some(&name) {
            return;
        }
        let is_next = node.is_next(&name);
        node.last_opened = Some(name);
        self.opens_in_order = if is_next { self.opens_in_order + 1 } else { 0 };
    }

    /// Returns the entry at a path for an update, if it is known.
    pub fn info_mut(&mut self, path: &DfsPath) -> Option<&mut EntryInfo> {
        self.find_mut(path)?.entry.as_mut()?.as_deref_mut()
    }

    /// Removes all that is known at and below a path, for a later [`replace`](Self::replace).
    pub fn take(&mut self, path: &DfsPath) -> Node {
        std::mem::take(self.node_mut(path))
    }

    /// Replaces all that is known at and below a path.
    pub fn replace(&mut self, path: &DfsPath, node: Node) {
        let former = std::mem::replace(self.node_mut(path), node);
        self.discard(former);
    }

    /// Frees the contents at and below a node that has left the tree.
    fn discard(&mut self, node: Node) {
        let mut nodes = vec![node];
        while let Some(node) = nodes.pop() {
            if let Some(key) = node.content {
                self.contents.remove(&key);
            }
            nodes.extend(node.children.into_values());
        }
    }

    /// Drops all that is known at and below a path.
    pub fn reset(&mut self, path: &DfsPath) {
        if self.node(path).is_some() || self.get(path).is_some() {
            self.replace(path, Node::default());
        }
    }

    /// Records that an entry has lost its name.
    pub fn remove(&mut self, path: &DfsPath) {
        self.reset(path);
        if let Some((parent, name)) = path.parent().zip(path.name())
            && let Some(parent) = self.find_mut(&parent)
            && parent.listed.has(name.as_str())
        {
            parent.children.remove(name.as_str());
        } else {
            self.set(path, None);
        }
    }

    /// Drops all that a change may have altered.
    pub fn invalidate(&mut self, change: &Footprint) {
        self.reset(&change.path);
        for dir in ancestors(&change.path).take_while(|dir| change.affects(dir)) {
            self.forget_entry(&dir);
        }
    }

    /// Drops the attributes of a directory, and keeps what is below it.
    pub fn forget_entry(&mut self, dir: &DfsPath) {
        if let Some(node) = self.find_mut(dir) {
            node.entry = None;
        }
    }

    /// Empties the cache if it is full. Call it between updates, not within one.
    pub fn limit_memory(&mut self) {
        if self.bytes > ENTRY_BYTES_MAX {
            self.bytes = self.root.bytes();
            // The margin keeps the walks over all nodes rare.
            if self.bytes > ENTRY_BYTES_MAX / 8 * 7 {
                *self = Tree::default();
            }
        }
    }

    fn find_mut(&mut self, path: &DfsPath) -> Option<&mut Node> {
        names(path).try_fold(&mut self.root, |node, name| node.children.get_mut(name))
    }

    /// Returns the node of a path. Nothing is known about the nodes that this adds.
    fn node_mut(&mut self, path: &DfsPath) -> &mut Node {
        names(path).fold(&mut self.root, |node, name| {
            node.children.entry(name.into()).or_insert_with(|| {
                self.bytes += node_bytes(name);
                Node::default()
            })
        })
    }
}

/// Returns the directories above a path, from its parent up.
pub(super) fn ancestors(path: &DfsPath) -> impl Iterator<Item = DfsPath> + use<> {
    std::iter::successors(path.parent(), DfsPath::parent)
}

fn names(path: &DfsPath) -> impl Iterator<Item = &str> {
    path.as_str().split('/').filter(|name| !name.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{DirTag, FileId, WallTime};

    fn path(text: &str) -> DfsPath {
        DfsPath::parse(text).unwrap()
    }

    /// Caches three contents, makes a change, and returns the number of contents that still take memory.
    fn contents_after(change: impl FnOnce(&mut Tree)) -> usize {
        let mut tree = Tree::default();
        for file in ["/d/e/f", "/d/g", "/h"] {
            tree.set_inline_content(&path(file), Bytes::from_static(b"old"));
        }
        change(&mut tree);
        tree.contents.len()
    }

    #[test]
    fn a_content_is_freed_as_soon_as_no_path_has_it() {
        let overwrite = |tree: &mut Tree| tree.set_inline_content(&path("/h"), Bytes::new());
        assert_eq!(contents_after(overwrite), 3);
        assert_eq!(contents_after(|tree| tree.reset(&path("/d"))), 1);
        assert_eq!(contents_after(|tree| tree.remove(&path("/d/e"))), 2);
        let empty = Page {
            dir: DirTag {
                id: FileId(2),
                version: DirVersion(1),
            },
            entries: Vec::new(),
            more: false,
            time: WallTime(0),
        };
        let list_nothing = |tree: &mut Tree| tree.set_page(&path("/d"), None, &empty, &[]);
        assert_eq!(contents_after(list_nothing), 1);
        let rename = |tree: &mut Tree| {
            let node = tree.take(&path("/h"));
            tree.replace(&path("/d/g"), node);
            assert_eq!(tree.inline_content(&path("/d/g")).unwrap(), "old");
        };
        assert_eq!(contents_after(rename), 2);
    }
}
