//! Pure: decides when to ask for a delegation, and for which directory.

use dfs_core::types::DfsPath;
use dfs_proto::delegation::{Declined, RECALL_BACKOFF_MS};
use std::collections::VecDeque;
use std::time::Duration;

/// Requests in a row after which a delegation is worth its own requests and log entries.
pub(super) const REQUESTS_MIN: u64 = 16;
/// A longer pause between two requests ends the row. Programs that poll once a second get none.
const PAUSE_MAX: Duration = Duration::from_millis(750);
/// For how long a declined directory is not asked for again.
const DECLINED_FOR: Duration = Duration::from_millis(RECALL_BACKOFF_MS / 3);
/// Declined directories that are remembered. Each request outside a delegation scans them.
const DECLINED_MAX: usize = 128;

/// The recent requests that a delegation of one mode would have saved.
#[derive(Default)]
pub(super) struct Demand {
    /// Their lowest common directory, and their number.
    row: Option<(DfsPath, u64)>,
    last_request: Duration,
    /// Each with the time until which it applies; the newest first.
    declined: VecDeque<(DfsPath, Declined, Duration)>,
}

impl Demand {
    /// Counts a request in `dir`. Returns a directory if it is time to ask for it. It includes the
    /// directories that are `held` if possible, so that one delegation grows with the work.
    pub fn count<'a>(
        &mut self,
        dir: &DfsPath,
        held: impl Iterator<Item = &'a DfsPath>,
        now: Duration,
    ) -> Option<DfsPath> {
        self.declined.retain(|(.., until)| now < *until);
        if self.is_declined(dir) {
            return None;
        }
        let row = self
            .row
            .take()
            .filter(|_| now < self.last_request + PAUSE_MAX);
        self.last_request = now;
        let (common, count) = match row {
            Some((common, count)) => (common_dir(common, dir), count + 1),
            None => (dir.clone(), 1),
        };
        if count < REQUESTS_MIN {
            self.row = Some((common, count));
            return None;
        }
        let top = held.fold(common, common_dir);
        let above = (top.depth()..dir.depth()).filter_map(|depth| dir.ancestor(depth));
        above
            .chain([dir.clone()])
            .find(|candidate| !self.is_declined(candidate))
    }

    pub fn decline(&mut self, dir: DfsPath, scope: Declined, now: Duration) {
        self.declined.push_front((dir, scope, now + DECLINED_FOR));
        self.declined.truncate(DECLINED_MAX);
    }

    fn is_declined(&self, dir: &DfsPath) -> bool {
        self.declined.iter().any(|(declined, scope, _)| {
            declined.is_at_or_below(dir)
                || *scope == Declined::Subtree && dir.is_at_or_below(declined)
        })
    }
}

/// Returns the lowest directory that is at or above both.
pub(super) fn common_dir(one: DfsPath, other: &DfsPath) -> DfsPath {
    let mut upwards = std::iter::successors(Some(one), DfsPath::parent);
    upwards
        .find(|dir| other.is_at_or_below(dir))
        .unwrap_or_else(DfsPath::root)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> DfsPath {
        DfsPath::parse(text).unwrap()
    }

    /// Alternates between two directories, and returns the first that is asked for.
    fn ask(demand: &mut Demand, held: &[DfsPath], pause: Duration) -> Option<DfsPath> {
        let dirs = [path("/a/b/c"), path("/a/d/e")];
        (0..2 * REQUESTS_MIN as u32)
            .find_map(|n| demand.count(&dirs[n as usize % 2], held.iter(), pause * n))
    }

    #[test]
    fn a_busy_client_asks_for_the_common_directory_and_a_slow_one_for_none() {
        let demand = &mut Demand::default();
        assert_eq!(ask(demand, &[], Duration::ZERO), Some(path("/a")));
        assert_eq!(ask(demand, &[path("/z")], Duration::ZERO), Some(path("/")));
        assert_eq!(ask(demand, &[], Duration::from_secs(1)), None);
    }

    #[test]
    fn a_declined_client_asks_further_down() {
        let demand = &mut Demand::default();
        demand.decline(path("/a"), Declined::Directory, Duration::ZERO);
        assert_eq!(
            ask(demand, &[path("/z")], Duration::ZERO),
            Some(path("/a/d"))
        );
        demand.decline(path("/a/d"), Declined::Subtree, Duration::ZERO);
        assert_eq!(ask(demand, &[], Duration::ZERO), Some(path("/a/b/c")));
    }
}
