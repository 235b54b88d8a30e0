//! Locks and advisory byte-range locks: their operations and tokens. Shards store these in their
//! logs: append variants, never reorder. `docs/design/metadata/locks.md` has the rules.

use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Extension, FileId, GroupId, LeaseId, ShardTime, Uid};
use serde::{Deserialize, Serialize};
use std::fmt;

/// What a lock on a path protects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum LockScope {
    /// The name, present or not, and the content and attributes of a file of that name.
    Name,
    /// All names in the directory, and the directory's own attributes and policy.
    Entries,
}

/// What a lease is held on, together with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseTarget {
    /// A lock. `dir` is the directory of the locked names. By it a shard recognises the token in a
    /// write that names its directory by inode.
    Lock { scope: LockScope, dir: FileId },
    /// Advisory locks on byte ranges of this file.
    Ranges(FileId),
}

/// Names one lease. Only the user who acquired the lease can use it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockToken {
    pub path: DfsPath,
    pub target: LeaseTarget,
    pub id: LeaseId,
    /// The fencing token. A later lease on the same path or file has a higher one.
    pub fence: u64,
}

/// The tokens that a [`Mutation`](crate::Mutation) carries in its extensions, at most
/// `REQUEST_TOKENS_MAX`. An operation is rejected if a token that covers it has lost its lease. It
/// ignores the other tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockTokens(pub Vec<LockToken>);

impl Extension for LockTokens {
    const TAG: u16 = 130;
}

/// The bytes `start..end` of a file, present or not. Never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByteRange {
    pub start: u64,
    pub end: u64,
}

/// The kind of an advisory lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeMode {
    /// `F_RDLCK`. Needs read permission.
    Shared,
    /// `F_WRLCK`. Needs write permission.
    Exclusive,
}

/// An operation on a lease. An atomic batch may contain only `Check`.
///
/// A TTL is from `LEASE_TTL_MS_MIN` to `LEASE_TTL_MS_MAX`, and counts from the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaseOp {
    /// Takes a lock, or renews it if the caller holds it under this id.
    Acquire {
        path: DfsPath,
        scope: LockScope,
        id: LeaseId,
        ttl_ms: u64,
    },
    /// Sets or clears an advisory lock, as `F_SETLK` does. All ranges of one id on one file are one
    /// lease, which this renews. The lease ends with its last range.
    SetRange {
        path: DfsPath,
        file: FileId,
        id: LeaseId,
        /// The fence of the lease that the caller believes it holds. `None`: it holds no range.
        fence: Option<u64>,
        range: ByteRange,
        /// `None`: unlock.
        mode: Option<RangeMode>,
        ttl_ms: u64,
    },
    Renew {
        token: LockToken,
        ttl_ms: u64,
    },
    Release(LockToken),
    /// Ends a lock without its token; for `Name`, also the advisory locks of the file. Only for
    /// administrators.
    ForceRelease {
        path: DfsPath,
        scope: LockScope,
    },
    /// Changes nothing. Rejected unless the lease is held. In an atomic batch, it fences the
    /// changes of paths that the token does not cover.
    Check(LockToken),
    /// Replaces a lease's [`ByteRange::EXPANDED`] with these parts of it; with none, ends the lease.
    /// Changes no other lease, so it may be repeated or arrive late.
    Shrink {
        token: LockToken,
        #[serde(deserialize_with = "codec::at_most::<_, _, { LeaseOp::SHRINK_RANGES_MAX }>")]
        ranges: Vec<(ByteRange, RangeMode)>,
    },
}

/// A lease as other users see it: without its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseInfo {
    pub holder: Uid,
    pub fence: u64,
    /// In the time of the shard that has the lease.
    pub expires: ShardTime,
    pub held: Held,
}

/// What the holder of a lease holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Held {
    Lock(LockScope),
    Range(ByteRange, RangeMode),
}

/// Where a file with advisory locks is, as far as one shard knows.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileLocation {
    /// In this shard, at this path.
    Here(DfsPath),
    /// It was renamed to this path in another shard.
    Renamed(DfsPath),
    /// Its directory was split off into this shard.
    Split(GroupId),
}

impl LeaseOp {
    /// Ranges of one `Shrink`. SQLite holds at most three.
    pub const SHRINK_RANGES_MAX: usize = 16;

    /// Returns the path of the lease.
    pub fn path(&self) -> &DfsPath {
        match self {
            LeaseOp::Acquire { path, .. }
            | LeaseOp::SetRange { path, .. }
            | LeaseOp::ForceRelease { path, .. } => path,
            LeaseOp::Renew { token, .. }
            | LeaseOp::Shrink { token, .. }
            | LeaseOp::Release(token)
            | LeaseOp::Check(token) => &token.path,
        }
    }

    /// Returns the scope of the lock; `None` for advisory locks.
    pub fn scope(&self) -> Option<LockScope> {
        match self {
            LeaseOp::Acquire { scope, .. } | LeaseOp::ForceRelease { scope, .. } => Some(*scope),
            LeaseOp::SetRange { .. } => None,
            LeaseOp::Renew { token, .. }
            | LeaseOp::Shrink { token, .. }
            | LeaseOp::Release(token)
            | LeaseOp::Check(token) => token.scope(),
        }
    }

    /// Returns whether the operation goes to the shard that has the entries of the directory at its
    /// path, rather than to the shard that has the path's last name.
    pub fn enters_dir(&self) -> bool {
        self.scope() == Some(LockScope::Entries)
    }
}

