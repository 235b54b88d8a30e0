//! Runs the exchange between the caches of nodes and the sums of a root leader.

use super::cache::UsageCache;
use super::sums::{MESSAGE_FIGURES_MAX, UsageSums, WARM_UP};
use dfs_core::types::{GroupId, Inode, NodeId, QuotaId, Usage};
use dfs_shard::quotas::Survey;
use std::time::Duration;

const TOP: QuotaId = QuotaId::Dir(Inode(1));

#[derive(Default)]
struct Nodes {
    caches: [UsageCache; 3],
    sums: UsageSums,
    term: u64,
    now: Duration,
}

impl Nodes {
    /// Node 0 leads shard 1 with 10 bytes, and node 1 shard 2 with 20.
    fn with_two_shards() -> Nodes {
        let mut nodes = Nodes {
            term: 1,
            ..Nodes::default()
        };
        nodes.read(0, 1, 1, &[(TOP, 10)]);
        nodes.read(1, 2, 1, &[(TOP, 20)]);
        nodes.round(1);
        nodes.now += WARM_UP;
        assert_eq!(nodes.logged(), Some(20));
        nodes
    }

    fn read(&mut self, node: usize, shard: u64, applied: u64, bytes: &[(QuotaId, u64)]) {
        let usage = bytes
            .iter()
            .map(|(id, bytes)| (*id, Usage::of_entry(*bytes)))
            .collect();
        let survey = Survey {
            usage,
            ..Survey::default()
        };
        self.caches[node].record_survey(GroupId(shard), (1, applied), survey);
    }

    /// Returns the number of figures that were sent and received.
    fn round(&mut self, node: usize) -> usize {
        let mut figures = 0;
        for _ in 0..40 {
            let Some(report) = self.caches[node].next_report() else {
                break;
            };
            let response =
                self.sums
                    .exchange(self.term, self.now, NodeId(node as u64), report.clone());
            let sent: usize = report.shards.iter().map(|it| it.usage.len()).sum();
            assert!(sent.max(response.changed.len()) <= MESSAGE_FIGURES_MAX);
            figures += sent + response.changed.len();
            if !self.caches[node].record_response(report, response) {
                break;
            }
        }
        figures
    }

    /// Returns the bytes elsewhere that shard 1 logs after a round, if it logs any.
    fn logged(&mut self) -> Option<i128> {
        self.round(0);
        let updates = self.caches[0].updates(GroupId(1), std::iter::empty());
        self.caches[0].record_logged(GroupId(1), &updates);
        Some(updates.first()?.elsewhere?.bytes)
    }
}

#[test]
fn a_node_without_quotas_reports_each_shard_once() {
    let mut nodes = Nodes::with_two_shards();
    nodes.read(2, 3, 1, &[]);
    nodes.round(2);
    nodes.read(2, 3, 2, &[]);
    assert_eq!(nodes.caches[2].next_report(), None);
}

#[test]
fn a_new_root_leader_lowers_no_usage_until_all_could_report() {
    let mut nodes = Nodes::with_two_shards();
    nodes.term += 1;
    assert_eq!(nodes.logged(), None);
    nodes.read(1, 2, 2, &[(TOP, 5)]);
    nodes.round(1);
    assert_eq!(nodes.logged(), None);
    nodes.now += WARM_UP;
    assert_eq!(nodes.logged(), Some(5));
    assert_eq!(nodes.caches[0].total(TOP).bytes, 15);
}

#[test]
fn a_former_leader_cannot_bring_back_the_usage_of_a_removed_shard() {
    let mut nodes = Nodes::with_two_shards();
    nodes.read(2, 2, 9, &[]);
    nodes.round(2);
    nodes.read(1, 2, 8, &[(TOP, 30)]);
    nodes.round(1);
    assert_eq!(nodes.logged(), Some(0));
}

#[test]
fn a_report_whose_response_is_lost_is_replaced_in_full() {
    let mut nodes = Nodes::with_two_shards();
    nodes.read(1, 2, 2, &[(TOP, 99)]);
    let report = nodes.caches[1].next_report().unwrap();
    nodes.sums.exchange(1, nodes.now, NodeId(1), report.clone());
    nodes.caches[1].record_failure(&report);
    assert_eq!(nodes.logged(), Some(99));
    nodes.read(1, 2, 3, &[(TOP, 20)]);
    nodes.round(1);
    assert_eq!(nodes.logged(), Some(20));
}

#[test]
fn a_destroyed_shard_stops_counting_without_a_report() {
    let mut nodes = Nodes::with_two_shards();
    nodes.sums.sweep(nodes.now, |shard| shard == GroupId(2));
    assert_eq!(nodes.logged(), Some(0));
}

#[test]
fn only_changes_are_sent_among_100_000_shards() {
    let mut nodes = Nodes::with_two_shards();
    for shard in 3..100_003 {
        nodes.read(2, shard, 1, &[(TOP, 1), (QuotaId::Dir(Inode(shard)), 1)]);
    }
    nodes.round(2);
    assert_eq!(nodes.logged(), Some(100_020));
    assert_eq!(nodes.round(2) + nodes.round(0), 0);
    nodes.read(2, 3, 2, &[(TOP, 2), (QuotaId::Dir(Inode(3)), 1)]);
    assert_eq!(nodes.round(2), 2);
    assert_eq!(nodes.logged(), Some(100_021));
}
