//! Maps user and group ids between the cluster and this host, and evaluates modes and ACLs.

use super::stat::{Stat, timestamp};
use crate::kernel::{Caller, SetAttr};
use dfs_client::access::{Acl, Permissions, SET_GID, STICKY, User};
use dfs_client::types::{Gid, Kind, MODE_BITS, Timestamp, Uid};
use dfs_client::{AttrChanges, ModeChange, RequestedRole};
use fuser::{FileAttr, TimeOrNow};
use parking_lot::RwLock;

/// What an administrator can change about the mount's identity while it is mounted.
#[derive(Clone, Debug, Default)]
pub struct Rights {
    pub admin: bool,
    /// Its primary group, then the supplementary ones.
    pub groups: Vec<Gid>,
}

/// The mount's identity, and the local user who runs the mount. Their ids are swapped in both
/// directions, so the mapping is its own inverse. All other ids stay as they are.
pub struct Ids {
    /// The kernel checks each caller against modes and ACLs (`--allow-other`).
    pub kernel_checks: bool,
    own: (Uid, Gid),
    local: (u32, u32),
    user: RwLock<User>,
}

impl Ids {
    /// Takes the user and primary group of the identity, and those of this process.
    pub fn new(own: (Uid, Gid), local: (u32, u32), rights: Rights, kernel_checks: bool) -> Ids {
        // Do not swap ids if an administrator's mount serves all local users: the swap would give
        // one of them root's files.
        let local = if kernel_checks && rights.admin {
            (own.0.0, own.1.0)
        } else {
            local
        };
        Ids {
            kernel_checks,
            own,
            local,
            user: RwLock::new(User {
                uid: own.0,
                gid: own.1,
                groups: rights.groups,
                admin: rights.admin,
            }),
        }
    }

    /// Replaces the identity's rights.
    pub fn set_rights(&self, rights: Rights) {
        let mut user = self.user.write();
        user.admin = rights.admin;
        user.gid = rights.groups.first().copied().unwrap_or(self.own.1);
        user.groups = rights.groups;
    }

    /// Returns whether the identity is an administrator's.
    pub fn is_admin(&self) -> bool {
        self.user.read().admin
    }

    /// Returns the attributes for the kernel. `ino` is the file id.
    pub fn file_attr(&self, stat: &Stat) -> FileAttr {
        stat.file_attr(self.swap_uid(stat.uid.0), self.swap_gid(stat.gid.0))
    }

    /// Translates the ids in an ACL, in either direction.
    pub fn swap_acl(&self, acl: &Acl) -> Acl {
        acl.map_ids(
            |uid| Uid(self.swap_uid(uid.0)),
            |gid| Gid(self.swap_gid(gid.0)),
        )
    }

    /// Returns whether the kernel grants the caller the rights in `mask`, whatever its other groups are.
    pub fn surely_allows(&self, caller: &Caller, stat: &Stat, mask: i32) -> bool {
        if !self.kernel_checks || caller.uid == 0 {
            return true;
        }
        let attr = self.file_attr(stat);
        let wanted = mask as u16;
        let mode = stat.acls.plain_mode(stat.mode);
        let granted = match (attr.uid == caller.uid, attr.gid == caller.gid) {
            (true, _) => mode >> 6,
            (false, true) => mode >> 3,
            (false, false) => mode & (mode >> 3),
        };
        granted & wanted == wanted
    }

    /// Returns the local user that a user of the cluster appears as.
    pub fn local_uid(&self, uid: Uid) -> u32 {
        self.swap_uid(uid.0)
    }

    /// Returns the role in which the mount acts for a caller. Only an administrator's shared mount may name
    /// its callers, and root is that administrator.
    pub fn role_of(&self, caller: &Caller) -> RequestedRole {
        if self.kernel_checks && caller.uid != 0 && self.is_admin() {
            RequestedRole::SharedMount {
                uid: Uid(self.swap_uid(caller.uid)),
                gid: Gid(self.swap_gid(caller.gid)),
            }
        } else {
            RequestedRole::User
        }
    }

    /// Returns the attributes of an entry that `caller` creates in `parent`. It belongs to the caller
    /// if the kernel checks callers and the identity may give files away; else to the identity.
    pub fn for_new(
        &self,
        caller: &Caller,
        parent: Option<&Stat>,
        mode: Option<u32>,
    ) -> AttrChanges {
        let mut attrs = AttrChanges {
            mode: mode_change(mode),
            umask: caller.umask,
            ..AttrChanges::default()
        };
        if self.kernel_checks && self.is_admin() {
            let inherits_group = parent.is_some_and(|parent| parent.mode & SET_GID != 0);
            attrs.uid = Some(Uid(self.swap_uid(caller.uid)));
            attrs.gid = (!inherits_group).then(|| Gid(self.swap_gid(caller.gid)));
        }
        attrs
    }

