//! Pure: estimates the capacity, the repair times and the yearly chance of a loss for a layout of equal
//! nodes and disks. This file says how dfs repairs; `loss` turns that into a probability.

mod loss;

use crate::layout::loss::{LossModel, Part, Repair, at_least_one};
use dfs_core::config::units::{exact_duration, human_size};
use dfs_core::error::{Error, Result};
use dfs_core::limits::{CHUNK_BYTES_MAX, GIB, MIB};
use dfs_core::types::Redundancy;
use dfs_json::admin::{LayoutEstimate, RepairEstimate};
use std::time::Duration;

const YEAR_SECONDS: f64 = 365.25 * 86_400.0;
/// The share of its time that a disk in constant use gives to repair.
const DISK_SHARE: f64 = 0.2;
/// The share of a link that repair gets. Clients keep the rest.
const LINK_SHARE: f64 = 0.5;
/// The share of the sequential rate that a disk reaches with one seek for each batch of 8 MiB.
const SEQUENTIAL_SHARE: f64 = 0.8;
/// The average fill at which the first disks are full, since nodes are a few percent off their share.
const FULL: f64 = 0.95;

/// A cluster of equal nodes. Rates of transfer are in bytes per second.
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    pub nodes: u64,
    /// The chunk disks of each node.
    pub disks: u64,
    pub disk_bytes: u64,
    /// The share of each disk that is used, from 0 to 1.
    pub fill: f64,
    pub redundancy: Redundancy,
    /// The average size of a chunk.
    pub chunk_bytes: u64,
    /// The sequential rate of one disk.
    pub disk_rate: u64,
    /// The rate of one node's link in each direction.
    pub network_rate: u64,
    /// Failures of one disk in a year.
    pub disk_failures: f64,
    /// Failures of one node in a year that lose all its disks.
    pub node_failures: f64,
    /// The bytes that a disk reads for each unreadable sector; 0: there are none.
    pub bytes_per_read_error: u64,
    /// The time from a failure until repair starts.
    pub detection: Duration,
    /// The time until failed hardware is replaced.
    pub replacement: Duration,
}

/// Where the chunks of a failed disk or node are restored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    /// On the other disks of its node.
    OwnNode,
    /// On all disks of the other nodes.
    OtherNodes,
    /// On a new disk or node with this many disks, once that is there.
    Replacement(u64),
}

impl Layout {
    /// Returns the estimate, with the assumptions behind it.
    ///
    /// # Errors
    /// `usage` if dfs cannot run on the layout, or a figure makes no sense.
    pub fn estimate(&self) -> Result<LayoutEstimate> {
        self.validate()?;
        let stored = self.stored_as();
        let raw = self.nodes as f64 * self.disks as f64 * self.disk_bytes as f64;
        let usable = raw * self.fill * stored.needed() as f64 / stored.width() as f64;
        let chunks = usable / self.chunk_bytes as f64;
        let part = |per_node: u64, failures: f64, target: Target| {
            let repair = self.repair_on(target);
            let held = chunks * stored.width() as f64 / (self.nodes * per_node) as f64;
            let estimate = RepairEstimate {
                time_ms: (repair.time_for(held) * 1_000.0) as u64,
                needs_replacement: matches!(target, Target::Replacement(_)),
            };
            let part = Part {
                per_node: per_node as f64,
                failure_rate: failures / YEAR_SECONDS,
                repair,
            };
            (part, estimate)
        };
        let (disk, disk_repair) = part(self.disks, self.disk_failures, self.target_of_disk());
        let (node, node_repair) = part(1, self.node_failures, self.target_of_node());
        let model = LossModel {
            nodes: self.nodes as f64,
            chunks,
            width: stored.width(),
            tolerance: stored.tolerance(),
            detection: self.detection.as_secs_f64(),
            read_errors: match self.bytes_per_read_error {
                0 => 0.0,
                bytes => self.chunk_bytes as f64 / bytes as f64,
            },
            parts: [disk, node],
        };
        Ok(LayoutEstimate {
            redundancy: stored.to_string(),
            raw_bytes: raw as u64,
            usable_bytes: usable as u64,
            disk_repair,
            node_repair,
            yearly_loss_probability: at_least_one(model.loss_rate() * YEAR_SECONDS),
            assumptions: self.assumptions(),
        })
    }

