//! Pure: what differs between the small torture run and the large one.

pub struct Scale {
    pub nodes: usize,
    /// Whether the run has racks, chunk disks, tenants, backups and a mirror, and bounded live data.
    pub is_large: bool,
    /// Number of clients that start a process for each command.
    pub clients: u64,
    /// Longest pause of such a client between two operations.
    pub client_pause_ms_max: u64,
    /// Longest pause between two commands that split, merge or transfer a shard.
    pub admin_pause_ms_max: u64,
    /// Longest pause between two faults.
    pub calm_ms_max: u64,
    /// The policies that the clients draw from.
    pub redundancies: &'static [&'static str],
    /// The most old versions that a file has.
    pub versions_kept: usize,
    /// The nodes' environment, in addition to [`SETTINGS`].
    pub settings: &'static [(&'static str, &'static str)],
}

pub const SETTINGS: [(&str, &str); 2] = [("DFS_CHUNK_SIZE", "1MiB"), ("DFS_OFFLINE_AFTER", "15s")];

pub static SMALL: Scale = Scale {
    nodes: 3,
    is_large: false,
    clients: 4,
    client_pause_ms_max: 0,
    admin_pause_ms_max: 2_000,
    calm_ms_max: 3_000,
    // Each survives the one node whose bits the nemesis flips. The code is drawn most often.
    redundancies: &["--ec=2+1", "--ec=2+1", "--replicas=2", "--replicas=3"],
    // None is old enough to expire, so only their number is limited.
    versions_kept: dfs_core::limits::VERSIONS_MAX as usize,
    settings: &[
        // About the entries of two clients, so that automatic splits happen too.
        ("DFS_SPLIT_ENTRIES", "30"),
        // The default, which `Cluster` would otherwise lower.
        ("DFS_LOG_SEGMENT_SIZE", "64MiB"),
    ],
};

pub static LARGE: Scale = Scale {
    nodes: 7,
    is_large: true,
    // Their processes and large files would otherwise take the processors from the tenants.
    clients: 2,
    client_pause_ms_max: 600,
    admin_pause_ms_max: 6_000,
    calm_ms_max: 15_000,
    // Each survives a lost node or disk in addition to the flipped bits.
    redundancies: &["--ec=4+2", "--ec=3+2", "--ec=2+2", "--replicas=3"],
    versions_kept: 2,
    settings: &[
        // About the entries of three tenants.
        ("DFS_SPLIT_ENTRIES", "1000"),
        // A node keeps four segments, and their index in memory. At the default size, that index
        // takes up to an hour of this workload to reach its level.
        ("DFS_LOG_SEGMENT_SIZE", "16MiB"),
        ("DFS_KEEP_VERSIONS", "2"),
        ("DFS_KEEP_FOR", "0s"),
        ("DFS_GRACE", "30s"),
        ("DFS_UPLOAD_TTL", "5m"),
    ],
};
