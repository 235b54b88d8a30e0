//! Finds out whether programs still use a mount that is detached and has no connection, as after
//! `umount -f -l`. Its superblock then lives on, and so does its entry in `/sys/class/bdi`.

use super::mount_table::Mounted;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

/// An unmount removes the entry just after it has ended the connection. It gets a second for that.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
const CHECKS_MAX: usize = 100;

pub(super) struct Superblock {
    entry: String,
    /// Tells the entry from that of a later mount with the same device number. `None`: there is no sysfs.
    inode: Option<u64>,
}

impl Superblock {
    /// Call it while the file system is mounted.
    pub(super) fn of(mounted: &Mounted) -> Superblock {
        let entry = format!("/sys/class/bdi/{}", mounted.device);
        let inode = inode_of(&entry);
        Superblock { entry, inode }
    }

    /// Returns false only if it is known to have ended with its connection, which needs sysfs.
    pub(super) async fn may_stay_in_use(&self) -> bool {
        if self.inode.is_none() {
            return true;
        }
        for _ in 0..CHECKS_MAX {
            if inode_of(&self.entry) != self.inode {
                return false;
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        true
    }
}

fn inode_of(path: &str) -> Option<u64> {
    std::fs::metadata(path).ok().map(|found| found.ino())
}
