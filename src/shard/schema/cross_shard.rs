//! Pure: what the leader adds to a request whose operations involve other shards.
//!
//! The operations themselves are never rewritten. [`txn`](crate::txn) describes the protocol.

use crate::schema::payload::ChildJunction;
use crate::schema::records::{ParentLink, PathStep};
use crate::schema::shared_documents::{HasSteps, share};
use dfs_core::codec;
use dfs_core::error::{Reason, VersioningReason};
use dfs_core::limits::PARTICIPANTS_MAX;
use dfs_core::types::{Extension, FileId, GroupId, Inode, TxnId};
use dfs_proto::{OpResult, Rejection};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What other shards have prepared for a request. The default is a request of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CrossShard {
    /// The operations that this shard does not execute alone, by their index in the request.
    pub roles: BTreeMap<u32, Role>,
    /// The shards that wait for the decision. The request commits all of them or none.
    #[serde(deserialize_with = "codec::at_most::<_, _, PARTICIPANTS_MAX>")]
    pub participants: Vec<Participant>,
    /// The [`Reattachment::digest`] of the child shards that were frozen for this shard's operations.
    pub reattachments: u64,
    /// The child shards that an operation cannot remove or move, with what the leader found in them.
    pub not_empty: BTreeMap<GroupId, Blocker>,
}

impl CrossShard {
    /// Returns the role of the operation at `index`, unless this shard executes it alone.
    pub fn role(&self, index: usize) -> Option<&Role> {
        self.roles.get(&u32::try_from(index).ok()?)
    }

    /// Returns the id that the change rows of all shards carry for this request.
    pub fn txn(&self) -> Option<TxnId> {
        self.participants.first().map(|first| first.txn)
    }
}

/// What a child shard, or one below it, has that keeps it in its place.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Blocker {
    /// This many entries, although it must be empty. 0: it has only delete markers.
    Entries(u64),
    /// A lock, which must keep its path.
    Locks,
    /// Snapshots or schedules of its root, which must not be removed.
    Snapshots,
    /// A locked version, which must keep its path.
    LockedVersions,
    /// A default retention, with which the new one of an ancestor conflicts.
    DefaultRetention,
}

impl Blocker {
    /// Returns what a shard has that rejects its freeze for this reason, if its contents are the cause.
    pub fn of(reason: Reason) -> Option<Blocker> {
        match reason {
            Reason::NotEmpty { entries } => Some(Blocker::Entries(entries)),
            Reason::LockedBelow => Some(Blocker::Locks),
            Reason::HasSnapshots => Some(Blocker::Snapshots),
            Reason::Versioning(why) if why.is_retained() => Some(Blocker::LockedVersions),
            Reason::Versioning(VersioningReason::DefaultsConflict) => {
                Some(Blocker::DefaultRetention)
            }
            _ => None,
        }
    }
}

/// The extension field that the leader sets in a request that removes child shards: for each, the
/// milliseconds until all deletions in it and in its descendants are due.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildTrash(pub BTreeMap<GroupId, u64>);

impl Extension for ChildTrash {
    const TAG: u16 = 84;
}

/// This shard's part in an operation that involves another shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// None: other shards execute the operation, with this result.
    Remote(OpResult),
    /// It has one of the two names of a rename.
    Move(Move),
}

/// One shard's half of a cross-shard rename. The source has an outgoing entry and the target an
/// incoming one. In an exchange, each side has both.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// This shard has the rename's target name, not its source name.
    pub is_target: bool,
    /// The fingerprint of the entry that leaves, as it was copied to the other shard.
    pub outgoing: Option<u64>,
    pub incoming: Option<Incoming>,
    /// The other side's rejection. It holds only if the outgoing entry is still unchanged.
    pub rejection: Option<Rejection>,
}

/// An entry that arrives from another shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Incoming {
    /// A file or directory whose records were copied to this shard beforehand.
    Staged(Staging),
    /// The junction of a shard, whose records stay in place.
    Junction {
        inode: Inode,
        id: FileId,
        shard: GroupId,
    },
}

/// Names a copied tree that waits, hidden, in the trash of a shard's root: the sequence number of
/// its trash row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staging(pub u64);

/// A shard that has prepared operations or is frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Participant {
    pub shard: GroupId,
    /// The id of its transaction record.
    pub txn: TxnId,
    /// Its [`Header::fence`](crate::schema::records::Header::fence) when it prepared.
    pub fence: u64,
}

/// A change of a shard's parent link.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reattachment {
    pub shard: GroupId,
    /// Where the shard is attached before and after the change. `None`: it is removed, or attached to
    /// a shard other than the one that reports this reattachment.
    pub from: Option<ParentLink>,
    pub to: Option<ParentLink>,
    /// The change is valid only if the shard is empty.
    pub require_empty: bool,
}

impl Reattachment {
    /// Stands for the digest if the leader expects a rejection and has not frozen all shards. It
    /// matches no reattachments, so the request cannot commit.
    pub const NOT_FROZEN: u64 = u64::MAX;

    /// Returns whether the shard's root loses its name: it is renamed itself, or removed. Otherwise
    /// only an ancestor changes, or the shard is undeleted.
    pub fn unlinks_root(&self) -> bool {
        let [from, to] = [&self.from, &self.to].map(|link| Some(&link.as_ref()?.dirs.last()?.name));
        from.is_some() && (from != to || self.changes_parent_dir())
    }

    /// Returns whether the shard's root or an ancestor is renamed or removed.
    pub fn loses_path(&self) -> bool {
        let [from, to] = [&self.from, &self.to].map(|link| link.as_ref().map(ParentLink::prefix));
        self.unlinks_root() || from.is_some() && from != to
    }

    /// Returns the change by which a shard keeps its path, but gets another parent.
    pub fn handover(shard: GroupId, from: ParentLink, parent: GroupId) -> Reattachment {
        let dirs = from.dirs.clone();
        Reattachment {
            shard,
            from: Some(from),
            to: Some(ParentLink { parent, dirs }),
            require_empty: false,
        }
    }

    /// Returns how this reattachment changes the link of one of the shard's children.
    pub fn of_child(&self, child: &ChildJunction) -> Reattachment {
        let below = |link: &ParentLink| link.to_child(self.shard, &child.steps);
        Reattachment {
            shard: child.shard,
            from: self.from.as_ref().map(below),
            to: self.to.as_ref().map(below),
            // The children of an empty shard are the name ranges of its root.
            require_empty: self.require_empty,
        }
    }

    /// Returns whether the shard's junction ends up in another directory.
    pub fn changes_parent_dir(&self) -> bool {
        let dir = |link: &ParentLink| link.dirs.iter().nth_back(1).map(|step| step.inode);
        self.from.as_ref().map(dir) != self.to.as_ref().map(dir)
    }

    /// Returns a hash by which a shard recognises the reattachments that its leader has planned; 0
    /// for none. The links themselves could exceed a log entry.
    pub fn digest(reattachments: &[Reattachment]) -> u64 {
        match reattachments {
            [] => 0,
            all => codec::with_encoded(&share(all), xxhash_rust::xxh3::xxh3_64),
        }
    }
}

impl HasSteps for Reattachment {
    fn steps_mut(&mut self) -> impl Iterator<Item = &mut PathStep> {
        let links = self.from.iter_mut().chain(&mut self.to);
        links.flat_map(|link| &mut link.dirs)
    }
}
