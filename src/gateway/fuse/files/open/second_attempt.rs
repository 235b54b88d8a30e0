//! Serves the second attempt of a call, which the kernel makes after ESTALE. See `retries`.

use std::time::Duration;

use dfs_client::Reason;
use dfs_client::types::{FileId, Kind, Name};
use fuser::Errno;

use crate::attr::Stat;
use crate::errno::{self, Result};
use crate::files::retries::Lookup;
use crate::files::table::Files;
use crate::inodes::{Known, LookedUp};
use crate::kernel::Caller;

impl Files {
    /// Records that a request which has `arrived` then is answered with ESTALE.
    pub fn note_stale(&self, caller: &Caller, arrived: Duration, opens: bool) {
        (self.retries).expect(caller.pid, arrived, self.clock(), opens);
    }

    /// Looks a name up for the kernel.
    pub async fn look_up(&self, caller: &Caller, dir: FileId, name: &Name) -> Result<LookedUp> {
        let opens = match (self.retries).begin_lookup(caller.pid, self.clock(), (dir, name)) {
            Lookup::Plain if self.keeps_lookups() => {
                return Box::pin(self.look_up_and_keep(dir, name)).await;
            }
            Lookup::Plain => return self.plain_lookup(dir, name).await,
            Lookup::Found(stat) => return Ok(uncached(stat)),
            Lookup::Fresh { opens } => opens,
        };
        let known = self.inodes.told(dir, name);
        let is_dir = known.is_some_and(|it| it.stat.kind == Kind::Dir);
        // No listing may answer, and a rename must not expect the file that the kernel has seen earlier.
        self.inodes.expire_name(dir, name);
        if opens
            && !is_dir
            && let Some(found) = Box::pin(self.lookup_by_open(caller, dir, name)).await
        {
            return found.map(uncached);
        }
        let found = self.plain_lookup(dir, name).await;
        let stat = found.as_ref().ok().map(|it| it.known.stat.clone());
        self.retries
            .end_lookup(caller.pid, self.clock(), stat, None);
        found.map(|found| LookedUp {
            entry_ttl: Duration::ZERO,
            ..found
        })
    }

    /// Returns the attributes of a file, if the request that is being served has reached it by a lookup
    /// in the same system call. As on a local disk, it then acts on that file whatever has happened since.
    /// For an unknown thread, the lookup may have been another's: see `retries::shared`.
    pub fn just_looked_up(&self, id: FileId) -> Option<Stat> {
        let now = self.clock();
        let stat = Caller::with_current(|caller| self.retries.seen(caller.pid, now, id))??;
        (!self.inodes.is_name_cached(id, now)).then_some(stat)
    }

    /// Like [`just_looked_up`](Self::just_looked_up), for a change. That ends the call.
    pub fn take_looked_up(&self, id: FileId) -> Option<Stat> {
        let stat = self.just_looked_up(id)?;
        Caller::with_current(|caller| self.retries.end(caller.pid));
        Some(stat)
    }

    /// Records that the kernel is told to cache a name of this file.
    pub fn note_cached_name(&self, id: FileId) {
        self.retries.shared.lock().forget(id);
    }

    pub(super) async fn plain_lookup(&self, dir: FileId, name: &Name) -> Result<LookedUp> {
        let found = self.inodes.lookup(dir, name).await;
        let found = found.map_err(|error| errno::report("lookup", &error))?;
        found.ok_or(Errno::ENOENT)
    }

    /// Returns `None` unless an open shows that the name is free or a regular file.
    async fn lookup_by_open(
        &self,
        caller: &Caller,
        dir: FileId,
        name: &Name,
    ) -> Option<Result<Stat>> {
        let path = self.inodes.path(dir).ok()?.join(name).ok()?;
        let newest = match self.newest(self.open_at(&path)).await {
            Ok(newest) => Some(newest),
            Err(error) if error.is(Reason::NoSuchEntry) => None,
            Err(_) => return None,
        };
        // The response does not say whether another directory has taken the path.
        self.inodes.fetch(dir).await.ok()?;
        if self.inodes.path(dir).ok() != path.parent() {
            return None;
        }
        let stat = newest.as_ref().map(|it| it.stat.clone());
        self.retries
            .end_lookup(caller.pid, self.clock(), stat.clone(), newest);
        Some(stat.ok_or(Errno::ENOENT))
    }
}

fn uncached(stat: Stat) -> LookedUp {
    let ttl = Duration::ZERO;
    LookedUp {
        known: Known { stat, ttl },
        entry_ttl: ttl,
    }
}
