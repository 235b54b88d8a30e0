//! Pure: cached attributes and names. All times are those of the monotonic clock.
//!
//! 1. An answer is as old as the start of the request that brought it. Its age here and its time in
//!    the kernel's cache add up to at most [`MAX_AGE`].
//! 2. The reply to a request that was started before one of the mount's own changes had ended never
//!    replaces the result of that change, and the kernel may not cache it.

use super::listings::{Listed, Listings, Page};
use super::recent::Recent;
use crate::attr::Stat;
use dfs_client::limits::PAGE_ENTRIES_MAX;
use dfs_client::types::{FileId, Kind, Name};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

/// How old a successful lookup or stat may be, without `--strict`.
pub const MAX_AGE: Duration = Duration::from_secs(1);
/// Keys that each map keeps at least: what a hash table of 2^15 slots holds without growing.
const RECENT_KEYS: usize = 28_672;
/// A directory is listed after this many lookups that have needed a request, plus one for each
/// `ENTRIES_PER_REQUEST` entries. The listing then costs no more than those requests did.
const MISSES_MIN: usize = 4;
const ENTRIES_PER_REQUEST: usize = 32;

/// Attributes, and for how much longer they may be cached.
#[derive(Clone, Debug)]
pub struct Known {
    pub stat: Stat,
    pub ttl: Duration,
}

/// The result of a successful lookup.
#[derive(Clone, Debug)]
pub struct LookedUp {
    pub known: Known,
    /// For how much longer the name may be taken to refer to this file.
    pub entry_ttl: Duration,
}

/// What one of the mount's own changes has changed.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Subject {
    Attrs(FileId),
    /// See [`Cache::key`].
    Name(u64),
}

pub(super) struct Cache {
    /// [`MAX_AGE`], or zero with `--strict`.
    max_age: Duration,
    /// Each with the time at which it was true.
    attrs: Recent<FileId, (Stat, Duration)>,
    /// What the kernel was last told about a name (`None`: that it is free), and until when it may
    /// cache that.
    names: Recent<u64, (Option<FileId>, Duration)>,
    /// When the mount's latest change of each subject ended.
    changes: Recent<Subject, Duration>,
    /// No change that `changes` has dropped is later than the first time. The second replaces it when
    /// more are dropped.
    dropped_until: (Duration, Duration),
    /// Lookups in a directory that have needed a request since it was last listed for them.
    misses: Recent<FileId, usize>,
    hasher: RandomState,
    pub listings: Listings,
}

impl Cache {
    pub fn new(max_age: Duration) -> Cache {
        Cache {
            max_age,
            attrs: Recent::new(RECENT_KEYS),
            names: Recent::new(RECENT_KEYS),
            changes: Recent::new(RECENT_KEYS),
            dropped_until: (Duration::ZERO, Duration::ZERO),
            misses: Recent::new(RECENT_KEYS),
            hasher: RandomState::new(),
            listings: Listings::new(),
        }
    }

    /// Returns for how much longer something that was true at `at` may be cached.
    pub fn ttl(&self, at: Duration, now: Duration) -> Duration {
        self.max_age.saturating_sub(now.saturating_sub(at))
    }

    // --- reading ---

    /// Returns the attributes of a file, however old they are.
    pub fn attrs(&self, id: FileId, now: Duration) -> Option<Known> {
        let (stat, at) = self.attrs.get(&id)?;
        let stat = stat.clone();
        let ttl = self.ttl(*at, now);
        Some(Known { stat, ttl })
    }

    /// Like [`attrs`](Self::attrs), with the time at which they were true.
    pub fn dated_attrs(&self, id: FileId) -> Option<(Stat, Duration)> {
        self.attrs.get(&id).cloned()
    }

    /// Returns the files whose names or attributes the kernel may still use, some perhaps twice.
    pub fn in_use(&self, now: Duration) -> impl Iterator<Item = FileId> {
        let named =
            (self.names.iter()).filter_map(move |(_, (id, until))| id.filter(|_| now < *until));
        let young = (self.attrs.iter()).filter(move |(_, (_, at))| !self.ttl(*at, now).is_zero());
        named.chain(young.map(|(id, _)| *id))
    }

    /// Returns what the kernel was last told about a name and until when, if that is still known.
    pub fn name(&self, dir: FileId, name: &Name) -> Option<(Option<FileId>, Duration)> {
        self.names.get(&self.key(dir, name)).copied()
    }

    /// Looks a file up in its directory's listing, if that is young enough.
    pub fn lookup(&mut self, dir: FileId, name: &Name, now: Duration) -> Option<LookedUp> {
        let (stat, at) = self.listings.file(dir, name)?;
        // The kernel asks for a name that it has cached only to be sure: for `O_EXCL`, or after `ESTALE`.
        let is_forced = self.name(dir, name).is_some_and(|(_, until)| now < until);
        let is_usable = !is_forced && stat.kind != Kind::Symlink && !self.ttl(at, now).is_zero();
        if !is_usable || self.entry_changed(dir, name, stat.id, at) {
            return None;
        }
        let stat = stat.clone();
        Some(self.found(dir, name, stat, at, now))
    }

