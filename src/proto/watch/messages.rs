//! Pure: what a watcher asks a shard, and the responses. Append variants, never reorder: the
//! position is the wire format.

use crate::read::info::NodeAddress;
use dfs_core::error::WatchEnd;
use dfs_core::types::{
    DfsPath, ETag, FileId, FileVersion, GroupId, Kind, NameRange, Revision, S3Checksum, Timestamp,
    TxnId, Uid,
};
use serde::{Deserialize, Serialize};

/// What a watch covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchScope {
    /// The watched directory or file.
    pub path: DfsPath,
    /// Cover everything below the directory, not only its own entries.
    pub recursive: bool,
}

/// Where a path is, seen from a [`WatchScope`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// A directory above the watched path.
    Ancestor,
    /// The watched path itself.
    Same,
    /// An entry below the watched path that the watch covers.
    Inside,
    Unrelated,
}

impl Relation {
    /// Returns whether the watched path is reached through this one.
    pub fn is_on_the_way(self) -> bool {
        matches!(self, Relation::Ancestor | Relation::Same)
    }
}

impl WatchScope {
    /// Classifies an absolute path, in which `/` itself is the empty string.
    pub fn relation(&self, path: &str) -> Relation {
        let own = self.path.as_str().trim_end_matches('/');
        if let Some((dir, names)) = NameRange::of_prefix(path) {
            // A name range stands for the entries that it contains.
            return match self.relation(dir) {
                Relation::Same => Relation::Inside,
                Relation::Inside if self.recursive => Relation::Inside,
                Relation::Ancestor if names.is_on_path(dir, own) => Relation::Ancestor,
                _ => Relation::Unrelated,
            };
        }
        let is_above = |rest: &str| rest.starts_with('/');
        match path.strip_prefix(own) {
            Some("") => Relation::Same,
            Some(rest) => match rest.strip_prefix('/') {
                Some(below) if self.recursive || !below.contains('/') => Relation::Inside,
                _ => Relation::Unrelated,
            },
            None if own.strip_prefix(path).is_some_and(is_above) => Relation::Ancestor,
            None => Relation::Unrelated,
        }
    }
}

/// A watcher's request about one shard. Any node accepts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchRequest {
    pub scope: WatchScope,
    pub shard: GroupId,
    pub query: WatchQuery,
}

/// What a [`WatchRequest`] asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchQuery {
    /// The changes after a revision, from any replica. If there are none, the node waits for up to
    /// `wait_ms`, and at most 5 s.
    Poll { after: Revision, wait_ms: u32 },
    /// The changes after a revision, from the leader, once the transactions that are in doubt in
    /// the shard have ended. A complete page thus has all that any shard committed before.
    CatchUp { after: Revision },
    /// The shard's place in the scope. The leader serves it, as it does `CatchUp`.
    Position(Point),
}

/// A revision of a shard, or the event by which to find it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Point {
    /// The newest revision.
    Now,
    Revision(Revision),
    /// The revision at which a transaction gave the shard another path.
    Reattachment(TxnId),
    /// The revision at which a child shard, whose root was `root`, was merged into the shard.
    Merge {
        child: GroupId,
        root: FileId,
    },
}

/// The response to a [`WatchRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchResponse {
    Changes {
        page: ChangePage,
        /// The shard's leader, if that is another node. It learns of changes first.
        leader: Option<NodeAddress>,
    },
    Position(Position),
    /// The node cannot serve the request now. These others may, the most likely first.
    Elsewhere(Vec<NodeAddress>),
}

/// A shard's place in a scope at one revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub revision: Revision,
    pub role: Role,
    /// Its child shards whose roots are inside the scope.
    pub children: Vec<GroupId>,
    /// Neither its path nor its junctions have changed since.
    pub is_current: bool,
}

/// How a shard is related to a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It owns the watched path.
    Owner,
    /// Its root is inside the scope.
    Inner,
    /// The way to the watched path leads on through this child shard.
    Above(GroupId),
    Unrelated,
}

/// What the revisions of one shard from `after` (exclusive) to `upto` mean for a scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePage {
    pub after: Revision,
    pub upto: Revision,
    /// In the order of their revisions.
    pub items: Vec<Item>,
    /// The replica had no later revision.
    pub is_complete: bool,
}

/// What one revision means for a scope.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub revision: Revision,
    /// The clock of the shard's leader.
    pub time: Timestamp,
    /// The cross-shard transaction that it is part of.
    pub txn: Option<TxnId>,
    /// `None`: no entry has changed that the user may see.
    pub change: Option<EntryChange>,
    pub pairing: Option<Pairing>,
    /// Child shards that lose their path in the scope. Each has a [`Boundary::Reattached`] of `txn`.
    pub leaves: Vec<GroupId>,
    /// Child shards that get a path in the scope, at [`Point::Reattachment`] of `txn`.
    pub joins: Vec<GroupId>,
    pub boundary: Option<Boundary>,
}

