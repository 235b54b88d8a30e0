//! The JSON forms of locks: as their holder gets them, and as others see them.

use crate::lock_token;
use crate::timestamp::{Time, time};
use dfs_client::{AccountNames, Client, HeldLock};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ReadLevel, Uid, WallTime};
use dfs_proto::delegation::DelegationMode;
use dfs_proto::{Held, ListedKind, ListedLease, LockInfo, LockScope, RangeMode};
use serde::Serialize;
use std::fmt;
use utoipa::ToSchema;

/// A lock that the caller holds.
#[derive(Serialize, ToSchema)]
#[schema(as = Lock)]
pub struct LockJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    /// The secret that changes the locked path, and renews and releases the lock.
    token: String,
    /// Every later lock on the same path has a higher one.
    fence: u64,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    expires: WallTime,
}

impl<'a> LockJson<'a> {
    pub fn new(path: &'a DfsPath, held: &HeldLock) -> Self {
        LockJson {
            path,
            token: lock_token::to_text(&held.tokens()),
            fence: held.fence(),
            expires: held.expires(),
        }
    }
}

/// A lock as others see it, without its token.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ShownLock {
    holder: String,
    #[schema(value_type = u32)]
    uid: Uid,
    fence: u64,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    expires: WallTime,
    /// The lock is on the entries of the path's directory.
    on_parent: bool,
}

impl ShownLock {
    /// `asked` is the scope in which the lock protects the path.
    pub fn new(lock: LockInfo, asked: LockScope, names: &AccountNames, now: WallTime) -> Self {
        let remaining_ms = i64::try_from(lock.remaining_ms).unwrap_or(i64::MAX);
        ShownLock {
            holder: names.user(lock.holder).into_owned(),
            uid: lock.holder,
            fence: lock.fence,
            expires: WallTime(now.0.saturating_add(remaining_ms)),
            on_parent: lock.held != Held::Lock(asked),
        }
    }
}

impl fmt::Display for ShownLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ShownLock { holder, fence, .. } = self;
        let expires = Time::exact(self.expires);
        write!(f, "by {holder}, fence {fence}, until {expires}")?;
        if self.on_parent {
            f.write_str(" (with its directory)")
        } else {
            Ok(())
        }
    }
}

/// Returns the locks that [`locks_on`] asks for, for one path.
pub fn lock_scopes(path: &DfsPath) -> Vec<(DfsPath, LockScope)> {
    let name = (!path.is_root()).then_some(LockScope::Name);
    let scopes = [LockScope::Entries].into_iter().chain(name);
    scopes.map(|scope| (path.clone(), scope)).collect()
}

/// Returns the lock on each path: that on a directory's entries, or else that on the name. It asks
/// for both without knowing the kind of the entry, so that it can run beside the stat.
pub async fn locks_on(
    client: &Client,
    names: &mut AccountNames,
    paths: &[DfsPath],
    level: ReadLevel,
    now: WallTime,
) -> Result<Vec<Option<ShownLock>>> {
    let mut indices = Vec::new();
    let mut asked = Vec::new();
    for (index, path) in paths.iter().enumerate() {
        asked.extend(lock_scopes(path));
        indices.resize(asked.len(), index);
    }
    let found = client.locks().holders(&asked, level).await?;
    let mut shown = vec![None; paths.len()];
    for ((index, (_, scope)), lock) in indices.into_iter().zip(asked).zip(found) {
        if let (Some(lock), None) = (lock, &shown[index]) {
            // Any known group will do: only the user's name is needed.
            names
                .learn(client, lock.holder, client.who_am_i().group.0)
                .await?;
            shown[index] = Some(ShownLock::new(lock, scope, names, now));
        }
    }
    Ok(shown)
}

/// A path that is no longer locked.
#[derive(Serialize, ToSchema)]
pub struct Unlocked<'a> {
    pub path: &'a str,
}

/// The document of `dfs lock ls`.
#[derive(Serialize)]
pub struct LocksJson<'a> {
    pub path: &'a DfsPath,
    pub locks: Vec<ListedLockJson<'a>>,
    /// There are more than the limit.
    pub truncated: bool,
}

/// A lock, a locked range or a delegation, without its token.
#[derive(Serialize)]
pub struct ListedLockJson<'a> {
    pub path: &'a DfsPath,
    /// `name`, `entries`, `range` or `delegation`.
    pub kind: &'static str,
    /// `exclusive` or `shared`; of a delegation, `read` or `write`.
    pub mode: &'static str,
    /// The first byte of a range.
    pub start: Option<u64>,
    /// The last byte of a range; `null` if it has no end.
    pub end: Option<u64>,
    pub holder: String,
    uid: Uid,
    fence: u64,
    #[serde(serialize_with = "time")]
    expires: WallTime,
}

impl<'a> ListedLockJson<'a> {
    pub fn new(
        path: &'a DfsPath,
        lease: &ListedLease,
        names: &AccountNames,
        now: WallTime,
    ) -> Self {
        /// The highest offset in a file, with which `fcntl` means "to the end".
        const OFFSET_MAX: u64 = u64::MAX / 2;
        let (kind, mode, range) = match lease.kind {
            ListedKind::Lock(Held::Lock(LockScope::Name)) => ("name", "exclusive", None),
            ListedKind::Lock(Held::Lock(LockScope::Entries)) => ("entries", "exclusive", None),
            ListedKind::Lock(Held::Range(it, RangeMode::Shared)) => ("range", "shared", Some(it)),
            ListedKind::Lock(Held::Range(it, RangeMode::Exclusive)) => {
                ("range", "exclusive", Some(it))
            }
            ListedKind::Delegation(DelegationMode::Read) => ("delegation", "read", None),
            ListedKind::Delegation(DelegationMode::Write) => ("delegation", "write", None),
        };
        let last = range.map(|it| it.end.saturating_sub(1));
        ListedLockJson {
            path,
            kind,
            mode,
            // A mount keeps an `flock`, which covers the whole file, beyond the highest offset.
            start: range.map(|it| if it.start > OFFSET_MAX { 0 } else { it.start }),
            end: last.filter(|last| *last < OFFSET_MAX),
            holder: names.user(lease.holder).into_owned(),
            uid: lease.holder,
            fence: lease.fence,
            expires: WallTime(now.0.saturating_add_unsigned(lease.remaining_ms)),
        }
    }
}
