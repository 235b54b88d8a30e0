//! Pure: ACLs as the extended attributes of Linux, which is also their form in backups. All numbers are
//! little-endian:
//!
//! ```text
//! version: u32 = 2 | for each entry: tag: u16, rights: u16, id: u32
//! ```

use super::list::{Acl, AclEntry, AclKind, AclTag};
use super::pair::Acls;
use dfs_core::error::AclReason;
use dfs_core::types::{Gid, Uid, Xattrs};

const VERSION: [u8; 4] = 2u32.to_le_bytes();

impl AclKind {
    /// Returns the name of its extended attribute.
    pub fn xattr(self) -> &'static str {
        match self {
            AclKind::Access => "system.posix_acl_access",
            AclKind::Default => "system.posix_acl_default",
        }
    }

    /// Returns the ACL that an extended attribute holds, if it holds one.
    pub fn of_xattr(name: &str) -> Option<AclKind> {
        AclKind::ALL.into_iter().find(|kind| kind.xattr() == name)
    }
}

impl Acl {
    /// Decodes and validates a complete ACL.
    pub fn from_xattr(value: &[u8]) -> Result<Acl, AclReason> {
        let Some((entries, [])) = value.strip_prefix(&VERSION).map(|rest| rest.as_chunks()) else {
            return Err(AclReason::Malformed);
        };
        let entries: Option<Vec<_>> = entries.iter().copied().map(decode).collect();
        Acl::new(entries.ok_or(AclReason::Malformed)?)
    }

    /// Encodes a complete ACL.
    pub fn to_xattr(&self) -> Vec<u8> {
        let mut value = VERSION.to_vec();
        for entry in self.entries() {
            value.extend(code(entry.tag).to_le_bytes());
            value.extend(entry.rights.to_le_bytes());
            value.extend(entry.tag.id().unwrap_or(u32::MAX).to_le_bytes());
        }
        value
    }
}

impl Acls {
    /// Removes the ACLs from extended attributes, also if they are invalid, and returns them.
    pub fn take_from(xattrs: &mut Xattrs) -> Result<Acls, AclReason> {
        let [access, default] = AclKind::ALL.map(|kind| {
            let value = xattrs.0.remove(kind.xattr());
            value.map(|value| Acl::from_xattr(&value)).transpose()
        });
        Ok(Acls {
            access: access?.and_then(|acl| acl.to_stored()),
            default: default?,
        })
    }

    /// Adds them to the extended attributes of an entry with this mode.
    pub fn add_to(&self, xattrs: &mut Xattrs, mode: u16) {
        for kind in AclKind::ALL {
            if let Some(acl) = self.complete(kind, mode) {
                xattrs.0.insert(kind.xattr().into(), acl.to_xattr().into());
            }
        }
    }
}

fn code(tag: AclTag) -> u16 {
    match tag {
        AclTag::Owner => 0x01,
        AclTag::User(_) => 0x02,
        AclTag::OwningGroup => 0x04,
        AclTag::Group(_) => 0x08,
        AclTag::Mask => 0x10,
        AclTag::Other => 0x20,
    }
}

fn decode(bytes: [u8; 8]) -> Option<AclEntry> {
    use AclTag as T;
    let word = u64::from_le_bytes(bytes);
    let id = (word >> 32) as u32;
    let tags = [
        T::Owner,
        T::User(Uid(id)),
        T::OwningGroup,
        T::Group(Gid(id)),
        T::Mask,
        T::Other,
    ];
    Some(AclEntry {
        tag: tags.into_iter().find(|tag| code(*tag) == word as u16)?,
        rights: (word >> 16) as u16,
    })
}