impl Item {
    /// Returns what the two halves of a rename have in common.
    pub(super) fn pair(&self) -> Option<(TxnId, FileId)> {
        match self.pairing? {
            Pairing::Source(id) | Pairing::Target(id) | Pairing::Exchange(id) => {
                Some((self.txn?, id))
            }
            Pairing::Arrival => None,
        }
    }
}

/// How a rename depends on the changes of other shards. The two halves of a rename within the
/// scope have the same transaction and the same id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Pairing {
    /// The entry leaves for another shard.
    Source(FileId),
    /// The entry arrives from another shard.
    Target(FileId),
    /// Two entries swap their shards. The id is the lower of theirs.
    Exchange(FileId),
    /// The entry arrives from outside the scope. It may have left it in any shard before.
    Arrival,
}

/// A change to the set of shards that a watcher follows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Boundary {
    /// A new shard starts at this revision. It may take over the watched path.
    Split { shard: GroupId, takes_over: bool },
    /// A child shard has ended after its revision `last`.
    Merged { shard: GroupId, last: Revision },
    /// The shard's root, which was inside the scope, has lost its path, and so have these children.
    Reattached { children: Vec<GroupId> },
    /// The owner of the watched path was either removed or merged, which only `parent` knows.
    Detached { parent: GroupId, root: FileId },
    /// The watched path no longer refers to the same entry.
    Ended(WatchEnd),
}

/// A change to one entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryChange {
    /// The entry's path as of the change; for a rename, the new one.
    pub path: DfsPath,
    pub id: FileId,
    pub kind: EventKind,
    pub author: Uid,
    pub object: ObjectChange,
}

/// What a change means for the keys of S3. For a rename it describes the target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectChange {
    /// No key or content has changed.
    #[default]
    None,
    /// The name has this file now.
    Put(Box<ObjectVersion>),
    /// The name has no regular file now.
    Delete,
    /// Like `Delete`, by a delete marker with this version id; `None`: `null`.
    DeleteMarker(Option<ETag>),
    /// The directory's own key, which ends in `/`, was put.
    PutDirKey,
    /// That key was deleted.
    DeleteDirKey,
    /// Any key below the directory may have come or gone, or become visible to the user.
    Tree,
    /// Two names were exchanged, so any key that starts with either may have changed.
    Exchange,
}

/// A file version as of its change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectVersion {
    pub size: u64,
    /// `None`: the user may not read the file. `checksum` and `version` are then absent too.
    pub etag: Option<ETag>,
    /// `None`: it was not written through S3.
    pub checksum: Option<S3Checksum>,
    /// `None`: its id is `null`.
    pub version: Option<ETag>,
    pub origin: ObjectOrigin,
}

/// The operation that has made a version the current one of its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectOrigin {
    /// Any other write, a rename or an undelete.
    Put,
    /// CopyObject.
    Copy,
    /// CompleteMultipartUpload.
    Multipart,
}

/// What happened to an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum EventKind {
    /// It was created or undeleted, or moved here from where the watch does not see. In the last
    /// case it replaces whatever had the name.
    Create {
        kind: Kind,
        /// It is a directory that may have entries, for which there are no events. List it.
        has_entries: bool,
    },
    /// A file got a new version.
    Update { version: FileVersion },
    /// It was removed, or moved to where the watch does not see, with all that is below it.
    Remove,
    /// It was moved, with all that is below it, and replaces whatever had the name.
    Rename {
        from: DfsPath,
        kind: Kind,
        /// The entry that had the name is now at `from`.
        exchange: bool,
    },
    /// Its owner, mode, times, extended attributes or policy have changed.
    Attrs,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_compared_by_components() {
        use Relation::{Ancestor, Inside, Same, Unrelated};
        let relations = |path, recursive| {
            let path = DfsPath::parse(path).unwrap();
            let scope = WatchScope { path, recursive };
            ["", "/a", "/a/b", "/a/bc", "/a/b/c", "/a/b/c/d"].map(|it| scope.relation(it))
        };
        let deep = [Ancestor, Ancestor, Same, Unrelated, Inside, Inside];
        assert_eq!(relations("/a/b", true), deep);
        assert_eq!(relations("/a/b", false)[4..], [Inside, Unrelated]);
        assert_eq!(relations("/a/bc", true)[2..4], [Unrelated, Same]);
        assert_eq!(relations("/", false)[..3], [Same, Inside, Unrelated]);
    }
}