    /// Returns a page for a reader who has opened the directory at `opened`, and when it was validated.
    pub fn page(
        &self,
        dir: FileId,
        after: Option<&Name>,
        opened: Duration,
        now: Duration,
    ) -> Option<(Arc<Page>, Duration)> {
        let (page, at) = self.listings.page(dir, after)?;
        let is_current = at >= opened && !self.changed_since(Subject::Attrs(dir), at);
        // Otherwise `ls -l` would need a request for each subdirectory.
        let oldest = if page.has_dirs() { page.read_at } else { at };
        (is_current && !self.ttl(oldest, now).is_zero()).then_some((page, at))
    }

    /// Returns whether the mount has changed a name, or the file that had it, at or after `at`.
    pub fn entry_changed(&self, dir: FileId, name: &Name, id: FileId, at: Duration) -> bool {
        self.name_changed(dir, name, at) || self.attrs_changed(id, at)
    }

    pub fn attrs_changed(&self, id: FileId, at: Duration) -> bool {
        self.changed_since(Subject::Attrs(id), at)
    }

    pub fn name_changed(&self, dir: FileId, name: &Name, at: Duration) -> bool {
        self.changed_since(Subject::Name(self.key(dir, name)), at)
    }

    fn changed_since(&self, subject: Subject, at: Duration) -> bool {
        match self.changes.get(&subject) {
            Some(changed) => *changed >= at,
            None => !self.dropped_until.0.is_zero() && self.dropped_until.0 >= at,
        }
    }

    // --- replies to reads ---

    /// Takes attributes that were true at `at`, and returns the best that are known now.
    pub fn learn(&mut self, stat: Stat, at: Duration, now: Duration) -> Known {
        if stat.kind == Kind::Dir {
            self.listings.validate(stat.id, stat.version, at);
        }
        let is_superseded = self.changed_since(Subject::Attrs(stat.id), at)
            || (self.attrs.get(&stat.id)).is_some_and(|(_, cached)| *cached > at);
        if is_superseded {
            let cached = self.attrs(stat.id, now);
            let ttl = Duration::ZERO;
            return (cached.filter(|known| !known.ttl.is_zero())).unwrap_or(Known { stat, ttl });
        }
        self.attrs.insert(stat.id, (stat.clone(), at));
        let ttl = self.ttl(at, now);
        Known { stat, ttl }
    }

    /// Like [`learn`](Self::learn), for a file that had this name at `at`.
    pub fn found(
        &mut self,
        dir: FileId,
        name: &Name,
        stat: Stat,
        at: Duration,
        now: Duration,
    ) -> LookedUp {
        let entry_ttl = if self.name_changed(dir, name, at) {
            Duration::ZERO
        } else {
            self.ttl(at, now)
        };
        let known = self.learn(stat, at, now);
        LookedUp { known, entry_ttl }
    }

    /// Like [`found`](Self::found), for an entry of a page that was validated at `at`.
    pub fn listed(
        &mut self,
        dir: FileId,
        page: &Page,
        at: Duration,
        entry: &Listed,
        now: Duration,
    ) -> LookedUp {
        let stat = entry.stat.clone();
        match stat.kind {
            _ if entry.is_bare => {
                let cached = self.attrs(stat.id, now);
                let ttl = Duration::ZERO;
                let known = cached.unwrap_or(Known { stat, ttl });
                let entry_ttl = ttl;
                LookedUp { known, entry_ttl }
            }
            Kind::Dir => self.found(dir, &entry.name, stat, page.read_at, now),
            _ => self.found(dir, &entry.name, stat, at, now),
        }
    }

    /// Notes what the kernel is told about a name, and until when it may cache that.
    pub fn told(&mut self, dir: FileId, name: &Name, id: Option<FileId>, until: Duration) {
        self.names.insert(self.key(dir, name), (id, until));
    }

    /// Counts a lookup of a file in `dir` that has needed a request. Returns true if it is time to list
    /// the directory instead.
    pub fn count_miss(&mut self, dir: &Stat) -> bool {
        let misses = self.misses.remove(&dir.id).unwrap_or(0) + 1;
        let entries = (dir.entries as usize).min(PAGE_ENTRIES_MAX);
        let is_due = misses >= MISSES_MIN + entries / ENTRIES_PER_REQUEST;
        if !is_due {
            self.misses.insert(dir.id, misses);
        }
        is_due && !self.max_age.is_zero()
    }

    // --- the mount's own changes ---

    /// Notes a change of a file, with its resulting attributes if they are exactly known.
    pub fn change(&mut self, id: FileId, stat: Option<Stat>, now: Duration) {
        let cached = self.attrs.remove(&id);
        // The replies to two changes may arrive in any order.
        let is_latest = |new: &Stat| {
            cached
                .as_ref()
                .is_none_or(|(old, _)| old.ctime <= new.ctime)
        };
        if let Some(stat) = stat.filter(is_latest) {
            self.attrs.insert(id, (stat, now));
        }
        self.note(Subject::Attrs(id), now);
    }