    /// Returns the changes that a SETATTR asks for, without the size.
    pub fn changes(&self, set: &SetAttr, now: Timestamp) -> AttrChanges {
        let time = |time| match time {
            TimeOrNow::SpecificTime(time) => timestamp(time),
            TimeOrNow::Now => now,
        };
        AttrChanges {
            mode: mode_change(set.mode),
            uid: set.uid.map(|uid| Uid(self.swap_uid(uid))),
            gid: set.gid.map(|gid| Gid(self.swap_gid(gid))),
            mtime: set.mtime.map(time),
            atime: set.atime.map(time),
            ..AttrChanges::default()
        }
    }

    /// Returns whether the identity has the rights of the owner, as an administrator always has.
    pub fn is_owner(&self, stat: &Stat) -> bool {
        stat.uid == self.own.0 || self.is_admin()
    }

    /// Returns whether the identity may give a file to this group.
    pub fn may_choose(&self, group: Gid) -> bool {
        self.is_admin() || self.user.read().is_member(group)
    }

    /// Returns whether the mode and the ACL give the identity all rights in `mask`: `R_OK`, `W_OK` and `X_OK`.
    pub fn may(&self, stat: &Stat, mask: i32) -> bool {
        let wanted = (mask & 0o7) as u16;
        let user = self.user.read();
        if user.admin {
            // Like root, an administrator executes only what some user may execute.
            return mask & libc::X_OK == 0 || stat.kind == Kind::Dir || stat.mode & 0o111 != 0;
        }
        let permissions = Permissions {
            uid: stat.uid,
            gid: stat.gid,
            mode: stat.mode,
            acl: stat.acls.access.clone(),
        };
        permissions.admit(&user, wanted)
    }

    /// Returns whether the kernel's permission to remove a name of `dir` holds only for the entry
    /// that the kernel has seen there.
    pub fn checks_each_entry(&self, dir: Option<&Stat>) -> bool {
        self.kernel_checks && dir.is_none_or(|dir| dir.mode & STICKY != 0)
    }

    fn swap_uid(&self, uid: u32) -> u32 {
        swap(uid, self.own.0.0, self.local.0)
    }

    fn swap_gid(&self, gid: u32) -> u32 {
        swap(gid, self.own.1.0, self.local.1)
    }
}

fn swap(id: u32, one: u32, other: u32) -> u32 {
    match id {
        _ if id == one => other,
        _ if id == other => one,
        _ => id,
    }
}

fn mode_change(mode: Option<u32>) -> ModeChange {
    mode.map(|mode| ModeChange::to(mode as u16 & MODE_BITS))
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_client::types::FileId;

    fn ids(admin: bool, kernel_checks: bool) -> Ids {
        let groups = vec![Gid(71), Gid(72)];
        let rights = Rights { admin, groups };
        Ids::new((Uid(70), Gid(71)), (1000, 1001), rights, kernel_checks)
    }

    fn file(uid: u32, gid: u32, mode: u16) -> Stat {
        Stat {
            uid: Uid(uid),
            gid: Gid(gid),
            mode,
            ..Stat::bare(FileId(2), Kind::File)
        }
    }

    #[test]
    fn another_users_file_never_appears_under_the_local_uid() {
        let owner = |uid, gid| {
            let attr = ids(false, false).file_attr(&file(uid, gid, 0));
            (attr.uid, attr.gid)
        };
        assert_eq!(owner(70, 71), (1000, 1001));
        assert_eq!(owner(1000, 1001), (70, 71));
        assert_eq!(owner(5, 6), (5, 6));
        let shared = ids(true, true).file_attr(&file(1000, 1001, 0));
        assert_eq!((shared.uid, shared.gid), (1000, 1001));
    }

    #[test]
    fn only_the_first_class_that_fits_counts() {
        let user = ids(false, false);
        let admin = ids(true, false);
        assert!(!user.may(&file(70, 72, 0o066), libc::R_OK));
        assert!(user.may(&file(5, 72, 0o060), libc::R_OK | libc::W_OK));
        assert!(!user.may(&file(5, 72, 0o046), libc::R_OK | libc::W_OK));
        assert!(user.may(&file(5, 6, 0o001), libc::X_OK));
        assert!(admin.may(&file(5, 6, 0), libc::R_OK | libc::W_OK));
        assert!(!admin.may(&file(5, 6, 0o666), libc::X_OK));
    }

    #[test]
    fn only_an_administrators_shared_mount_creates_as_the_caller() {
        let owner = |ids: Ids, parent_mode| {
            let parent = file(0, 9, parent_mode);
            let attrs = ids.for_new(&Caller::new(5, 6, 1), Some(&parent), Some(0o644));
            (attrs.uid, attrs.gid)
        };
        assert_eq!(owner(ids(true, true), 0o777), (Some(Uid(5)), Some(Gid(6))));
        assert_eq!(owner(ids(true, true), 0o2777), (Some(Uid(5)), None));
        assert_eq!(owner(ids(true, false), 0o777), (None, None));
        assert_eq!(owner(ids(false, true), 0o777), (None, None));
    }
}
