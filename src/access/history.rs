//! Pure: what a version records so that later changes of its file, path or directories do not open it.

use crate::permissions::{Permissions, SEARCH};
use crate::policy::KeyMove;
use crate::target::Ancestors;
use dfs_core::types::{Attrs, Extension, PolicyAction};
use serde::{Deserialize, Serialize};

/// The directories and ACL entries that one version records. Each takes at most 14 bytes.
const RECORDED_ITEMS_MAX: usize = 64;

/// The extension field of an old version that says where it was superseded. It takes 11 bytes below
/// directories that everyone may search. Only an administrator gets it, with the content, for a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Superseded {
    /// The distinct ancestors that some user could not search. `None`: they were too many, so only the
    /// version's owner passes.
    pub closed_dirs: Option<Vec<Permissions>>,
    /// The start of the BLAKE3 hash of its absolute path.
    pub path_hash: [u8; 8],
    /// A Deny on reading covered that path, for some user.
    pub was_denied: bool,
}

impl Extension for Superseded {
    const TAG: u16 = 13;
}

impl Superseded {
    /// Admits only the version's owner.
    pub const CLOSED: Superseded = Superseded {
        closed_dirs: None,
        path_hash: [0; 8],
        was_denied: true,
    };

    /// Describes a path as it is now. Adds the work of matching policies to `steps`.
    pub fn at(path: &str, ancestors: &Ancestors, steps: &mut u64) -> Superseded {
        let was_denied = ancestors.buckets.iter().any(|bucket| {
            let leaving = KeyMove {
                from: Some(bucket.split(path).1),
                to: None,
                is_dir: false,
            };
            let lifted = bucket.policy().map_or(0, |it| it.lifted_by(leaving, steps));
            lifted & PolicyAction::GetObjectVersion.bit() != 0
        });
        Superseded {
            closed_dirs: closed_dirs(ancestors.restricted.iter().map(|(_, dir)| dir)),
            path_hash: hash_of(path),
            was_denied,
        }
    }

    /// Returns the record for a version whose ancestors from `depth` on are being replaced.
    pub fn without_dirs_from(&self, depth: usize, ancestors: &Ancestors) -> Superseded {
        let removed = ancestors.restricted.iter();
        let removed = removed.filter(|(at, _)| *at >= depth);
        let with_removed = |dirs: &Vec<_>| closed_dirs(dirs.iter().chain(removed.map(|it| &it.1)));
        Superseded {
            closed_dirs: self.closed_dirs.as_ref().and_then(with_removed),
            ..*self
        }
    }

    /// Returns whether it keeps out some user whom the rules of the file's present path could admit.
    pub fn restricts(&self, path: &str, ancestors: &Ancestors) -> bool {
        let is_ancestor = |dir| ancestors.restricted.iter().any(|(_, it)| it == dir);
        let dirs = self.closed_dirs.as_ref();
        let has_rules = self.was_denied || !ancestors.buckets.is_empty();
        !dirs.is_some_and(|dirs| dirs.iter().all(is_ancestor)) || has_rules && self.has_moved(path)
    }

    /// Returns whether it is no larger than one from [`at`](Self::at).
    pub fn is_within_limit(&self) -> bool {
        let dirs = self.closed_dirs.iter().flatten();
        dirs.map(items_of).sum::<usize>() <= RECORDED_ITEMS_MAX
    }

    /// Returns whether a user other than its owner can reach the version at its present path.
    pub(crate) fn admits(&self, path: &str, may_search: impl Fn(&Permissions) -> bool) -> bool {
        let dirs = self.closed_dirs.as_ref();
        let has_left_deny = self.was_denied && self.has_moved(path);
        !has_left_deny && dirs.is_some_and(|dirs| dirs.iter().all(may_search))
    }

    pub(crate) fn has_moved(&self, path: &str) -> bool {
        self.path_hash != hash_of(path)
    }
}

/// The extension field of a version whose legal hold only an administrator may release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeldByAdmin;

impl Extension for HeldByAdmin {
    const TAG: u16 = 14;
}

/// Returns the mode with which a version admits no one but its owner whom `guard` would keep out.
pub fn mode_within(version: &Attrs, guard: &Attrs) -> u16 {
    let own = Permissions::from(version);
    let guard = Permissions::from(guard);
    let mode = if (own.uid, own.gid, &own.acl) == (guard.uid, guard.gid, &guard.acl) {
        own.mode & guard.mode
    } else {
        own.mode & (0o700 | (guard.rights_of_all() * 0o11))
    };
    // An ACL with an empty mask is ignored, so those whom it has excluded would count as others.
    let loses_acl = own.acl.is_some() && mode & 0o70 == 0 && (own.mode | guard.mode) & 0o70 != 0;
    if loses_acl { mode & 0o700 } else { mode }
}

impl Permissions {
    /// Returns whether everyone who may search `other` is certain to be able to search this directory.
    pub fn admits_all_searchers_of(&self, other: &Permissions) -> bool {
        let has_same_classes =
            (self.uid, self.gid, &self.acl) == (other.uid, other.gid, &other.acl);
        let is_narrower = other.mode & !self.mode & 0o11 == 0 && other.acl.is_none();
        self.rights_of_all() & SEARCH != 0 || has_same_classes && is_narrower
    }
}

fn closed_dirs<'a>(ancestors: impl Iterator<Item = &'a Permissions>) -> Option<Vec<Permissions>> {
    let mut dirs = Vec::new();
    let mut items = 0;
    for dir in ancestors {
        if dir.rights_of_all() & SEARCH == 0 && !dirs.contains(dir) {
            items += items_of(dir);
            if items > RECORDED_ITEMS_MAX {
                return None;
            }
            dirs.push(dir.clone());
        }
    }
    Some(dirs)
}

fn items_of(dir: &Permissions) -> usize {
    1 + dir.acl.as_ref().map_or(0, |acl| acl.entries().len())
}

fn hash_of(path: &str) -> [u8; 8] {
    let hash = blake3::hash(path.as_bytes());
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}
