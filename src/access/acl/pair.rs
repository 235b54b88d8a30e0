//! Pure: the two ACLs of an entry, and what a new entry inherits.

use super::list::{AccessAcl, Acl, AclEntry, AclKind, AclTag, DefaultAcl};
use dfs_core::types::{Attrs, Gid, Kind, Uid};

/// What the ACLs of an entry add to its mode. The default adds nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    /// In the stored form; see [`AccessAcl`].
    pub access: Option<Acl>,
    pub default: Option<Acl>,
}

impl Acls {
    /// Returns those of an entry.
    pub fn of(attrs: &Attrs) -> Acls {
        Acls {
            access: attrs.extensions.get().map(|AccessAcl(acl)| acl),
            default: attrs.extensions.get().map(|DefaultAcl(acl)| acl),
        }
    }

    /// Replaces those of an entry.
    pub fn store_in(self, attrs: &mut Attrs) {
        match self.access {
            Some(acl) => attrs.extensions.set(&AccessAcl(acl)),
            None => drop(attrs.extensions.take::<AccessAcl>()),
        }
        match self.default {
            Some(acl) => attrs.extensions.set(&DefaultAcl(acl)),
            None => drop(attrs.extensions.take::<DefaultAcl>()),
        }
    }

    /// Returns whether there is neither.
    pub fn is_empty(&self) -> bool {
        self.access.is_none() && self.default.is_none()
    }

    /// Returns the entries of both.
    pub fn entries(&self) -> impl Iterator<Item = &AclEntry> {
        self.access
            .iter()
            .chain(&self.default)
            .flat_map(Acl::entries)
    }

    /// Returns one of them in its complete form, for an entry with this mode.
    pub fn complete(&self, kind: AclKind, mode: u16) -> Option<Acl> {
        match kind {
            AclKind::Access => Some(Acl::of_mode(mode, Some(self.access.as_ref()?))),
            AclKind::Default => self.default.clone(),
        }
    }

    /// Returns those that a new entry inherits in a directory with these.
    pub fn for_child(&self, kind: Kind) -> Acls {
        let default = self.default.as_ref().filter(|_| kind != Kind::Symlink);
        Acls {
            access: default.and_then(Acl::to_stored),
            default: default.filter(|_| kind == Kind::Dir).cloned(),
        }
    }

    /// Returns the mode for a copy without these ACLs, which gives no user a right that they deny. The
    /// group bits of `mode` are only the mask, and a named entry may give less than the mode would.
    pub fn plain_mode(&self, mode: u16) -> u16 {
        let mask = mode >> 3 & 0o7;
        let entries = self
            .access
            .iter()
            .filter(|_| mask != 0)
            .flat_map(Acl::entries);
        entries.fold(mode, |mode, entry| {
            let denied = !(entry.rights & mask) & 0o7;
            mode & !match entry.tag {
                AclTag::User(_) => denied << 3 | denied,
                AclTag::Group(_) => denied,
                _ => denied << 3,
            }
        })
    }

    /// Returns the same ACLs for other ids.
    pub fn map_ids(&self, user: impl Fn(Uid) -> Uid, group: impl Fn(Gid) -> Gid) -> Acls {
        let map = |acl: &Acl| acl.map_ids(&user, &group);
        Acls {
            access: self.access.as_ref().map(map),
            default: self.default.as_ref().map(map),
        }
    }
}
