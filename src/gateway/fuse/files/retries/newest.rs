//! What an open has found, which its second attempt can use.

use std::time::Duration;

use dfs_client::FileHandle;

use crate::attr::Stat;

/// A version that was the newest when it was asked for.
pub struct Newest {
    pub handle: FileHandle,
    pub stat: Stat,
    pub asked: Duration,
}
