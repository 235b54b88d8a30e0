//! Pure: remembers the chunks that could not be assembled. Each attempt reads all their corrupt
//! copies, and scans ask for a lost chunk at least once a minute.

use dfs_core::types::ChunkId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The pause doubles with each failure, within these bounds. The first is short, because the failure
/// may have been a passing read error.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(1_800);
/// As many chunks as the quarantine of a disk holds, in about 6 MB.
const CHUNKS_MAX: usize = 65_536;

/// When each chunk may be tried again.
#[derive(Default)]
pub(crate) struct AssemblyBackoff(BTreeMap<ChunkId, Failure>);

struct Failure {
    /// Monotonic time of the next attempt.
    until: Duration,
    pause: Duration,
    /// The number of nodes that were asked.
    nodes: usize,
}

impl AssemblyBackoff {
    /// Returns whether the pause is over, or more nodes are up than at the last attempt.
    pub(crate) fn is_due(&self, chunk: ChunkId, nodes: usize, now: Duration) -> bool {
        let last = self.0.get(&chunk);
        last.is_none_or(|last| now >= last.until || nodes > last.nodes)
    }

    pub(crate) fn record_failure(&mut self, chunk: ChunkId, nodes: usize, now: Duration) {
        let last = self.0.remove(&chunk);
        let last = last.filter(|last| now < last.until + PAUSE_MAX);
        let pause = last.map_or(PAUSE_MIN, |last| PAUSE_MAX.min(2 * last.pause));
        if self.0.len() >= CHUNKS_MAX {
            self.0.pop_first();
        }
        let failure = Failure {
            until: now + pause,
            pause,
            nodes,
        };
        self.0.insert(chunk, failure);
    }

    pub(crate) fn record_success(&mut self, chunk: ChunkId) {
        self.0.remove(&chunk);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkHash;

    #[test]
    fn a_lost_chunk_is_tried_ever_more_rarely_until_a_node_returns() {
        let chunk = ChunkId::from(ChunkHash([1; 32]));
        let mut backoff = AssemblyBackoff::default();
        let mut attempts = 0;
        for now in (0..24 * 3_600).map(Duration::from_secs) {
            if backoff.is_due(chunk, 2, now) {
                backoff.record_failure(chunk, 2, now);
                assert!(!backoff.is_due(chunk, 2, now) && backoff.is_due(chunk, 3, now));
                attempts += 1;
            }
        }
        assert!((48..60).contains(&attempts), "{attempts}");
    }
}
