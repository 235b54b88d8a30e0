//! Pure: decides which nodes are down, from the requests that they have left unanswered. It causes
//! no traffic of its own: a group without a quorum keeps sending heartbeats or pre-votes.

use dfs_core::types::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node is down once it has answered no request for this long. That is longer than an election,
/// and than the restart of a node.
pub(crate) const DOWN_AFTER: Duration = Duration::from_secs(5);
/// A longer pause between two requests starts the count again, because the node may have been up
/// meanwhile. Probes are more frequent.
const PAUSE_MAX: Duration = Duration::from_secs(4);

/// The nodes that owe a response, each with the times of the first and the latest request since its
/// last response.
#[derive(Default)]
pub(super) struct Unanswered(BTreeMap<NodeId, (Duration, Duration)>);

impl Unanswered {
    pub(super) fn record_request(&mut self, node: NodeId, now: Duration) {
        let (first, latest) = self.0.entry(node).or_insert((now, now));
        if now.saturating_sub(*latest) > PAUSE_MAX {
            *first = now;
        }
        *latest = now;
    }

    /// Records a response of any kind.
    pub(super) fn record_response(&mut self, node: NodeId) {
        self.0.remove(&node);
    }

    pub(super) fn down(&self, now: Duration) -> BTreeSet<NodeId> {
        let is_down = |(first, latest): (Duration, Duration)| {
            now.saturating_sub(first) >= DOWN_AFTER && now.saturating_sub(latest) <= PAUSE_MAX
        };
        let down = self.0.iter().filter(|(_, times)| is_down(**times));
        down.map(|(node, _)| *node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId(2);

    fn after_requests_at(seconds: &[u64]) -> Unanswered {
        let mut unanswered = Unanswered::default();
        for at in seconds {
            unanswered.record_request(NODE, Duration::from_secs(*at));
        }
        unanswered
    }

    fn is_down(unanswered: &Unanswered, at: u64) -> bool {
        unanswered.down(Duration::from_secs(at)).contains(&NODE)
    }

    #[test]
    fn a_node_is_down_after_five_seconds_of_unanswered_requests_until_it_responds() {
        let mut unanswered = after_requests_at(&[10, 12, 14]);
        assert!(!is_down(&unanswered, 14));
        assert!(is_down(&unanswered, 15));
        unanswered.record_response(NODE);
        assert!(!is_down(&unanswered, 15));
    }

    #[test]
    fn time_in_which_a_node_was_not_asked_does_not_count() {
        assert!(!is_down(&after_requests_at(&[10]), 15));
        assert!(!is_down(&after_requests_at(&[10, 12, 14]), 60));
        // For example, this process was suspended.
        assert!(!is_down(&after_requests_at(&[10, 12, 60]), 61));
    }
}
