//! Pure: how often a cluster loses a chunk because failures overlap.
//!
//! This is the *direct path* approximation of V. Venkatesan and I. Iliadis, "Effect of Codeword
//! Placement on the Reliability of Erasure Coded Data Storage Systems" (QEST 2013), for a repair that
//! takes the most endangered chunks first. Disks and nodes fail independently at constant rates.
//!
//! 1. A failure *exposes* the chunks that had a fragment there.
//! 2. After a wait, repair restores the exposed chunks at a constant rate.
//! 3. If another disk or node fails before it has finished, those that are left and had a fragment
//!    there too are now the exposed ones. Placement is random, so that is a fixed share of them.
//! 4. The failure after m others loses data if it hits an exposed chunk. Their number is Poisson
//!    distributed, which accounts for a finite number of chunks: with few, most sets of disks share
//!    none (A. Cidon et al., "Copysets", USENIX ATC 2013).
//! 5. After m failures, an unreadable sector in the remaining fragments loses a chunk too.
//!
//! The result is somewhat too high. It counts a loss twice if two such sequences lead to it, and lets
//! a running repair restore none of the newly exposed chunks until their failure is detected.

#[cfg(test)]
mod tests;

/// The points and weights of Gauss-Legendre quadrature on 0..1. Four points are exact up to degree
/// 7, and each of at most four further failures adds two degrees to the integrand.
const QUADRATURE: [(f64, f64); 4] = [
    (0.069_431_844_202_973_7, 0.173_927_422_568_726_9),
    (0.330_009_478_207_571_9, 0.326_072_577_431_273_1),
    (0.669_990_521_792_428_1, 0.326_072_577_431_273_1),
    (0.930_568_155_797_026_3, 0.173_927_422_568_726_9),
];

/// A cluster, as far as its losses depend on it. All times and rates have the same unit of time.
#[derive(Clone, Copy, Debug)]
pub(super) struct LossModel {
    pub nodes: f64,
    pub chunks: f64,
    /// The fragments or replicas of a chunk, each on another node: k + m.
    pub width: usize,
    /// How many of them may be lost: m.
    pub tolerance: usize,
    /// The time until any repair reacts to a failure.
    pub detection: f64,
    /// The expected number of unreadable sectors in the k fragments that rebuild one chunk.
    pub read_errors: f64,
    /// Disks and nodes.
    pub parts: [Part; 2],
}

/// A kind of thing that fails, and holds an equal share of its node's chunks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Part {
    pub per_node: f64,
    /// Failures of one of them in a unit of time.
    pub failure_rate: f64,
    pub repair: Repair,
}

/// The repair that follows a failure.
#[derive(Clone, Copy, Debug)]
pub(super) struct Repair {
    /// The time until it starts.
    pub wait: f64,
    /// The time that it then takes for each chunk.
    pub per_chunk: f64,
}

impl Repair {
    /// Returns the time until this many chunks are restored.
    pub fn time_for(self, chunks: f64) -> f64 {
        self.wait + chunks * self.per_chunk
    }
}

impl LossModel {
    /// Returns the expected number of losses in a unit of time.
    pub fn loss_rate(&self) -> f64 {
        self.rate_of_next_failure(0, self.chunks, None)
    }

    /// Returns the rate of further failures that lead to a loss, at a moment when `exposed` chunks
    /// lack `lost` fragments each, and `running` is about to restore them.
    fn rate_of_next_failure(&self, lost: usize, exposed: f64, running: Option<Repair>) -> f64 {
        let nodes = self.nodes - lost as f64;
        let rate_of = |part: &Part| {
            let count = nodes * part.per_node;
            let hit = exposed * (self.width - lost) as f64 / count;
            // Restoring either fragment ends the exposure, so the repair that ends first counts.
            let running = running.filter(|it| it.time_for(hit) < part.repair.time_for(hit));
            let repair = running.unwrap_or(part.repair);
            count * part.failure_rate * self.loss_probability(lost + 1, hit, repair)
        };
        self.parts.iter().map(rate_of).sum()
    }

    /// Returns the probability of a loss, just after `exposed` chunks have lost their `lost`th fragment.
    fn loss_probability(&self, lost: usize, exposed: f64, repair: Repair) -> f64 {
        if lost > self.tolerance {
            return at_least_one(exposed);
        }
        let mut expected = 0.0;
        for (at, weight) in QUADRATURE {
            let with_wait = |wait: f64| {
                Some(Repair {
                    wait: wait.max(self.detection),
                    ..repair
                })
            };
            let waiting = with_wait(repair.wait * (1.0 - at));
            expected += weight * repair.wait * self.rate_of_next_failure(lost, exposed, waiting);
            let restoring = self.rate_of_next_failure(lost, exposed * (1.0 - at), with_wait(0.0));
            expected += weight * exposed * repair.per_chunk * restoring;
        }
        if lost == self.tolerance {
            expected += exposed * self.read_errors;
        }
        at_least_one(expected)
    }
}

/// Returns the probability that a Poisson distributed number with this mean is not 0.
pub(super) fn at_least_one(mean: f64) -> f64 {
    -(-mean).exp_m1()
}
