//! Pure: a copy of a tree that trusts the events of a watch completely. It never reads the tree
//! again, and rejects an event that does not fit, so one too many, too few or out of order shows.
//!
//! It keeps what is removed, because an undelete or the second half of a rename brings it back.

use crate::workload::objects::state::BUCKET_DIR;
use crate::workload::versions::is_versioned;
use dfs_client::{EventKind, WatchEvent};
use dfs_core::types::{DfsPath, FileId, FileVersion, Kind, Name};
use std::collections::BTreeMap;

/// A directory and what is below it. Only files have a version.
pub type Tree = BTreeMap<DfsPath, (FileId, Option<FileVersion>)>;
/// The error says why an event does not fit.
type Fits<T> = Result<T, &'static str>;

/// A copy of the entire namespace, or of the entries of one directory.
pub struct Mirror {
    top: DfsPath,
    top_id: FileId,
    nodes: BTreeMap<FileId, Node>,
}

#[derive(Default)]
struct Node {
    /// `None` for a directory, and for a file that may have been changed outside the watch.
    version: Option<FileVersion>,
    entries: BTreeMap<Name, FileId>,
    /// The number of its names. It has two between the halves of an exchange.
    names: u32,
}

impl Mirror {
    pub fn new(top: &DfsPath, tree: &Tree) -> Mirror {
        let mut mirror = Mirror {
            top: top.clone(),
            top_id: tree[top].0,
            nodes: BTreeMap::new(),
        };
        for (at, &(id, version)) in tree {
            mirror.node(id).version = version;
            if let Some((parent, name)) = at.parent().zip(at.name()).filter(|_| at != top) {
                mirror.node(tree[&parent].0).entries.insert(name, id);
                mirror.node(id).names = 1;
            }
        }
        mirror
    }

    pub fn apply(&mut self, event: &WatchEvent) -> Fits<()> {
        let at = &event.path;
        let id = event.id;
        match &event.kind {
            EventKind::Create { kind, has_entries } => self.create(event, *kind, *has_entries)?,
            EventKind::Update { version } => {
                self.expect(at, id)?;
                let before = self.node(id).version.replace(*version);
                // In a bucket, a delete makes an old version current, and leaves a gap after it.
                let is_object = at.as_str().starts_with(BUCKET_DIR) || is_versioned(at);
                let may_jump = is_object && before != Some(*version);
                if before.is_some_and(|before| before.next() != *version) && !may_jump {
                    return Err("it is not the next version");
                }
            }
            EventKind::Remove => {
                self.expect(at, id)?;
                self.set(at, None)?;
            }
            EventKind::Rename { from, exchange, .. } => {
                self.expect(from, id)?;
                self.set(from, None)?;
                let replaced = self.set(at, Some(id))?;
                if *exchange {
                    self.set(from, Some(replaced.ok_or("there is nothing to exchange")?))?;
                }
            }
            EventKind::Attrs => self.expect(at, id)?,
        }
        Ok(())
    }

    /// Describes one difference from a tree, if there is any.
    pub fn difference(&self, tree: &Tree) -> Option<String> {
        tree.iter().find_map(|(at, &(id, version))| {
            let Some(node) = self.nodes.get(&id).filter(|_| self.find(at) == Some(id)) else {
                return Some(format!("it lacks {at}, which has the id {id}"));
            };
            if node.version.is_some_and(|own| Some(own) != version) {
                return Some(format!("{at} has {:?}, not {version:?}", node.version));
            }
            let is_extra = |name: &&Name| !at.join(name).is_ok_and(|it| tree.contains_key(&it));
            let extra = node.entries.keys().find(is_extra)?;
            Some(format!("it still has {extra} in {at}"))
        })
    }