    fn validate(&self) -> Result<()> {
        let redundancy = self.redundancy;
        let width = redundancy.width() as u64;
        let raw = self
            .nodes
            .checked_mul(self.disks)
            .and_then(|it| it.checked_mul(self.disk_bytes));
        let failures = [self.disk_failures, self.node_failures];
        let (why, hint) = if !redundancy.is_valid() || redundancy.tolerance() == 0 {
            let why = format!("{redundancy} cannot be repaired, so every failure loses data");
            (why, "choose at least two replicas, or an erasure code")
        } else if self.nodes < width {
            let why = format!(
                "{redundancy} needs {width} nodes, but the layout has {}",
                self.nodes
            );
            (why, "add nodes, or choose a redundancy that needs fewer")
        } else if self.disks == 0 || self.disk_bytes < GIB || raw.is_none() {
            let why = "a node needs a disk of at least 1GiB, and all disks less than 2^64 bytes";
            (why.to_owned(), "check --disks and --disk-size")
        } else if !(0.01..=FULL).contains(&self.fill) {
            let why = "the fill is out of range (some disks are full before the others)";
            (why.to_owned(), "choose a --fill from 1 to 95")
        } else if !(1..=CHUNK_BYTES_MAX).contains(&self.chunk_bytes) {
            let why = format!("a chunk has 1B to {}", human_size(CHUNK_BYTES_MAX));
            (why, "check --chunk-size")
        } else if self.disk_rate.min(self.network_rate) < MIB {
            let why = "a disk or a link needs a rate of at least 1MiB a second";
            (why.to_owned(), "check --disk-rate and --network-rate")
        } else if !failures.iter().all(|it| (0.0..=1.0).contains(it)) {
            let why = "a failure rate is out of range";
            (
                why.to_owned(),
                "choose --disk-failures and --node-failures from 0 to 100",
            )
        } else {
            return Ok(());
        };
        Err(Error::usage(why).hint(hint))
    }

    /// Returns the redundancy of a chunk of the average size.
    fn stored_as(&self) -> Redundancy {
        self.redundancy.for_chunk(self.chunk_bytes as u32)
    }

    /// Returns whether all but one of this many equal parts have space for the chunks of all.
    fn fits_without_one_of(&self, parts: u64) -> bool {
        self.fill * parts as f64 <= FULL * (parts - 1) as f64
    }

    /// Returns whether each chunk has a node without a fragment of it.
    fn has_spare_node(&self) -> bool {
        self.nodes > self.stored_as().width() as u64
    }

    fn target_of_node(&self) -> Target {
        if self.has_spare_node() && self.fits_without_one_of(self.nodes) {
            Target::OtherNodes
        } else {
            Target::Replacement(self.disks)
        }
    }

    /// Other nodes take what the disk's own node has no space for, which is assumed to take as long.
    fn target_of_disk(&self) -> Target {
        let fits_elsewhere =
            self.has_spare_node() && self.fits_without_one_of(self.nodes * self.disks);
        if self.disks == 1 {
            self.target_of_node()
        } else if self.fits_without_one_of(self.disks) || fits_elsewhere {
            Target::OwnNode
        } else {
            Target::Replacement(1)
        }
    }

    /// Returns the repair in seconds. Each restored fragment is written once and needs k others,
    /// which come from all disks of the other nodes. The slowest of these steps sets the rate.
    fn repair_on(&self, target: Target) -> Repair {
        let others = self.nodes - 1;
        let (nodes, disks) = match target {
            Target::OwnNode => (1, self.disks - 1),
            Target::OtherNodes => (others, others * self.disks),
            Target::Replacement(disks) => (1, disks),
        };
        let disk_rate = self.disk_rate as f64 * SEQUENTIAL_SHARE * DISK_SHARE;
        let read = self.chunk_bytes as f64;
        let written = read / self.stored_as().needed() as f64;
        let receiving = read / (nodes as f64 * self.network_rate as f64 * LINK_SHARE);
        let reading = read / ((others * self.disks) as f64 * disk_rate);
        let writing = written / (disks as f64 * disk_rate);
        let (on_disks, replacement) = match target {
            Target::OwnNode => (reading.max(writing), Duration::ZERO),
            // The same disks read and write.
            Target::OtherNodes => (reading + writing, Duration::ZERO),
            Target::Replacement(_) => (reading.max(writing), self.replacement),
        };
        Repair {
            wait: self.detection.as_secs_f64() + replacement.as_secs_f64(),
            per_chunk: on_disks.max(receiving),
        }
    }

