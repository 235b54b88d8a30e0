//! The changes of attributes that an operation can carry.

use crate::change::version::RestoredVersion;
use bytes::Bytes;
use dfs_access::{Acl, AclChange, AclChanges, AclKind, Acls};
use dfs_core::types::{
    Attrs, Gid, ImportedFrom, Kind, MODE_BITS, S3Checksum, Timestamp, Uid, Xattrs,
};
use serde::{Deserialize, Serialize};

/// The attributes to change; the default changes none. Changing the owner or group of a regular
/// file clears its set-id bits before `mode` is applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttrChanges {
    pub mode: ModeChange,
    pub uid: Option<Uid>,
    pub gid: Option<Gid>,
    pub mtime: Option<Timestamp>,
    pub atime: Option<Timestamp>,
    pub xattrs: Option<Box<XattrChange>>,
    /// Applied before `mode`.
    pub acls: Option<Box<AclChanges>>,
    /// The permission bits that a new entry loses, unless its directory has a default ACL.
    pub umask: u16,
    /// For the copy of a file.
    pub source: Option<Box<SourceAttrs>>,
}

/// What a copy takes over from its source, beyond the attributes of POSIX. An existing version gets only
/// what it lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceAttrs {
    /// The S3 ETag. It is the writer's claim.
    pub checksum: Option<S3Checksum>,
    /// The `Last-Modified` of S3. It is ignored where it could make that of the name go back. An existing
    /// version takes it only from its author or an administrator.
    pub imported_from: Option<ImportedFrom>,
    /// Makes a [`Write`](crate::Write) restore a version. Other operations ignore it.
    pub version: Option<RestoredVersion>,
}

impl AttrChanges {
    /// Returns the change that sets only the mode.
    pub fn mode(mode: u16) -> AttrChanges {
        AttrChanges {
            mode: ModeChange::to(mode),
            ..AttrChanges::default()
        }
    }

    /// Returns the change that sets a complete ACL or removes it, as its extended attribute does in Linux.
    pub fn acl(kind: AclKind, mut acl: Option<Acl>) -> AttrChanges {
        let mut changes = AttrChanges::default();
        if let (AclKind::Access, Some(complete)) = (kind, &acl) {
            changes.mode.clear = 0o777;
            changes.mode.set = complete.mode();
            acl = complete.to_stored();
        }
        *changes.acls.insert(Box::default()).get_mut(kind) = AclChange::Replace(acl);
        changes
    }

    /// Returns the version that a write with these changes restores.
    pub fn restored_version(&self) -> Option<&RestoredVersion> {
        self.source.as_ref()?.version.as_ref()
    }

    /// Makes it give an entry exactly these ACLs.
    pub fn set_acls(&mut self, acls: Acls) {
        self.acls = Some(Box::new(acls.into()));
    }

    /// Gives an entry that it has created in a directory with the ACLs `parent` those that it does not set.
    pub fn inherit_acls(&self, attrs: &mut Attrs, kind: Kind, parent: &Acls) {
        let mut acls = parent.for_child(kind);
        if let Some(changes) = &self.acls {
            let own = Acls::of(attrs);
            if changes.access != AclChange::Keep {
                acls.access = own.access;
            }
            if changes.default != AclChange::Keep {
                acls.default = own.default;
            }
        }
        acls.store_in(attrs);
    }

    /// Returns the mode of an entry that it creates in a directory with the ACLs `parent`. `mode` is what
    /// the entry would get with neither a umask nor a default ACL.
    pub fn mode_of_new(&self, kind: Kind, mode: u16, parent: &Acls) -> u16 {
        let has_own_acl = self
            .acls
            .as_ref()
            .is_some_and(|it| it.access != AclChange::Keep);
        if has_own_acl || kind == Kind::Symlink {
            return mode;
        }
        let Some(default) = &parent.default else {
            return mode & !(self.umask & 0o777);
        };
        // Where the request chooses nothing, the default ACL alone decides.
        let widest = if kind == Kind::Dir { 0o777 } else { 0o666 };
        (mode | widest & !self.mode.clear) & (default.mode() | !0o777)
    }
}

/// Clears and then sets permission bits, so that `u+x` cannot undo a concurrent `go-w`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModeChange {
    pub clear: u16,
    pub set: u16,
}

impl ModeChange {
    /// Returns the change that results in exactly `mode`.
    pub fn to(mode: u16) -> ModeChange {
        ModeChange {
            clear: MODE_BITS,
            set: mode,
        }
    }

    /// Returns the changed mode.
    pub fn apply(self, mode: u16) -> u16 {
        mode & !self.clear | self.set
    }
}

/// A change of extended attributes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum XattrChange {
    /// Replaces all of them.
    Replace(Xattrs),
    Set {
        name: String,
        value: Bytes,
    },
    /// Rejected if there is no such attribute.
    Remove(String),
    /// Like `Set`, but rejected unless the attribute's presence equals `exists`, as with the flags of
    /// setxattr(2).
    SetIf {
        name: String,
        value: Bytes,
        exists: bool,
    },
}

impl XattrChange {
    /// Returns the attribute that it changes; `None` if it replaces all.
    pub fn name(&self) -> Option<&str> {
        match self {
            Self::Replace(_) => None,
            Self::Set { name, .. } | Self::SetIf { name, .. } | Self::Remove(name) => Some(name),
        }
    }
}
