//! The operations, results and attributes that the kernel and dfs have in common.

use dfs_client::access::{Acl, AclKind};
use dfs_client::types::Replacement;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

pub const SET_UID: u16 = 0o4000;
pub const SET_GID: u16 = 0o2000;
pub const SET_ID: u16 = SET_UID | SET_GID;
/// The time that `Utimes` sets, in seconds since 1970.
pub const SOME_TIME: i64 = 1_000_000_000;
/// The target of every symbolic link. It does not exist.
pub const LINK_TARGET: &str = "nowhere";

#[derive(Clone, Debug)]
pub struct User {
    pub uid: u32,
    /// The primary group, then the supplementary ones.
    pub gids: Vec<u32>,
}

impl User {
    pub fn is_root(&self) -> bool {
        self.uid == 0
    }
}

/// An operation on one path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    Stat,
    List,
    Read,
    /// Creates an empty file with this mode, unless the name exists.
    Create(u16),
    /// These two create the file with the default mode if it is absent.
    Overwrite(String),
    Append(String),
    Mkdir(u16),
    Symlink,
    Unlink,
    Rmdir,
    Rename(String, Replacement),
    Chmod(u16),
    Chown(Option<u32>, Option<u32>),
    Utimes,
    GetXattr(&'static str),
    SetXattr(&'static str, String),
    RemoveXattr(&'static str),
    /// Sets a complete ACL, or removes it.
    SetAcl(AclKind, Option<Acl>),
}

impl Call {
    /// Returns the name of the variant.
    pub fn name(&self) -> String {
        let text = format!("{self:?}");
        text.split('(').next().unwrap().to_owned()
    }

    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Call::Stat | Call::List | Call::Read | Call::GetXattr(_)
        )
    }

    /// Returns whether the system call would follow a symbolic link, which dfs never does.
    pub fn follows_links(&self) -> bool {
        matches!(
            self,
            Call::List
                | Call::Read
                | Call::Overwrite(_)
                | Call::Append(_)
                | Call::Chmod(_)
                | Call::SetAcl(..)
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// `EACCES` or `EPERM`.
    Denied,
    /// `ENOENT` or `ENODATA`.
    NotFound,
    Exists,
    NotEmpty,
    /// `ENOTDIR` or `EISDIR`.
    WrongKind,
    /// `EINVAL`: a directory would end up below itself.
    Invalid,
}

/// What a read returned, as text; empty for a change.
pub type Verdict = Result<String, Failure>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    File,
    Dir,
    Symlink,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    pub kind: Kind,
    pub uid: u32,
    pub gid: u32,
    pub mode: u16,
    /// 0 for a directory.
    pub size: u64,
    /// See [`digest_of_acls`].
    pub acls: u64,
}

/// Returns a hash of the access ACL and the default ACL, as extended attributes; 0 without any.
pub fn digest_of_acls(values: [Option<Vec<u8>>; 2]) -> u64 {
    if values == [None, None] {
        return 0;
    }
    BuildHasherDefault::<DefaultHasher>::default().hash_one(values)
}

impl std::fmt::Debug for Entry {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = self.kind;
        let mode = self.mode;
        let size = self.size;
        write!(
            f,
            "{kind:?} {}:{} {mode:04o} {size}B ACLs {:x}",
            self.uid, self.gid, self.acls
        )
    }
}

/// What one side made of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub verdict: Verdict,
    /// The entries at the operation's path and at the target of a rename, afterwards.
    pub after: [Option<Entry>; 2],
}

/// One operation, as both sides executed it.
#[derive(Debug)]
pub struct Case {
    pub user: User,
    pub path: String,
    pub call: Call,
    /// Like [`Outcome::after`].
    pub before: [Option<Entry>; 2],
    /// The user may search all directories above the operation's paths.
    pub is_reachable: bool,
    /// The kernel's error for moving the source of a rename to a free name in an open directory.
    /// This and the next field are set only if the two sides failed differently.
    pub source_alone: Option<Failure>,
    /// One of the operation's paths is the root of a shard.
    pub has_shard_root: bool,
    pub linux: Outcome,
    pub dfs: Outcome,
}
