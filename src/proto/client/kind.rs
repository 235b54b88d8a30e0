//! The kinds of client requests that the metrics of nodes and mounts distinguish.

/// The value of the label `call`. Each request has one in its [facts](crate::RequestFacts).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallKind {
    Mutate,
    Stat,
    List,
    Resolve,
    PutChunk,
    GetChunk,
    Other,
    Hello,
    Watch,
    LockWait,
    Admin,
    Delegation,
}

impl CallKind {
    /// The labels, by the position of the variant.
    pub const NAMES: [&'static str; 12] = [
        "mutate",
        "stat",
        "list",
        "resolve",
        "put_chunk",
        "get_chunk",
        "other",
        "hello",
        "watch",
        "lock_wait",
        "admin",
        "delegation",
    ];

    /// The calls before this position are work on files. The others mostly wait or poll, and would
    /// distort the rate and the latency of the node's traffic.
    pub const FILE_CALLS: usize = CallKind::Hello as usize;
}
