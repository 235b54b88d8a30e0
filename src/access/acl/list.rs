//! Pure: the entries of an ACL.

use dfs_core::codec;
use dfs_core::error::AclReason;
use dfs_core::limits::ACL_NAMED_MAX;
use dfs_core::types::{Extension, Gid, Uid};
use serde::{Deserialize, Deserializer, Serialize};
use std::sync::Arc;

/// The named entries, the three of a mode, and the mask.
pub(super) const ENTRIES_MAX: usize = ACL_NAMED_MAX + 4;

/// The entries of an ACL, sorted by their tags, none of which is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Acl(Arc<[AclEntry]>);

impl Acl {
    /// Returns the complete ACL with these entries, which may be in any order.
    pub fn new(entries: impl IntoIterator<Item = AclEntry>) -> Result<Acl, AclReason> {
        let acl = Acl::sorted(entries);
        acl.validate()?;
        Ok(acl)
    }

    /// Returns the complete access ACL of an entry with this mode and stored ACL.
    pub fn of_mode(mode: u16, stored: Option<&Acl>) -> Acl {
        let group_class = stored.map_or(AclTag::OwningGroup, |_| AclTag::Mask);
        let classes = [(AclTag::Owner, 6), (group_class, 3), (AclTag::Other, 0)];
        let classes = classes.map(|(tag, shift)| AclEntry {
            tag,
            rights: mode >> shift & 0o7,
        });
        Acl::sorted(
            stored
                .into_iter()
                .flat_map(Acl::entries)
                .copied()
                .chain(classes),
        )
    }

    /// Returns its entries.
    pub fn entries(&self) -> &[AclEntry] {
        &self.0
    }

    /// Returns the rights in the entry with this tag, before the mask.
    pub fn rights(&self, tag: AclTag) -> Option<u16> {
        self.0.iter().find(|it| it.tag == tag).map(|it| it.rights)
    }

    /// Returns what the mask of a complete ACL leaves of the rights in one of its entries.
    pub fn effective_rights(&self, entry: AclEntry) -> u16 {
        let mask = self.rights(AclTag::Mask).filter(|_| entry.tag.is_masked());
        entry.rights & mask.unwrap_or(0o7)
    }

    /// Returns the nine permission bits that a complete ACL stands for.
    pub fn mode(&self) -> u16 {
        let rights = |tag| self.rights(tag).unwrap_or(0);
        let group = self
            .rights(AclTag::Mask)
            .unwrap_or(rights(AclTag::OwningGroup));
        rights(AclTag::Owner) << 6 | group << 3 | rights(AclTag::Other)
    }

    /// Returns the stored form of a complete ACL; `None`: its mode says everything.
    pub fn to_stored(&self) -> Option<Acl> {
        self.rights(AclTag::Mask)?;
        Some(Acl(self
            .0
            .iter()
            .filter(|it| it.tag.is_masked())
            .copied()
            .collect()))
    }

    /// Returns the same ACL for other ids.
    pub fn map_ids(&self, user: impl Fn(Uid) -> Uid, group: impl Fn(Gid) -> Gid) -> Acl {
        Acl::sorted(self.0.iter().map(|entry| {
            let tag = match entry.tag {
                AclTag::User(uid) => AclTag::User(user(uid)),
                AclTag::Group(gid) => AclTag::Group(group(gid)),
                other => other,
            };
            AclEntry { tag, ..*entry }
        }))
    }

    /// Fails unless it is a valid complete ACL.
    pub(super) fn validate(&self) -> Result<(), AclReason> {
        let named = self.0.iter().filter(|it| it.tag.id().is_some()).count();
        if named > ACL_NAMED_MAX {
            return Err(AclReason::TooLong);
        }
        let has = |tag| self.rights(tag).is_some();
        // To Linux, the highest id means none.
        let is_valid = self
            .0
            .iter()
            .all(|it| it.rights <= 0o7 && it.tag.id() != Some(u32::MAX))
            && self.0.is_sorted_by(|one, next| one.tag < next.tag)
            && [AclTag::Owner, AclTag::OwningGroup, AclTag::Other]
                .into_iter()
                .all(has)
            && (named == 0 || has(AclTag::Mask));
        is_valid.then_some(()).ok_or(AclReason::Malformed)
    }

    fn sorted(entries: impl IntoIterator<Item = AclEntry>) -> Acl {
        let mut entries = Vec::from_iter(entries);
        entries.sort_by_key(|entry| entry.tag);
        Acl(entries.into())
    }
}

/// Bounds and sorts the entries. [`AclChanges::apply`](crate::AclChanges::apply) checks the rest.
impl<'de> Deserialize<'de> for Acl {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Acl, D::Error> {
        let entries: Vec<AclEntry> = codec::at_most::<_, _, ENTRIES_MAX>(from)?;
        Ok(Acl::sorted(entries))
    }
}

/// One of the two ACLs of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AclKind {
    /// Decides who may access the entry.
    Access,
    /// Of a directory: what new entries inherit.
    Default,
}

impl AclKind {
    /// Both, in the order in which they are shown.
    pub const ALL: [AclKind; 2] = [AclKind::Access, AclKind::Default];
}

/// One line of an ACL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AclEntry {
    pub tag: AclTag,
    /// A union of [`READ`](crate::READ), [`WRITE`](crate::WRITE) and [`SEARCH`](crate::SEARCH).
    pub rights: u16,
}

/// To whom an entry applies. Mode bits are the entries `Owner`, `OwningGroup` and `Other`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AclTag {
    Owner,
    User(Uid),
    OwningGroup,
    Group(Gid),
    /// Limits named users and all groups.
    Mask,
    Other,
}

impl AclTag {
    /// Returns the id of a named user or group.
    pub fn id(self) -> Option<u32> {
        match self {
            AclTag::User(Uid(id)) | AclTag::Group(Gid(id)) => Some(id),
            _ => None,
        }
    }

    pub(super) fn is_masked(self) -> bool {
        matches!(
            self,
            AclTag::User(_) | AclTag::OwningGroup | AclTag::Group(_)
        )
    }
}

/// The extension field of an entry whose ACL says more than its mode. It has no entries `Owner`, `Mask`
/// and `Other`: the mode holds those, so no change of the mode has to update the ACL.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessAcl(pub Acl);

impl Extension for AccessAcl {
    const TAG: u16 = 66;
}

/// The extension field of a directory with the complete ACL that new entries inherit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DefaultAcl(pub Acl);

impl Extension for DefaultAcl {
    const TAG: u16 = 67;
}
