//! Second attempts of threads that the mount cannot tell apart, because they have no pid here.
//!
//! For a while after one of them got ESTALE, all their lookups ask the cluster, and the kernel caches
//! none. So each of their calls by name begins with a lookup, and whatever the latest lookup has found
//! of the same file was at the path during that call. A call falls back on that if the file is gone.

use std::collections::HashMap;
use std::time::Duration;

use dfs_client::types::FileId;

use super::newest::Newest;
use crate::attr::Stat;

/// How long after an ESTALE any lookup may belong to the second attempt.
const EXPECTED_FOR: Duration = Duration::from_secs(1);
/// How long the request that follows a lookup may take to use its result.
const FOUND_FOR: Duration = Duration::from_secs(1);
/// The files that are remembered, and the concurrent opens of each. Further ones can get ESTALE.
const FILES_MAX: usize = 1_024;
const OPENS_MAX: usize = 32;

/// What the lookups of unknown threads have found since the last ESTALE.
#[derive(Default)]
pub struct SharedRetries {
    expected_until: Duration,
    /// What was found counts even while no second attempt is expected.
    kept_until: Duration,
    found: HashMap<FileId, Found>,
}

struct Found {
    stat: Stat,
    /// When the latest lookup asked.
    asked: Duration,
    /// That version, once for each lookup.
    versions: Vec<Newest>,
}

impl SharedRetries {
    pub fn expect(&mut self, now: Duration) {
        self.drop_expired(now);
        self.expected_until = now + EXPECTED_FOR;
    }

    pub fn is_expected(&self, now: Duration) -> bool {
        now < self.expected_until
    }

    /// Records what a lookup has found, with the version if it has opened the file.
    pub fn record(&mut self, now: Duration, stat: Stat, newest: Option<Newest>) {
        let asked = newest.as_ref().map_or(now, |it| it.asked);
        if self.found.len() >= FILES_MAX && !self.found.contains_key(&stat.id) {
            return;
        }
        let found = self.found.entry(stat.id).or_insert_with(|| Found {
            stat: stat.clone(),
            asked,
            versions: Vec::new(),
        });
        if found.stat != stat {
            if asked < found.asked {
                return;
            }
            found.stat = stat;
            found.versions.clear();
        }
        found.asked = found.asked.max(asked);
        found.versions.extend(newest);
        if found.versions.len() > OPENS_MAX {
            found.versions.remove(0);
        }
    }

    /// Like [`record`](Self::record), for a lookup that belongs to no second attempt.
    pub fn keep(&mut self, now: Duration, newest: Newest) {
        self.kept_until = now + FOUND_FOR;
        if self.found.len() >= FILES_MAX {
            let oldest = self.found.iter().min_by_key(|(_, it)| it.asked);
            let oldest = oldest.map_or(newest.stat.id, |(id, _)| *id);
            self.found.remove(&oldest);
        }
        self.record(now, newest.stat.clone(), Some(newest));
    }

    /// Forgets a file whose name the kernel is about to cache. A call can then reach it without a lookup.
    pub fn forget(&mut self, id: FileId) {
        self.found.remove(&id);
    }

    pub fn stat(&mut self, now: Duration, id: FileId) -> Option<Stat> {
        Some(self.valid(now, id)?.stat.clone())
    }

    pub fn take_version(&mut self, now: Duration, id: FileId) -> Option<Newest> {
        self.valid(now, id)?.versions.pop()
    }

    fn valid(&mut self, now: Duration, id: FileId) -> Option<&mut Found> {
        let is_expected = self.is_expected(now) || now < self.kept_until;
        (self.found.get_mut(&id)).filter(|it| is_expected && now < it.asked + FOUND_FOR)
    }

    pub fn drop_expired(&mut self, now: Duration) {
        let is_expected = self.is_expected(now) || now < self.kept_until;
        (self.found).retain(|_, it| is_expected && now < it.asked + FOUND_FOR);
    }
}
