//! The offsets in a directory for the NFS server. It opens the directory again for each request, and its
//! clients continue after a restart or on another machine. So an offset is a hash of the name before it.

use super::offsets::FIRST_ENTRY;
use super::state::Namespace;
use crate::errno::{self, Result};
use dfs_client::limits::PAGE_ENTRIES_MAX;
use dfs_client::types::{ChunkHash, FileId, Name};

impl Namespace {
    /// Returns the offset at which a listing continues after a name.
    pub(super) fn give_cookie(&self, dir: FileId, name: &Name) -> u64 {
        let cookie = cookie_of(name);
        self.cookies.lock().insert((dir, cookie), name.clone());
        cookie
    }

    /// Returns the name of a cookie. `None`: the listing starts from the beginning. It also does so if
    /// the name was removed and is forgotten, since repeated entries do less harm than missing ones.
    pub(super) async fn name_of_cookie(&self, dir: FileId, cookie: u64) -> Result<Option<Name>> {
        let known = self.cookies.lock().get(&(dir, cookie)).cloned();
        if cookie <= FIRST_ENTRY || known.is_some() {
            return Ok(known);
        }
        let mut after = None;
        loop {
            let page = self
                .inodes
                .fetch_page(dir, after.as_ref(), PAGE_ENTRIES_MAX);
            let page = page.await.map_err(|e| errno::report("readdir", &e))?;
            let mut names = page.entries.iter().map(|entry| &entry.name);
            let found = names.find(|name| cookie_of(name) == cookie);
            if found.is_some() || !page.more {
                return Ok(found.cloned());
            }
            after = page.entries.last().map(|entry| entry.name.clone());
        }
    }
}

/// The result is a valid `off_t` beyond the offsets of `.` and `..`.
fn cookie_of(name: &Name) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = ChunkHash::of(name.as_bytes()).0;
    (u64::from_le_bytes([a, b, c, d, e, f, g, h]) >> 1).max(FIRST_ENTRY + 1)
}
