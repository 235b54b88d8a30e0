//! One name, and what both sides have under it.

use crate::client::Client;
use crate::local::{Entry, LocalStat};
use crate::sync::compare::State;
use crate::sync::options::Direction;
use crate::upload::attrs::{local_plain_mode, local_xattrs};
use dfs_access::Acls;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Content, DfsPath, Kind, Precondition, ReadLevel, Timestamp, Xattrs};
use dfs_proto::EntryInfo;

pub(super) struct Item {
    /// The path below the root, for patterns and messages; `.` for the root.
    pub(super) relative: String,
    /// `None` if its local directory does not exist.
    pub(super) entry: Option<Entry>,
    /// An error if the cluster cannot have this name.
    pub(super) path: Result<DfsPath>,
    /// What the remote listing has.
    pub(super) info: Option<EntryInfo>,
    pub(super) local: Option<State>,
    pub(super) remote: Option<State>,
    /// The target is no directory, and was written after the sync began.
    pub(super) is_target_recent: bool,
}

impl Item {
    /// Returns an item of which the local side is still to be inspected.
    pub(super) fn new(
        relative: String,
        entry: Option<Entry>,
        path: Result<DfsPath>,
        info: Option<EntryInfo>,
    ) -> Item {
        Item {
            relative,
            entry,
            path,
            local: None,
            is_target_recent: false,
            remote: info.as_ref().and_then(remote_state),
            info,
        }
    }

    /// Returns the source and the target.
    pub(super) fn states(&self, direction: Direction) -> (Option<&State>, Option<&State>) {
        direction.order(self.local.as_ref(), self.remote.as_ref())
    }

    /// Returns the target's path for messages.
    pub(super) fn target_name(&self, direction: Direction) -> String {
        match (direction, &self.path) {
            (Direction::Push, Ok(path)) => path.to_string(),
            _ => self.entry().path().display().to_string(),
        }
    }

    /// Returns when a target that is no directory was last written. The local change time would not
    /// do, because the sync sets it whenever it replaces another name of the same file.
    pub(super) fn target_time(&self, direction: Direction) -> Option<Timestamp> {
        let target = self.states(direction).1.filter(|it| it.kind != Kind::Dir)?;
        match direction {
            Direction::Push => Some(self.info.as_ref()?.attrs()?.ctime),
            Direction::Pull => Some(target.mtime),
        }
    }

    /// Returns the local name of an item that has a local side or is about to get one.
    pub(super) fn entry(&self) -> &Entry {
        let entry = self.entry.as_ref();
        entry.expect("a directory is opened or created before its entries are touched")
    }

    /// Returns the condition that the remote side is still as listed.
    pub(super) fn precondition(&self) -> Precondition {
        match &self.info {
            Some(EntryInfo::File(file)) => Precondition::Matches(file.etag()),
            Some(dir) => Precondition::Is(dir.id()),
            None => Precondition::Absent,
        }
    }

    /// Returns the size of the source if it is a regular file, and otherwise 0.
    pub(super) fn bytes(&self, direction: Direction) -> u64 {
        let file = (self.states(direction).0).filter(|source| source.kind == Kind::File);
        file.map_or(0, |file| file.size)
    }

    /// Reads the local side. Blocking.
    pub(super) fn inspect(&mut self) -> Result<()> {
        let found = self.entry.as_mut().map(Entry::inspect).transpose()?;
        self.local = found.flatten().map(local_state);
        if let (Some(local), Some(entry)) = (&mut self.local, &self.entry) {
            local.plain_mode = local_plain_mode(&entry.path(), local.mode);
        }
        Ok(())
    }

    /// Reads the local extended attributes, if there is something to compare them with. Blocking.
    pub(super) fn read_local_xattrs(&mut self) -> Result<()> {
        if let (Some(local), Some(entry), Some(_)) = (&mut self.local, &self.entry, &self.info) {
            local.xattrs = local_xattrs(&entry.path())?;
        }
        Ok(())
    }

    /// Returns whether the listing lacks something that [`complete`](Self::complete) fetches.
    pub(super) fn is_incomplete(&self, archive: bool) -> bool {
        self.info.as_ref().is_some_and(|info| match info.attrs() {
            // The download of a new file brings its extended attributes.
            Some(_) if self.local.is_none() && info.kind() != Kind::Dir => false,
            Some(attrs) => archive && attrs.xattrs.is_some(),
            None => true,
        })
    }

    /// Fetches the attributes of a directory whose shard did not respond to the listing, and with
    /// `archive` the extended attributes.
    pub(super) async fn complete(&mut self, client: &Client, archive: bool) -> Result<()> {
        let path = self.path.clone()?;
        let level = ReadLevel::Linearizable;
        if self.remote.is_none() {
            let info = client.fs().stat(&path, level).await?;
            self.remote = Some(remote_state(&info).ok_or_else(|| Reason::DirReplaced.at(&path))?);
            self.info = Some(info);
        }
        if self.is_incomplete(archive)
            && let Some(remote) = &mut self.remote
        {
            let others = client.fs().xattrs(&path, level).await?;
            remote.xattrs.0.extend(others.0);
        }
        Ok(())
    }
}

pub(super) fn is_dir(state: Option<&State>) -> bool {
    state.is_some_and(|state| state.kind == Kind::Dir)
}

fn local_state(found: LocalStat) -> State {
    State {
        kind: found.kind,
        size: found.size,
        special: found.special,
        mtime: found.mtime,
        mode: found.mode,
        plain_mode: found.mode,
        owner: found.owner,
        xattrs: Xattrs::default(),
        has_hash: true,
        has_other_names: found.has_other_names,
    }
}

/// Returns `None` for an entry without attributes.
fn remote_state(info: &EntryInfo) -> Option<State> {
    let attrs = info.attrs()?;
    let (special, size, has_hash) = match info {
        EntryInfo::File(file) => match &file.content {
            Content::Special(special) => (Some(special.clone()), 0, false),
            _ => (None, file.size, file.hash().is_some()),
        },
        _ => (None, 0, false),
    };
    let acls = Acls::of(attrs);
    let mut xattrs = Xattrs::default();
    acls.add_to(&mut xattrs, attrs.mode);
    Some(State {
        kind: info.kind(),
        special,
        size,
        mtime: attrs.mtime,
        mode: attrs.mode,
        plain_mode: acls.plain_mode(attrs.mode),
        owner: (attrs.uid, attrs.gid),
        xattrs,
        has_hash,
        has_other_names: false,
    })
}