    /// Notes a change of some attributes. The others are no younger than before.
    pub fn amend(&mut self, id: FileId, now: Duration, change: impl FnOnce(&mut Stat)) {
        if let Some((stat, _)) = self.attrs.get_mut(&id) {
            change(stat);
        }
        self.note(Subject::Attrs(id), now);
    }

    /// Notes that a name may refer to something else now.
    pub fn change_name(&mut self, dir: FileId, name: &Name, now: Duration) {
        let key = self.key(dir, name);
        self.names.remove(&key);
        self.note(Subject::Name(key), now);
    }

    fn note(&mut self, subject: Subject, now: Duration) {
        if self.changes.insert(subject, now) {
            self.dropped_until = (self.dropped_until.1, now);
        }
    }

    /// A collision costs a request, since every change checks the ids that it expects.
    fn key(&self, dir: FileId, name: &Name) -> u64 {
        self.hasher.hash_one((dir, name))
    }
}

#[cfg(test)]
mod tests {
    use super::super::listings::tests::{name, page};
    use super::*;

    const DIR: FileId = FileId(2);
    const FILE: FileId = FileId(b'z' as u64);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn sized(size: u64) -> Stat {
        let bare = Stat::bare(FILE, Kind::File);
        Stat { size, ..bare }
    }

    fn with_listing(max_age: Duration) -> Cache {
        let mut cache = Cache::new(max_age);
        cache.listings.insert(DIR, &page(None, &["z"], 5, ms(100)));
        cache
    }

    #[test]
    fn the_age_counts_from_the_start_of_the_request() {
        let mut cache = with_listing(MAX_AGE);
        let found = cache.lookup(DIR, &name("z"), ms(400)).unwrap();
        assert_eq!((found.entry_ttl, found.known.ttl), (ms(700), ms(700)));
        assert!(cache.lookup(DIR, &name("z"), ms(1_100)).is_none());
        assert_eq!(cache.learn(sized(1), ms(2_000), ms(2_300)).ttl, ms(700));
    }

    #[test]
    fn a_listing_does_not_answer_for_a_name_that_the_kernel_has_cached() {
        let mut cache = with_listing(MAX_AGE);
        cache.told(DIR, &name("z"), Some(FILE), ms(500));
        assert!(cache.lookup(DIR, &name("z"), ms(400)).is_none());
        assert!(cache.lookup(DIR, &name("z"), ms(600)).is_some());
    }

    #[test]
    fn a_strict_mount_answers_nothing_from_a_cache() {
        let mut cache = with_listing(Duration::ZERO);
        assert!(cache.lookup(DIR, &name("z"), ms(100)).is_none());
        assert!(cache.page(DIR, None, ms(100), ms(100)).is_none());
        assert!(cache.learn(sized(1), ms(100), ms(100)).ttl.is_zero());
    }

    #[test]
    fn a_late_reply_does_not_undo_an_own_change() {
        let mut cache = Cache::new(MAX_AGE);
        cache.change(FILE, Some(sized(2)), ms(200));
        assert_eq!(cache.learn(sized(1), ms(100), ms(300)).stat.size, 2);
        cache.change(FILE, None, ms(400));
        assert!(cache.learn(sized(2), ms(350), ms(500)).ttl.is_zero());
        assert!(cache.attrs(FILE, ms(500)).is_none());
        assert!(!cache.learn(sized(3), ms(450), ms(500)).ttl.is_zero());
    }

    #[test]
    fn a_change_that_is_no_longer_remembered_still_counts() {
        let mut cache = Cache::new(MAX_AGE);
        cache.change(FILE, None, ms(200));
        for other in 0..2 * RECENT_KEYS as u64 {
            cache.change(FileId(1_000 + other), None, ms(300));
        }
        assert!(cache.changes.get(&Subject::Attrs(FILE)).is_none());
        assert!(cache.learn(sized(1), ms(100), ms(400)).ttl.is_zero());
    }

    #[test]
    fn a_listing_does_not_answer_for_what_the_mount_has_changed() {
        let mut cache = with_listing(MAX_AGE);
        cache.change_name(DIR, &name("other"), ms(200));
        assert!(cache.lookup(DIR, &name("z"), ms(300)).is_some());
        cache.change_name(DIR, &name("z"), ms(200));
        assert!(cache.lookup(DIR, &name("z"), ms(300)).is_none());
        let mut cache = with_listing(MAX_AGE);
        cache.change(FILE, None, ms(200));
        assert!(cache.lookup(DIR, &name("z"), ms(300)).is_none());
    }

    #[test]
    fn a_reader_gets_only_a_listing_that_was_validated_after_its_open() {
        let mut cache = with_listing(MAX_AGE);
        assert!(cache.page(DIR, None, ms(200), ms(300)).is_none());
        cache.listings.validate(DIR, 5, ms(200));
        assert!(cache.page(DIR, None, ms(200), ms(300)).is_some());
        cache.amend(DIR, ms(250), |_| {});
        assert!(cache.page(DIR, None, ms(200), ms(300)).is_none());
    }
}
