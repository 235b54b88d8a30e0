//! Pure: formats the lock on an entry for `dfs stat`.

use crate::output::entry::time;
use crate::output::text::Time;
use dfs_client::AccountNames;
use dfs_core::types::{Uid, WallTime};
use dfs_proto::{Held, LockInfo, LockScope};
use serde::Serialize;
use std::fmt;

/// A lock as text and as JSON. It never has the token.
#[derive(Clone, Debug, Serialize)]
pub struct ShownLock {
    holder: String,
    uid: Uid,
    fence: u64,
    #[serde(serialize_with = "time")]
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
        match self.on_parent {
            true => f.write_str(" (with its directory)"),
            false => Ok(()),
        }
    }
}