impl LockToken {
    /// Returns the scope of the lock; `None` for advisory locks.
    pub fn scope(&self) -> Option<LockScope> {
        match self.target {
            LeaseTarget::Lock { scope, .. } => Some(scope),
            LeaseTarget::Ranges(_) => None,
        }
    }

    /// Returns whether the token covers a change of the name at `path`.
    pub fn covers(&self, path: &DfsPath) -> bool {
        match self.scope() {
            Some(LockScope::Entries) => path.parent().as_ref() == Some(&self.path),
            Some(LockScope::Name) | None => self.path == *path,
        }
    }

    /// Returns the token as one word of letters, digits and hyphens. It is a secret.
    pub fn to_text(&self) -> String {
        let (kind, subject) = match self.target {
            LeaseTarget::Lock { scope, dir } => match scope {
                LockScope::Name => ('n', dir),
                LockScope::Entries => ('e', dir),
            },
            LeaseTarget::Ranges(file) => ('r', file),
        };
        let path = self.path.as_str().bytes().map(|byte| format!("{byte:02x}"));
        let path: String = path.collect();
        format!("{}-{}-{kind}{subject}-{path}", self.fence, self.id)
    }

    /// Parses what [`to_text`](Self::to_text) returns.
    ///
    /// # Errors
    /// `usage` for any other text.
    pub fn parse(text: &str) -> Result<LockToken> {
        let parse = || {
            let [fence, id, target, path] = text.split('-').collect::<Vec<_>>()[..] else {
                return None;
            };
            let (kind, subject) = target.split_at_checked(1)?;
            let dir = FileId(subject.parse().ok()?);
            let lock = |scope| LeaseTarget::Lock { scope, dir };
            let bytes = (0..path.len()).step_by(2);
            let bytes = bytes.map(|at| u8::from_str_radix(path.get(at..at + 2)?, 16).ok());
            let path = String::from_utf8(bytes.collect::<Option<_>>()?).ok()?;
            Some(LockToken {
                path: DfsPath::parse(&path).ok()?,
                target: match kind {
                    "n" => lock(LockScope::Name),
                    "e" => lock(LockScope::Entries),
                    "r" => LeaseTarget::Ranges(dir),
                    _ => return None,
                },
                id: LeaseId::parse(id)?,
                fence: fence.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            Error::usage("this is not a lock token").hint("use the token that `dfs lock` printed")
        })
    }
}

/// Leaves out the id, so that no log shows a usable token.
impl fmt::Debug for LockToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LockToken")
            .field("path", &self.path)
            .field("target", &self.target)
            .field("fence", &self.fence)
            .finish_non_exhaustive()
    }
}

impl ByteRange {
    /// The entire file, however long it becomes, as `flock` locks it.
    pub const ALL: ByteRange = ByteRange {
        start: 0,
        end: u64::MAX,
    };

    /// What the holder of a delegation locks in place of many short locks. A request that conflicts with
    /// exactly this range recalls the delegation.
    pub const EXPANDED: ByteRange = ByteRange {
        start: 0,
        end: u64::MAX - 1,
    };

    /// Gives this range a mode among one owner's `ranges`, or unlocks it. Splits the ranges that it
    /// cuts, and merges those of one mode that then touch.
    pub fn set_in(self, ranges: &mut Vec<(ByteRange, RangeMode)>, mode: Option<RangeMode>) {
        let mut parts = Vec::from_iter(mode.map(|mode| (self, mode)));
        for (ByteRange { start, end }, held) in ranges.drain(..) {
            for (start, end) in [(start, end.min(self.start)), (start.max(self.end), end)] {
                parts.extend((start < end).then_some((ByteRange { start, end }, held)));
            }
        }
        parts.sort_by_key(|(range, _)| range.start);
        for (range, mode) in parts {
            match ranges.last_mut() {
                Some((last, held)) if last.end == range.start && *held == mode => {
                    last.end = range.end;
                }
                _ => ranges.push((range, mode)),
            }
        }
    }

    /// Returns whether the two have a byte in common.
    pub fn overlaps(self, other: ByteRange) -> bool {
        self.start < other.end && other.start < self.end
    }
}

impl Held {
    /// Returns whether its holder may be using only parts of it.
    pub fn is_expanded(self) -> bool {
        matches!(self, Held::Range(ByteRange::EXPANDED, _))
    }
}

impl RangeMode {
    /// Returns whether an expanded lock of this mode includes a lock on a valid range.
    pub fn covers(self, range: ByteRange, mode: RangeMode) -> bool {
        let is_within = range.start < range.end && range.end <= ByteRange::EXPANDED.end;
        is_within && (self == mode || self == RangeMode::Exclusive)
    }

    /// Returns whether two holders cannot have overlapping ranges in these modes.
    pub fn conflicts_with(self, other: RangeMode) -> bool {
        self == RangeMode::Exclusive || other == RangeMode::Exclusive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_survives_its_text_form_and_no_prefix_of_it_is_the_same() {
        let lock = |scope| LeaseTarget::Lock {
            scope,
            dir: FileId(7),
        };
        let ranges = LeaseTarget::Ranges(FileId(9));
        for target in [lock(LockScope::Name), lock(LockScope::Entries), ranges] {
            let token = LockToken {
                path: DfsPath::parse("/a b/ü-c").unwrap(),
                target,
                id: LeaseId([0xab; 16]),
                fence: 41,
            };
            let text = token.to_text();
            assert_eq!(LockToken::parse(&text).unwrap(), token);
            for end in 0..text.len() {
                assert_ne!(LockToken::parse(&text[..end]).ok(), Some(token.clone()));
            }
            assert!(!format!("{token:?}").contains("abab"));
        }
        assert!(LockToken::parse("1-ü-ü-ü").is_err());
    }
}
