//! Compares the model with closed forms, and with a simulation of single chunks.

use super::*;

/// One group of `width` disks that all hold every chunk, and are restored after a fixed time.
fn array(width: usize, tolerance: usize, failure_rate: f64, wait: f64) -> LossModel {
    let part = |failure_rate| Part {
        per_node: 1.0,
        failure_rate,
        repair: Repair {
            wait,
            per_chunk: 0.0,
        },
    };
    LossModel {
        nodes: width as f64,
        chunks: 1e6,
        width,
        tolerance,
        detection: 0.0,
        read_errors: 0.0,
        parts: [part(failure_rate), part(0.0)],
    }
}

fn assert_close(found: f64, expected: f64, error: f64) {
    assert!(
        (found / expected - 1.0).abs() < error,
        "{found} is not {expected}"
    );
}

/// n(n − 1)…(n − m) λ^(m+1) T^m / m!. For m = 1, that is the formula of D. Patterson, G. Gibson and
/// R. Katz, "A Case for Redundant Arrays of Inexpensive Disks" (1988).
#[test]
fn one_array_has_the_textbook_rate() {
    const RATE: f64 = 0.01;
    const WAIT: f64 = 0.001;
    for (width, tolerance) in [(1, 0), (2, 1), (8, 1), (6, 2), (9, 3), (14, 4)] {
        let step = |lost: usize| (width - lost) as f64 * RATE * WAIT / lost as f64;
        let expected = width as f64 * RATE * (1..=tolerance).map(step).product::<f64>();
        assert_close(
            array(width, tolerance, RATE, WAIT).loss_rate(),
            expected,
            0.001,
        );
    }
}

#[test]
fn a_rebuild_without_redundancy_fails_at_an_unreadable_sector() {
    let mut model = array(8, 1, 0.01, 0.0);
    model.read_errors = 1e-6;
    assert_close(model.loss_rate(), 0.08 * (1.0 - (-1f64).exp()), 1e-9);
}

#[test]
fn a_few_chunks_are_each_lost_like_one_array() {
    let one = array(3, 2, 0.01, 0.001);
    let spread = LossModel {
        nodes: 100.0,
        chunks: 10.0,
        ..one
    };
    assert_close(spread.loss_rate(), 10.0 * one.loss_rate(), 0.001);
}

const NODES: usize = 8;
const DISKS: usize = 2;
const CHUNKS: usize = 320;
const WIDTH: usize = 3;
/// The ticks until a repair starts.
const DETECTION: u64 = 10;
/// Failures of one disk and of one node in a tick.
const FAILURE_RATES: [f64; 2] = [2e-4, 2e-4];
/// Chunks that the repair of a disk and of a node restores in a tick.
const REPAIR_RATES: [usize; 2] = [1, 4];

/// SplitMix64 (G. Steele, D. Lea and C. Flood, 2014).
struct Random(u64);

impl Random {
    /// Returns a number from 0 to just below 1.
    fn share(&mut self) -> f64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) >> 11) as f64 / (1u64 << 53) as f64
    }

    fn below(&mut self, end: usize) -> usize {
        (self.share() * end as f64) as usize
    }
}

/// A chunk, and the bit of one of its replicas.
type Replica = (usize, u8);

/// The repair of one failure.
struct Job {
    start: u64,
    rate: usize,
    replicas: Vec<Replica>,
}

/// Returns the replicas on each disk. Those of a chunk are on random disks of distinct random nodes.
fn place(random: &mut Random) -> Vec<Vec<Replica>> {
    let mut disks = vec![Vec::new(); NODES * DISKS];
    for chunk in 0..CHUNKS {
        let mut nodes = Vec::from_iter(0..NODES);
        for replica in 0..WIDTH {
            let node = nodes.remove(random.below(nodes.len()));
            disks[node * DISKS + random.below(DISKS)].push((chunk, 1 << replica));
        }
    }
    disks
}

/// Runs the repairs for one tick. Each takes first the chunks that are `known` to lack the most replicas.
fn repair(jobs: &mut Vec<Job>, missing: &mut [u8], known: &mut [u8], now: u64) {
    for job in jobs.iter().filter(|job| job.start == now) {
        job.replicas
            .iter()
            .for_each(|(chunk, bit)| known[*chunk] |= bit);
    }
    let is_alone = jobs.len() == 1;
    for job in jobs.iter_mut().filter(|job| job.start <= now) {
        if !is_alone || job.start == now {
            job.replicas
                .sort_by_key(|(chunk, _)| (known[*chunk].count_ones(), *chunk));
        }
        let kept = job.replicas.len().saturating_sub(job.rate);
        for (chunk, bit) in job.replicas.drain(kept..) {
            missing[chunk] &= !bit;
            known[chunk] &= !bit;
        }
    }
    jobs.retain(|job| !job.replicas.is_empty());
}

/// Simulates this many failures. Returns the number of those that have lost a chunk, per tick.
fn simulate(seed: u64, failures: usize) -> f64 {
    let mut random = Random(seed);
    let disks = place(&mut random);
    let disk_rate = (NODES * DISKS) as f64 * FAILURE_RATES[0];
    let total_rate = disk_rate + NODES as f64 * FAILURE_RATES[1];
    let mut missing = [0u8; CHUNKS];
    let mut known = missing;
    let mut jobs = Vec::new();
    let mut now = 0;
    let mut losses = 0u32;
    for _ in 0..failures {
        let next = now + (-(1.0 - random.share()).ln() / total_rate).round() as u64;
        while now < next && !jobs.is_empty() {
            repair(&mut jobs, &mut missing, &mut known, now);
            now += 1;
        }
        now = next;
        let is_node = random.share() * total_rate >= disk_rate;
        let count = if is_node { DISKS } else { 1 };
        let first = random.below(disks.len() / count) * count;
        let mut replicas = disks[first..first + count].concat();
        replicas.retain(|(chunk, bit)| missing[*chunk] & bit == 0);
        let mut has_lost = false;
        for (chunk, bit) in &replicas {
            missing[*chunk] |= bit;
            has_lost |= missing[*chunk].count_ones() as usize == WIDTH;
        }
        losses += u32::from(has_lost);
        jobs.push(Job {
            start: now + DETECTION,
            rate: REPAIR_RATES[usize::from(is_node)],
            replicas,
        });
    }
    f64::from(losses) / now as f64
}

/// Failures are so frequent that a quarter of the repairs overlap with another. The simulation has
/// about 170 losses, so its own standard error is 8 %. The model must be near it, and not below.
#[test]
fn a_simulation_of_single_chunks_loses_data_at_the_same_rate() {
    let part = |kind: usize, per_node: usize| Part {
        per_node: per_node as f64,
        failure_rate: FAILURE_RATES[kind],
        repair: Repair {
            wait: DETECTION as f64,
            per_chunk: 1.0 / REPAIR_RATES[kind] as f64,
        },
    };
    let model = LossModel {
        nodes: NODES as f64,
        chunks: CHUNKS as f64,
        width: WIDTH,
        tolerance: WIDTH - 1,
        detection: DETECTION as f64,
        read_errors: 0.0,
        parts: [part(0, DISKS), part(1, 1)],
    };
    let ratio = simulate(1, 40_000) / model.loss_rate();
    assert!((0.6..1.0).contains(&ratio), "{ratio}");
}
