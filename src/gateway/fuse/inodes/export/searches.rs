//! The file ids that wait for a scan of the export, and what scans have found of them.

use crate::inodes::recent::Recent;
use dfs_client::types::{DfsPath, FileId};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// Ids that wait for a scan, and results that are kept at least. Further ids wait for the next scan.
const WANTED_MAX: usize = 4_096;
/// How long the result of a scan is used. NFS clients repeat a request within 15 s.
const RESULT_VALID_FOR: Duration = Duration::from_secs(30);

/// The ids that wait for a scan, and what scans have found.
#[derive(Default)]
pub struct Searches {
    state: Mutex<State>,
    /// Notified when an id is wanted.
    pub is_wanted: Arc<Notify>,
    /// Notified when a wanted id is found, and at the end of a scan.
    pub changed: Notify,
}

struct State {
    wanted: BTreeSet<FileId>,
    /// Each with the time at which it was found or missed.
    results: Recent<FileId, (Option<DfsPath>, Duration)>,
}

/// What the scans say about an id.
pub enum Progress {
    Found(DfsPath),
    Missing,
    Pending,
}

impl Default for State {
    fn default() -> State {
        State {
            wanted: BTreeSet::new(),
            results: Recent::new(WANTED_MAX),
        }
    }
}

impl Searches {
    /// Returns a recent result other than the paths that were `tried`, or else asks for a scan.
    pub fn poll(&self, id: FileId, tried: &[DfsPath], now: Duration) -> Progress {
        let mut state = self.state.lock();
        let result = state.results.get(&id);
        match result.filter(|(_, at)| now < *at + RESULT_VALID_FOR) {
            Some((None, _)) => return Progress::Missing,
            Some((Some(path), _)) if !tried.contains(path) => return Progress::Found(path.clone()),
            _ => {}
        }
        if state.wanted.len() < WANTED_MAX {
            state.wanted.insert(id);
        }
        self.is_wanted.notify_one();
        Progress::Pending
    }

    /// Returns the ids that wait for a scan.
    pub fn wanted(&self) -> BTreeSet<FileId> {
        self.state.lock().wanted.clone()
    }

    /// Records that a scan has come to an entry.
    pub fn saw(&self, id: FileId, path: &DfsPath, now: Duration) {
        let mut state = self.state.lock();
        if state.wanted.remove(&id) {
            state.results.insert(id, (Some(path.clone()), now));
            self.changed.notify_waiters();
        }
    }

    /// Ends a scan that has `missed` these ids. Those that came later are looked up in the index again.
    pub fn finish(&self, missed: &BTreeSet<FileId>, now: Duration) {
        let mut state = self.state.lock();
        for id in std::mem::take(&mut state.wanted).intersection(missed) {
            state.results.insert(*id, (None, now));
        }
        self.changed.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_scan_that_has_started_later_shows_that_a_file_is_missing() {
        let searches = Searches::default();
        let now = Duration::ZERO;
        searches.poll(FileId(7), &[], now);
        let wanted = searches.wanted();
        searches.poll(FileId(8), &[], now);
        searches.finish(&wanted, now);
        assert!(matches!(
            searches.poll(FileId(7), &[], now),
            Progress::Missing
        ));
        assert!(matches!(
            searches.poll(FileId(8), &[], now),
            Progress::Pending
        ));
        let later = searches.poll(FileId(7), &[], RESULT_VALID_FOR);
        assert!(matches!(later, Progress::Pending));
    }
}
