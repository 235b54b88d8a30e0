//! Pure: finds the voters that fall behind the groups that this node leads, and raises
//! `replication_lag`. Lag is measured in time, because no number of entries suits every load: a
//! voter lags if it still lacks an entry that its leader applied long ago.

use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{HealthCheck, Severity};
use std::collections::BTreeMap;
use std::time::Duration;

/// A voter lags once it has lacked an entry for this long.
const LAGS_AFTER: Duration = Duration::from_secs(30);
/// It has caught up once it gets an entry within this time.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(5);

/// A voter on another node that is online, as its leader sees it. Learners are expected to lag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Follower {
    pub group: GroupId,
    pub node: NodeId,
    /// The voter has the log up to this index.
    pub matched: u64,
    /// The leader has applied the log up to this index.
    pub applied: u64,
}

/// The entry that a voter is waited for to get.
#[derive(Clone, Copy)]
struct Awaited {
    index: u64,
    since: Duration,
    is_lagging: bool,
}

/// The followers of this node's leaders that lack an entry.
#[derive(Default)]
pub(crate) struct Lag(BTreeMap<(NodeId, GroupId), Awaited>);

impl Lag {
    /// Records the progress of all present followers, and forgets the others.
    pub fn record(&mut self, followers: &[Follower], now: Duration) {
        let before = std::mem::take(&mut self.0);
        for follower in followers.iter().filter(|it| it.matched < it.applied) {
            let key = (follower.node, follower.group);
            let next = |is_lagging| Awaited {
                index: follower.applied,
                since: now,
                is_lagging,
            };
            let awaited = before.get(&key).map_or(next(false), |last| {
                let waited = now.saturating_sub(last.since);
                let is_lagging = last.is_lagging || waited >= LAGS_AFTER;
                if follower.matched >= last.index {
                    next(last.is_lagging && waited > CAUGHT_UP_WITHIN)
                } else {
                    Awaited {
                        is_lagging,
                        ..*last
                    }
                }
            });
            self.0.insert(key, awaited);
        }
    }

    /// Returns a check for each node with a voter that lags.
    pub fn checks(&self) -> Vec<HealthCheck> {
        let mut lagging: BTreeMap<NodeId, (GroupId, usize)> = BTreeMap::new();
        for ((node, group), _) in self.0.iter().filter(|(_, it)| it.is_lagging) {
            lagging.entry(*node).or_insert((*group, 0)).1 += 1;
        }
        let check = |(node, (group, count)): (NodeId, (GroupId, usize))| HealthCheck {
            code: "replication_lag".into(),
            subject: format!("node {node}"),
            severity: Severity::Warning,
            message: match count - 1 {
                0 => format!("node {node} lags behind the leader of group {group}"),
                more => format!(
                    "node {node} lags behind the leader of group {group} and of {more} more"
                ),
            },
            hint: "check the node's disk and its network; `dfs doctor` measures both".into(),
        };
        lagging.into_iter().map(check).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Applies 100 entries a second, of which the follower lacks those of the last seconds. Returns
    /// for each second whether it lags.
    fn run(lag: &mut Lag, seconds: std::ops::Range<u64>, behind: u64) -> Vec<bool> {
        let step = |second: u64| {
            let follower = Follower {
                group: GroupId::FIRST,
                node: NodeId(2),
                matched: second.saturating_sub(behind) * 100,
                applied: second * 100,
            };
            lag.record(&[follower], Duration::from_secs(second));
            !lag.checks().is_empty()
        };
        seconds.map(step).collect()
    }

    #[test]
    fn a_follower_that_is_a_little_behind_does_not_lag() {
        assert!(!run(&mut Lag::default(), 100..400, 20).contains(&true));
    }

    #[test]
    fn a_follower_lags_without_flapping_until_it_has_caught_up() {
        let mut lag = Lag::default();
        assert!(!run(&mut lag, 100..130, 40).contains(&true));
        assert!(!run(&mut lag, 130..400, 40).contains(&false));
        assert!(!run(&mut lag, 400..500, 20).contains(&false));
        assert_eq!(run(&mut lag, 500..510, 1).last(), Some(&false));
    }

    #[test]
    fn a_follower_that_is_gone_is_forgotten() {
        let mut lag = Lag::default();
        assert_eq!(run(&mut lag, 100..140, 90).last(), Some(&true));
        lag.record(&[], Duration::from_secs(140));
        assert!(lag.checks().is_empty());
    }
}
