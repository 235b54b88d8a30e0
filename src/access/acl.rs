//! Pure: POSIX access control lists, as in acl(5).

use dfs_core::types::{Extension, Gid, Uid};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The entries of an ACL, sorted by their tags, none of which is repeated.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl(Arc<[AclEntry]>);

impl Acl {
    /// Returns its entries.
    pub fn entries(&self) -> &[AclEntry] {
        &self.0
    }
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
