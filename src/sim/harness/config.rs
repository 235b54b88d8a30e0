//! The parameters of a simulated cluster.

use std::time::Duration;

/// A node's data directory.
pub const DIR: &str = "/node";

/// A node's chunk directories, in a cluster with [`SimConfig::has_chunk_disks`].
pub const CHUNK_DIRS: [&str; 2] = ["/disk1", "/disk2"];
/// The UDP port of every node.
pub const PORT: u16 = 7_400;

/// The name of the ordinary user, and of its group.
pub const USER: &str = "ann";

/// Content up to this many bytes is inline.
pub const INLINE_BYTES: u64 = 1_024;

/// The chunk size, in bytes.
pub const CHUNK_BYTES: u64 = 4_096;

/// The chunk size of directories with an erasure code, and the largest that nodes accept.
pub const LARGE_CHUNK_BYTES: u64 = 2 << 20;

/// Parameters of a simulated cluster.
#[derive(Clone, Debug)]
pub struct SimConfig {
    pub seed: u64,
    /// Initial number of nodes.
    pub nodes: usize,
    /// Unused hosts that may become nodes later.
    pub extra_hosts: usize,
    pub clients: usize,
    /// Size of a log segment.
    pub segment_bytes: u64,
    /// Metadata is flushed after this time.
    pub flush_after: Duration,
    /// One-way latency of every link.
    pub latency: Duration,
    /// Duration of a disk sync on a node.
    pub sync_latency: Duration,
    /// How long deleted files can be restored.
    pub grace_ms: u64,
    /// An abandoned upload expires after this time.
    pub upload_ttl_ms: u64,
    /// Entry count at which a shard splits automatically; 0 disables that.
    pub split_entries: u64,
    /// Nodes store their chunks in [`CHUNK_DIRS`] instead of the data directory.
    pub has_chunk_disks: bool,
    /// The chunk stores treat their disks as hard disks.
    pub has_seeking_disks: bool,
    /// Packs take replicas and fragments of any size, instead of only the smallest replicas.
    pub packs_all_chunks: bool,
}

impl SimConfig {
    /// Returns a cluster on a LAN, with one client, in which nothing expires during a test.
    pub fn lan(seed: u64, nodes: usize) -> SimConfig {
        SimConfig {
            seed,
            nodes,
            extra_hosts: 0,
            clients: 1,
            segment_bytes: 256 << 10,
            flush_after: Duration::from_millis(100),
            latency: Duration::from_millis(1),
            sync_latency: Duration::from_millis(1),
            grace_ms: 3_600_000,
            upload_ttl_ms: 3_600_000,
            split_entries: 0,
            has_chunk_disks: false,
            has_seeking_disks: false,
            packs_all_chunks: false,
        }
    }
}