    fn create(&mut self, event: &WatchEvent, kind: Kind, has_entries: bool) -> Fits<()> {
        let names = self.nodes.get(&event.id).map(|node| node.names);
        let replaced = self.set(&event.path, Some(event.id))?;
        if replaced == Some(event.id) {
            return Err("it is there already");
        } else if names > Some(0) && replaced.is_none() {
            return Err("it still has another name");
        } else if !self.top.is_root() || is_versioned(&event.path) {
            // After a delete marker, a file returns or continues the numbers of its name.
            self.node(event.id).version = None;
        } else if names.is_some() {
            // The workloads undelete only directories.
            if !has_entries && event.txn.is_none() {
                return Err("it was created before");
            }
        } else if has_entries || replaced.is_some() {
            return Err("it was moved here, but never created");
        } else {
            self.node(event.id).version = (kind != Kind::Dir).then_some(FileVersion(1));
        }
        Ok(())
    }

    fn node(&mut self, id: FileId) -> &mut Node {
        self.nodes.entry(id).or_default()
    }

    fn find(&self, at: &DfsPath) -> Option<FileId> {
        let step = |dir, name| self.nodes.get(&dir)?.entries.get(&name).copied();
        let found = (at.names().skip(self.top.depth())).try_fold(self.top_id, step);
        found.filter(|_| at.is_at_or_below(&self.top))
    }

    fn expect(&self, at: &DfsPath, id: FileId) -> Fits<()> {
        match self.find(at) {
            Some(found) if found == id => Ok(()),
            Some(_) => Err("another entry has that path"),
            None => Err("nothing has that path"),
        }
    }

    /// Gives a path to an entry, or to none. Returns the entry that had it.
    fn set(&mut self, at: &DfsPath, id: Option<FileId>) -> Fits<Option<FileId>> {
        let dir = at.parent().and_then(|parent| self.find(&parent));
        let (dir, name) = dir.zip(at.name()).ok_or("its directory is missing")?;
        let replaced = match id {
            Some(id) => {
                self.node(id).names += 1;
                self.node(dir).entries.insert(name, id)
            }
            None => self.node(dir).entries.remove(&name),
        };
        if let Some(replaced) = replaced {
            self.node(replaced).names -= 1;
        }
        Ok(replaced)
    }
}

#[test]
fn any_repeated_or_missing_event_is_detected() {
    let path = |text| DfsPath::parse(text).unwrap();
    let has_entries = false;
    let create = |kind| EventKind::Create { kind, has_entries };
    let update = |version| EventKind::Update { version };
    let from = path("/d");
    let kind = Kind::Dir;
    let exchange = false;
    let rename = EventKind::Rename {
        from,
        kind,
        exchange,
    };
    let events = [
        ("/d", 2, create(Kind::Dir)),
        ("/d/f", 3, create(Kind::File)),
        ("/d/f", 3, update(FileVersion(2))),
        ("/e", 2, rename),
        ("/e/f", 3, update(FileVersion(3))),
        ("/g", 4, create(Kind::File)),
        ("/g", 4, EventKind::Remove),
    ]
    .map(|(at, id, kind)| WatchEvent {
        cursor: dfs_client::Cursor::parse("1").unwrap(),
        path: path(at),
        id: FileId(id),
        kind,
        time: Default::default(),
        txn: None,
        author: dfs_core::types::Uid(7),
        object: Default::default(),
    });
    let entries = [("/", 1, None), ("/e", 2, None), ("/e/f", 3, Some(3))];
    let entries = entries.map(|(at, id, it)| (path(at), (FileId(id), it.map(FileVersion))));
    let start = Tree::from([entries[0].clone()]);
    let end = Tree::from(entries);
    let is_accepted = |events: &[WatchEvent]| {
        let mut mirror = Mirror::new(&DfsPath::root(), &start);
        events.iter().all(|it| mirror.apply(it).is_ok()) && mirror.difference(&end).is_none()
    };
    assert!(is_accepted(&events));
    for at in 0..events.len() {
        assert!(!is_accepted(&[&events[..at], &events[at + 1..]].concat()));
        assert!(!is_accepted(&[&events[..=at], &events[at..]].concat()));
    }
}
