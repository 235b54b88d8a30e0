//! Pure: translates owners from the accounts of one cluster to those of another.

use dfs_access::{AclTag, Acls};
use dfs_core::error::{Error, Result};
use dfs_core::types::{Gid, Uid};
use dfs_proto::Accounts;
use std::collections::BTreeMap;
use std::fmt::Display;

/// Returns the mode for a copy that has another group. A user may be in either group or in both, so its
/// group and all other users get only the rights that both had.
pub(crate) fn mode_without_group(mode: u16) -> u16 {
    let shared = mode >> 3 & mode & 0o7;
    mode & !0o077 | shared << 3 | shared
}

/// Matches users and groups by name. An id without a name keeps its number.
pub(crate) struct OwnerMap {
    users: IdMap<Uid>,
    groups: IdMap<Gid>,
}

struct IdMap<I> {
    source_names: BTreeMap<I, String>,
    target_names: BTreeMap<I, String>,
    target_ids: BTreeMap<String, I>,
}

impl OwnerMap {
    pub(crate) fn new(source: &Accounts, target: &Accounts) -> OwnerMap {
        OwnerMap {
            users: IdMap::new(&source.users, &target.users),
            groups: IdMap::new(&source.groups, &target.groups),
        }
    }

    /// Returns the target's ids. Call [`check`](Self::check) before giving an entry to them.
    pub(crate) fn translate(&self, uid: Uid, gid: Gid) -> (Uid, Gid) {
        (
            self.users.find(uid).unwrap_or(uid),
            self.groups.find(gid).unwrap_or(gid),
        )
    }

    /// Returns whether every user of the source has the same uid in the target, or none has that uid.
    pub(crate) fn keeps_uids(&self) -> bool {
        let users = &self.users;
        let is_kept = |uid: &Uid| users.find(*uid).is_none_or(|it| it == *uid);
        let mut uids = users.source_names.keys();
        uids.all(|uid| is_kept(uid) && self.check(*uid, Gid(0)).is_ok())
    }

    /// Like [`translate`](Self::translate), for the users and groups that ACLs name.
    pub(crate) fn translate_acls(&self, acls: &Acls) -> Acls {
        acls.map_ids(
            |uid| self.users.find(uid).unwrap_or(uid),
            |gid| self.groups.find(gid).unwrap_or(gid),
        )
    }

    /// Like [`check`](Self::check), for the users and groups that ACLs name.
    pub(crate) fn check_acls(&self, acls: &Acls) -> Result<()> {
        acls.entries().try_for_each(|entry| match entry.tag {
            AclTag::User(uid) => self.check(uid, Gid(0)),
            AclTag::Group(gid) => self.check(Uid(0), gid),
            _ => Ok(()),
        })
    }

    /// Fails if an id has a name that the target lacks, because a later account there could get its
    /// number. Fails too if it has no name, and its number is an account's in the target. The
    /// number 0 is exempt: it is the first administrator's in every cluster.
    pub(crate) fn check(&self, uid: Uid, gid: Gid) -> Result<()> {
        if uid != Uid(0) {
            self.users.check(uid, "user")?;
        }
        if gid != Gid(0) {
            self.groups.check(gid, "group")?;
        }
        Ok(())
    }
}

impl<I: Ord + Copy + Display> IdMap<I> {
    fn new(source: &[(I, String)], target: &[(I, String)]) -> Self {
        IdMap {
            source_names: source.iter().cloned().collect(),
            target_names: target.iter().cloned().collect(),
            target_ids: target
                .iter()
                .map(|(id, name)| (name.clone(), *id))
                .collect(),
        }
    }

    fn find(&self, id: I) -> Option<I> {
        self.target_ids.get(self.source_names.get(&id)?).copied()
    }

    fn check(&self, id: I, noun: &str) -> Result<()> {
        match (self.source_names.get(&id), self.target_names.get(&id)) {
            (Some(name), _) if self.find(id).is_none() => {
                let why = format!("the target cluster has no {noun} {name}");
                let hint = format!("run `dfs {noun} create {name}` in the target cluster");
                Err(Error::failed(why).hint(hint))
            }
            (None, Some(other)) => {
                let why = format!(
                    "its {noun} has no name, and the id {id} is {other}'s in the target cluster"
                );
                Err(Error::failed(why).hint(format!("give it a {noun} that both clusters have")))
            }
            _ => Ok(()),
        }
    }
}
