//! Pure: the JSON form of the busiest users and directories.

use dfs_client::AccountNames;
use dfs_core::types::{DfsPath, NodeId, Uid};
use dfs_proto::load::{Busiest, Load};
use serde::Serialize;

/// The document of `dfs top`.
#[derive(Serialize)]
pub struct TopJson<'a> {
    interval_ms: u64,
    /// Of all users, listed or not.
    pub total: RatesJson,
    pub users: Vec<BusyUserJson>,
    pub directories: Vec<BusyDirJson<'a>>,
    /// The nodes whose requests are not counted.
    missing_nodes: Vec<NodeId>,
}

/// Means over the interval.
#[derive(Serialize)]
pub struct RatesJson {
    pub requests_per_second: f64,
    pub read_bytes_per_second: u64,
    pub written_bytes_per_second: u64,
}

/// One of the busiest users.
#[derive(Serialize)]
pub struct BusyUserJson {
    pub user: String,
    uid: Uid,
    #[serde(flatten)]
    pub rates: RatesJson,
}

/// One of the busiest directories.
#[derive(Serialize)]
pub struct BusyDirJson<'a> {
    pub path: &'a DfsPath,
    pub requests_per_second: f64,
    pub written_bytes_per_second: u64,
}

impl<'a> TopJson<'a> {
    /// `interval_ms` is the length of the sample, and not 0.
    pub fn new(busiest: &'a Busiest, interval_ms: u64, names: &AccountNames) -> Self {
        let rate = |bytes: u64| bytes.saturating_mul(1_000).div_ceil(interval_ms);
        let rates = |load: Load| RatesJson {
            requests_per_second: load.requests as f64 * 1_000.0 / interval_ms as f64,
            read_bytes_per_second: rate(load.read_bytes),
            written_bytes_per_second: rate(load.written_bytes),
        };
        let users = busiest.users.iter().map(|&(uid, load)| BusyUserJson {
            user: names.user(uid).into_owned(),
            uid,
            rates: rates(load),
        });
        let directories = busiest.dirs.iter().map(|(path, load)| BusyDirJson {
            path,
            requests_per_second: rates(*load).requests_per_second,
            written_bytes_per_second: rate(load.written_bytes),
        });
        TopJson {
            interval_ms,
            total: rates(busiest.total),
            users: users.collect(),
            directories: directories.collect(),
            missing_nodes: busiest.unresponsive.iter().map(|(node, _)| *node).collect(),
        }
    }
}
