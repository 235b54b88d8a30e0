//! The load on the cluster: who causes it, for `dfs top`, and its history, for the console.

use crate::admin::status::Traffic;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, NodeId, Uid};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use std::time::Duration;

/// A [`Busiest`] has this many users with the most requests and as many with the most bytes, and
/// likewise directories. With the longest paths, that is less than 1 MiB.
pub const BUSIEST_MAX: usize = 100;
/// The nodes do not start a shorter sample at nearly the same time, and a longer one would outlast
/// the default timeout of a client.
const WINDOW_MS: RangeInclusive<u64> = 100..=10_000;

/// What to sample.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopQuery {
    /// How long each node counts.
    pub window_ms: u64,
    /// A deeper directory counts as its ancestor with this many components.
    pub depth: Option<u16>,
}

impl TopQuery {
    /// Returns the directory under which the work in `dir` is listed.
    pub fn row_of(self, dir: DfsPath) -> DfsPath {
        let ancestor = self.depth.and_then(|depth| dir.ancestor(depth.into()));
        ancestor.unwrap_or(dir)
    }

    /// Returns how long each node counts.
    ///
    /// # Errors
    /// `usage` if that is out of range.
    pub fn window(self) -> Result<Duration> {
        if WINDOW_MS.contains(&self.window_ms) {
            Ok(Duration::from_millis(self.window_ms))
        } else {
            Err(Error::usage("bad interval (100ms to 10s)"))
        }
    }
}

/// The work for one user, or in one directory, during a sample.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    /// Each operation or path of a batch counts as one.
    pub requests: u64,
    /// 0 for a directory: a read of a chunk names no file.
    pub read_bytes: u64,
    /// The content that a user has sent, or that a directory's files got, also by reference.
    pub written_bytes: u64,
}

impl Load {
    /// Returns the bytes in both directions.
    pub fn bytes(self) -> u64 {
        self.read_bytes.saturating_add(self.written_bytes)
    }
}

impl std::ops::AddAssign for Load {
    fn add_assign(&mut self, other: Load) {
        self.requests = self.requests.saturating_add(other.requests);
        self.read_bytes = self.read_bytes.saturating_add(other.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(other.written_bytes);
    }
}

/// The result of a sample, on one node or on all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Busiest {
    /// Of all users, listed or not.
    pub total: Load,
    pub users: Vec<(Uid, Load)>,
    pub dirs: Vec<(DfsPath, Load)>,
    /// The members whose requests are missing.
    pub unresponsive: Vec<(NodeId, Error)>,
}

/// In the response to a heartbeat: the figures of the whole cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLoad {
    /// The sums of the nodes' rates, and the highest of their latencies.
    pub traffic: Traffic,
    /// Missing copies of chunks; `None`: unknown.
    pub under_replicated: Option<u64>,
    /// Excess copies of chunks; `None`: unknown.
    pub moving: Option<u64>,
}

/// The figures of the last hour, as one node has received them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadHistory {
    pub interval_ms: u64,
    /// The milliseconds since the start of each interval with figures, oldest first.
    pub points: Vec<(u64, ClusterLoad)>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::control::{ControlRequest, ControlResponse};
    use dfs_core::codec::encode;

    #[test]
    fn golden_bytes_of_a_sample_and_of_the_history() {
        let query = TopQuery {
            window_ms: 100,
            depth: Some(3),
        };
        assert_eq!(encode(&ControlRequest::Top(query)), [2, 5, 100, 1, 3]);
        assert_eq!(encode(&ControlRequest::LoadHistory), [2, 6]);
        let load = Load {
            requests: 1,
            read_bytes: 2,
            written_bytes: 3,
        };
        let busiest = Busiest {
            total: load,
            users: vec![(Uid(7), load)],
            dirs: vec![(DfsPath::root(), load)],
            unresponsive: Vec::new(),
        };
        assert_eq!(
            encode(&ControlResponse::Top(Box::new(busiest))),
            [2, 4, 1, 2, 3, 1, 7, 1, 2, 3, 1, 1, b'/', 1, 2, 3, 0]
        );
        let point = ClusterLoad {
            under_replicated: Some(4),
            ..ClusterLoad::default()
        };
        let history = LoadHistory {
            interval_ms: 10,
            points: vec![(9, point)],
        };
        assert_eq!(
            encode(&ControlResponse::LoadHistory(history)),
            [2, 5, 10, 1, 9, 0, 0, 0, 0, 0, 0, 1, 4, 0]
        );
    }
}
