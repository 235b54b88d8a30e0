//! Pure: the permissions that the kernel was last given for each file, on a mount where it checks them.

use super::cache::MAX_AGE;
use super::recent::Recent;
use crate::attr::Stat;
use dfs_client::access::Acl;
use dfs_client::types::{FileId, Gid, Kind, Uid};
use std::time::Duration;

/// Files that are remembered at least, at about 60 bytes each.
const FILES: usize = 1 << 15;

/// How long an open may take from the kernel's check of its caller to its arrival at the mount. Both are
/// steps of one system call, which does not sleep in between.
const CHECK_AGE_MAX: Duration = Duration::from_millis(500);

/// The mode, the owner, the group and the access ACL.
type Permissions = (u16, Uid, Gid, Option<Acl>);

/// The permissions of each file, and until when an open may arrive that was checked against others.
pub(super) struct ShownPermissions {
    files: Recent<FileId, (Permissions, Duration)>,
    /// When `files` has last dropped keys. Those that it drops next were shown before.
    dropped_at: Option<Duration>,
    /// That time for a file that is not remembered.
    forgotten_until: Duration,
}

impl ShownPermissions {
    pub fn new() -> ShownPermissions {
        ShownPermissions {
            files: Recent::new(FILES),
            dropped_at: None,
            forgotten_until: Duration::ZERO,
        }
    }

    /// Records that another process has given the kernel permissions until now.
    pub fn forget_all(&mut self, now: Duration) {
        self.forgotten_until = now + MAX_AGE + CHECK_AGE_MAX;
    }

    /// Records that the kernel gets these attributes now, or drops those that it has. Returns until
    /// when an open may still arrive that it has checked against other permissions.
    pub fn show(&mut self, stat: &Stat, now: Duration) -> Duration {
        if stat.kind != Kind::File {
            return Duration::ZERO;
        }
        let permissions = (stat.mode, stat.uid, stat.gid, stat.acls.access.clone());
        let until = match self.files.get(&stat.id) {
            None => self.forgotten_until,
            Some((shown, until)) if *shown == permissions => *until,
            Some(_) => now + CHECK_AGE_MAX,
        };
        if self.files.insert(stat.id, (permissions, until))
            && let Some(shown_at) = self.dropped_at.replace(now)
        {
            self.forgotten_until = shown_at + MAX_AGE + CHECK_AGE_MAX;
        }
        until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_permissions_delays_an_open() {
        let mut shown = ShownPermissions::new();
        let mut show = |mode, size, ms| {
            let stat = Stat {
                mode,
                size,
                ..Stat::bare(FileId(7), Kind::File)
            };
            shown.show(&stat, Duration::from_millis(ms)).as_millis()
        };
        assert_eq!([show(0o644, 1, 0), show(0o644, 2, 10)], [0, 0]);
        assert_eq!([show(0o600, 2, 100), show(0o600, 2, 400)], [600, 600]);
        assert_eq!([show(0o600, 2, 700), show(0o644, 2, 800)], [600, 1_300]);
    }

    #[test]
    fn a_flood_of_other_files_hides_no_change() {
        let mut shown = ShownPermissions::new();
        let mut show = |id| shown.show(&Stat::bare(FileId(id), Kind::File), Duration::ZERO);
        (0..3 * FILES as u64).for_each(|id| _ = show(id));
        assert!(show(0) > MAX_AGE);
    }
}
