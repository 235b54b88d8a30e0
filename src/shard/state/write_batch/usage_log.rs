//! Pure: how one operation has changed the usage of quotas. `quotas::enforce` checks it.

use crate::schema::quotas::DirQuota;
use bytes::Bytes;
use dfs_core::types::{Uid, Usage};

/// The net changes of one operation.
#[derive(Debug, Default)]
pub(crate) struct UsageLog {
    pub dirs: Vec<(DirQuota, Usage)>,
    /// Only the owners who have a limit.
    pub owners: Vec<(Uid, Usage)>,
    /// Rows that the current request has read to find their owners.
    pub entries_read: u64,
    /// The operation removes something, and is accepted even if that moves usage to another user.
    pub is_removal: bool,
    pub written: Option<WrittenName>,
}

/// The name to which an operation writes or uploads.
#[derive(Debug)]
pub(crate) struct WrittenName {
    /// The key prefix of its uploads.
    pub uploads: Bytes,
    /// The key of the upload that grows; `None` for a commit.
    pub growing: Option<Bytes>,
    /// The charged user and the size of the file that this upload may replace.
    pub replaced: Option<(Uid, u64)>,
}

impl UsageLog {
    /// Starts a request.
    pub fn reset(&mut self) {
        self.entries_read = 0;
        self.clear();
    }

    /// Starts an operation.
    pub fn clear(&mut self) {
        self.dirs.clear();
        self.owners.clear();
        self.is_removal = false;
        self.written = None;
    }

    /// Notes a change below these directories.
    pub fn add_to_dirs(&mut self, quotas: &[DirQuota], change: Usage) {
        for quota in quotas {
            add(&mut self.dirs, *quota, change);
        }
    }

    pub fn add_to_owner(&mut self, owner: Uid, change: Usage) {
        add(&mut self.owners, owner, change);
    }
}

fn add<K: PartialEq>(changes: &mut Vec<(K, Usage)>, key: K, change: Usage) {
    match changes.iter_mut().find(|(known, _)| *known == key) {
        Some((_, sum)) => *sum += change,
        None => changes.push((key, change)),
    }
}