    fn assumptions(&self) -> Vec<String> {
        let percent = |share: f64| (share * 1e6).round() / 1e4;
        let size = human_size;
        let stored = self.stored_as();
        let mut all = vec![format!(
            "Each disk is {} % full of chunks of {}, on random disks of {} random nodes.",
            percent(self.fill),
            size(self.chunk_bytes),
            stored.width()
        )];
        if stored != self.redundancy {
            let code = self.redundancy;
            all.push(format!(
                "These chunks are too small for {code}, so they get {stored}."
            ));
        }
        all.push(format!(
            "Each year, {} % of the disks fail, and {} % of the nodes with all their disks.",
            percent(self.disk_failures),
            percent(self.node_failures)
        ));
        all.push(match self.bytes_per_read_error {
            0 => "No sector is unreadable.".to_owned(),
            bytes => format!(
                "One sector is unreadable in every {} that are read.",
                size(bytes)
            ),
        });
        all.extend([
            format!(
                "Repair starts after {}, and takes the most endangered chunks first.",
                exact_duration(self.detection)
            ),
            format!(
                "It gets {} % of each link of {}/s, and {} % of each disk, which reaches {} % of {}/s.",
                percent(LINK_SHARE),
                size(self.network_rate),
                percent(DISK_SHARE),
                percent(SEQUENTIAL_SHARE),
                size(self.disk_rate)
            ),
            "A disk is restored by its own node, and a node by all others at once.".to_owned(),
            format!(
                "Without a spare node or free space, repair waits {} for new hardware.",
                exact_duration(self.replacement)
            ),
            "Failures are independent. Left out: a bad batch of disks, power, fire, the loss of a rack, \
             mistakes of operators, bugs, and the loss of metadata. These are often more likely."
                .to_owned(),
        ]);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    /// Each disk holds 4,000 GiB, and repairs at 100 MiB/s. The network is no limit.
    fn layout(nodes: u64, redundancy: &str) -> Layout {
        Layout {
            nodes,
            disks: 5,
            disk_bytes: 8_000 * GIB,
            fill: 0.5,
            redundancy: redundancy.parse().unwrap(),
            chunk_bytes: 16 * MIB,
            disk_rate: 625 * MIB,
            network_rate: 100 * GIB,
            disk_failures: 0.02,
            node_failures: 0.02,
            bytes_per_read_error: 0,
            detection: Duration::from_secs(60),
            replacement: Duration::from_secs(100_000),
        }
    }

    /// Returns the repair times of a disk and of a node.
    fn seconds(layout: Layout) -> [u64; 2] {
        let estimate = layout.estimate().unwrap();
        [estimate.disk_repair, estimate.node_repair].map(|it| (it.time_ms + 500) / 1_000)
    }

    #[test]
    fn the_slowest_of_the_writers_the_readers_and_the_link_sets_the_repair_time() {
        // One disk alone would take 40,960 s.
        assert_eq!(seconds(layout(11, "3x")), [60 + 10_240, 60 + 8_192]);
        assert_eq!(seconds(layout(11, "6+3")), [60 + 10_240, 60 + 28_672]);
        let mut slow = layout(11, "6+3");
        slow.network_rate = 200 * MIB;
        assert_eq!(seconds(slow), [60 + 245_760, 60 + 122_880]);
    }

    #[test]
    fn without_a_spare_node_or_space_repair_waits_for_new_hardware() {
        assert_eq!(seconds(layout(9, "6+3")), [60 + 10_240, 100_060 + 40_960]);
        let mut full = layout(11, "3x");
        full.fill = 0.9;
        let estimate = full.estimate().unwrap();
        assert!(estimate.node_repair.needs_replacement && !estimate.disk_repair.needs_replacement);
    }

    #[test]
    fn parity_and_a_spare_node_lower_the_risk_and_small_chunks_cost_space() {
        let risk = |nodes, code| {
            layout(nodes, code)
                .estimate()
                .unwrap()
                .yearly_loss_probability
        };
        let risks = [
            risk(9, "8+1"),
            risk(9, "7+2"),
            risk(9, "6+3"),
            risk(10, "6+3"),
        ];
        assert!(risks.is_sorted_by(|one, next| one > next), "{risks:?}");
        let mut coded = layout(9, "6+3");
        assert_eq!(coded.estimate().unwrap().usable_bytes, 120_000 * GIB);
        coded.chunk_bytes = 32 << 10;
        assert_eq!(coded.estimate().unwrap().usable_bytes, 45_000 * GIB);
    }

    #[test]
    fn a_bad_layout_is_a_usage_error() {
        let faults: [fn(&mut Layout); 9] = [
            |it| it.nodes = 8,
            |it| it.redundancy = "1x".parse().unwrap(),
            |it| it.disks = 0,
            |it| it.disk_bytes = u64::MAX,
            |it| it.fill = 1.0,
            |it| it.fill = f64::NAN,
            |it| it.chunk_bytes = 0,
            |it| it.network_rate = 0,
            |it| it.node_failures = -0.1,
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let mut bad = layout(9, "6+3");
            fault(&mut bad);
            assert_eq!(
                bad.estimate().unwrap_err().code,
                Code::Usage,
                "fault {number}"
            );
        }
    }
}
