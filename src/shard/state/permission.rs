//! Pure: the POSIX permission bits, as Linux evaluates them. Reads and changes share these
//! predicates; `ops::access` applies them to the operations of the state machine.

use crate::schema::records::{Inherited, ParentLink};
use crate::schema::steps::Principal;
use dfs_core::error::Reason;
use dfs_core::types::{Attrs, Gid, Uid};

/// Read a file, or list a directory.
pub const READ: u16 = 0o4;
/// Change a file's content, or a directory's entries.
pub const WRITE: u16 = 0o2;
/// Look up a name in a directory.
pub const SEARCH: u16 = 0o1;

/// On a directory: only the owner of an entry or of the directory may remove or rename the entry.
pub(crate) const STICKY: u16 = 0o1000;
/// On a directory: new entries get its group, and new directories this bit too.
pub(crate) const SET_GID: u16 = 0o2000;

/// The attributes that decide who may access a file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permissions {
    pub uid: Uid,
    pub gid: Gid,
    pub mode: u16,
}

impl Permissions {
    /// Returns whether some user may not search or list this directory.
    pub(crate) fn is_restricted(&self) -> bool {
        self.mode & 0o555 != 0o555
    }
}

impl From<&Attrs> for Permissions {
    fn from(&Attrs { uid, gid, mode, .. }: &Attrs) -> Permissions {
        Permissions { uid, gid, mode }
    }
}

impl From<&Inherited> for Permissions {
    fn from(&Inherited { uid, gid, mode, .. }: &Inherited) -> Permissions {
        Permissions { uid, gid, mode }
    }
}

impl Principal {
    /// Returns whether the user has all `wanted` rights, a union of [`READ`], [`WRITE`] and
    /// [`SEARCH`]. Only the first class that fits counts: owner, group, others. An administrator
    /// has all rights.
    pub fn may(&self, on: impl Into<Permissions>, wanted: u16) -> bool {
        let on = on.into();
        let shift = if on.uid == self.uid {
            6
        } else if self.is_member(on.gid) {
            3
        } else {
            0
        };
        self.admin || (on.mode >> shift) & wanted == wanted
    }

    /// Returns whether the user has the rights of the owner: is that user, or an administrator.
    pub fn owns(&self, on: impl Into<Permissions>) -> bool {
        self.admin || on.into().uid == self.uid
    }

    /// Returns whether a group is the user's primary group or a supplementary one.
    pub fn is_member(&self, group: Gid) -> bool {
        group == self.gid || self.groups.contains(&group)
    }

    /// Returns whether the user may learn a file's ETag. Its writers may, like its readers, because
    /// a write needs it as a precondition; and so may its owner, who can become either.
    pub fn may_see_etag(&self, file: &Attrs) -> bool {
        self.owns(file) || self.may(file, READ) || self.may(file, WRITE)
    }

    /// Checks search permission on the directory that consists of a path's first `depth`
    /// components.
    ///
    /// # Errors
    /// `NoSearchPermission`.
    pub fn search(&self, dir: impl Into<Permissions>, depth: usize) -> Result<(), Reason> {
        let depth = u16::try_from(depth).unwrap_or(u16::MAX);
        if self.may(dir, SEARCH) {
            Ok(())
        } else {
            Err(Reason::NoSearchPermission { depth })
        }
    }

    /// Checks search permission on all directories above a shard's root.
    ///
    /// # Errors
    /// `NoSearchPermission` for the topmost directory that denies it.
    pub fn search_above(&self, link: Option<&ParentLink>) -> Result<(), Reason> {
        let steps = link.iter().flat_map(|link| &link.dirs);
        (steps.enumerate()).try_for_each(|(depth, step)| self.search(&step.within, depth))
    }
}
