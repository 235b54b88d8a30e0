//! Opens a file that the caller has not reached by its name, but by a handle or through `/proc/PID/fd`.
//!
//! Samba looks a file up with `O_PATH`, which the mount does not see, and then reads its attributes and
//! opens it through `/proc`. Another client may replace the file in between, and the cluster then no longer
//! serves it. So on the kind of mount that Samba uses, each lookup keeps the version that it has found.

use dfs_client::types::{FileId, Kind, Name};
use dfs_client::{Code, Error, Reason};
use fuser::Errno;

use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::files::retries::Newest;
use crate::files::table::Files;
use crate::inodes::LookedUp;
use crate::kernel::Caller;

/// Attempts of a lookup. Each further one needs another client to have replaced the file in between.
const LOOKUPS_MAX: usize = 4;

impl Files {
    /// Returns whether each lookup keeps the version that it has found.
    pub fn keeps_lookups(&self) -> bool {
        self.inodes.options.strict && self.inodes.ids.kernel_checks
    }

    /// Opens the newest version of a file wherever it is, or the kept one if it is gone.
    pub(super) async fn open_without_name(&self, caller: &Caller, id: FileId) -> Result<Newest> {
        let error = match self.newest(self.open_by_id(id)).await {
            Ok(newest) => return Ok(newest),
            Err(error) => error,
        };
        if self.kept_stat(id, &error).is_some()
            && let Some(kept) = self.retries.shared.lock().take_version(self.clock(), id)
        {
            return Ok(kept);
        }
        if caller.is_nfsd && error.code == Code::NotFound {
            return Err(Errno::ESTALE);
        }
        Err(errno::report("open", &error))
    }

    /// Returns the attributes that a recent lookup has kept, if `error` shows that the file is gone.
    pub fn kept_stat(&self, id: FileId, error: &Error) -> Option<Stat> {
        let is_gone = error.is(Reason::NoSuchEntry) || error.is(Reason::StalePath);
        if !is_gone || !self.keeps_lookups() {
            return None;
        }
        self.retries.shared.lock().stat(self.clock(), id)
    }

    /// Looks a name up, and keeps the version of a regular file for a second.
    pub(super) async fn look_up_and_keep(&self, dir: FileId, name: &Name) -> Result<LookedUp> {
        let mut attempts = 1;
        loop {
            let found = self.plain_lookup(dir, name).await?;
            let stat = &found.known.stat;
            let path = self.inodes.path(dir).and_then(|dir| dir.join(name));
            let (Kind::File, Ok(path)) = (stat.kind, path) else {
                return Ok(found);
            };
            match self.newest(self.open_at(&path)).await {
                Ok(newest) if newest.stat.id == stat.id => {
                    self.retries.shared.lock().keep(self.clock(), newest);
                    return Ok(found);
                }
                Err(error) if error.code != Code::NotFound => return Ok(found),
                _ if attempts == LOOKUPS_MAX => return Ok(found),
                _ => attempts += 1,
            }
        }
    }
}
