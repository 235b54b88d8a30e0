//! Pure: the kinds of faults. The schedule picks from them and expands each into actions.

/// Kinds of faults. Their names appear in reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    Kill,
    /// A node's outgoing datagrams are dropped and it crashes shortly after, so no host learns what
    /// it did in between.
    MuteKill,
    PowerCut,
    PowerCutAll,
    PowerCutAtWrite,
    Outage,
    Pause,
    Isolate,
    /// Partitions the hosts into two sides. One side may be the leader with some clients.
    Partition,
    /// A one-way partition, or a partial one between two nodes that both reach all others.
    AsymmetricPartition,
    Loss,
    Duplication,
    Jitter,
    Corruption,
    MtuBlackHole,
    WallJump,
    ClockDrift,
    ReadErrors,
    SyncError,
    SlowDisk,
    FullDisk,
    KillClient,
    /// Another node joins.
    Join,
    /// A node joins, and another is drained and removed.
    Decommission,
    /// A node loses its disk and joins as a new node. Its old id is removed.
    Wipe,
    /// Bits flip in the files of a single node.
    BitRot,
    /// Malformed datagrams and frames.
    Garbage,
    /// After the faults end, clients keep working for longer than the shortest GC grace period.
    Quiet,
    /// The current leader is killed once a second.
    LeaderKills,
    /// Nodes form a ring and reach only their neighbours. Each sees a majority, but no two see the
    /// same one.
    RingPartition,
    /// A wall clock jumps back and forth many times a second.
    ClockStrobe,
    /// A node loses its metadata database and nothing else.
    MetadataLoss,
    /// One host or all move away, to unequal round trips of up to 200 ms.
    Distance,
    /// A host's uplink is limited to a few Mbit/s.
    SlowLink,
    /// The leader turns deaf or mute, or loses some of its links.
    LeaderCut,
    /// Two of five nodes lose their disks at the same moment.
    DoubleLoss,
    /// Nodes have two chunk directories, and one node loses one of them.
    ChunkDiskLoss,
    /// A node's disks stop responding.
    HungDisk,
    /// A node is lost with its disks, and a new one joins with `--replace`.
    Replacement,
    /// The same, but the chunk disks survive, and the new node adopts them.
    Adoption,
    /// Nodes have two chunk directories, and the operator drains one and adds it again.
    DiskDrain,
    /// After all other checks, a majority is lost for good and the operator recovers the cluster.
    LostQuorum,
}

pub const KINDS: [FaultKind; 28] = [
    FaultKind::Kill,
    FaultKind::MuteKill,
    FaultKind::PowerCut,
    FaultKind::PowerCutAll,
    FaultKind::PowerCutAtWrite,
    FaultKind::Outage,
    FaultKind::Pause,
    FaultKind::Isolate,
    FaultKind::Partition,
    FaultKind::AsymmetricPartition,
    FaultKind::Loss,
    FaultKind::Duplication,
    FaultKind::Jitter,
    FaultKind::Corruption,
    FaultKind::MtuBlackHole,
    FaultKind::WallJump,
    FaultKind::ClockDrift,
    FaultKind::ReadErrors,
    FaultKind::SyncError,
    FaultKind::SlowDisk,
    FaultKind::FullDisk,
    FaultKind::KillClient,
    FaultKind::Join,
    FaultKind::Decommission,
    FaultKind::Wipe,
    FaultKind::BitRot,
    FaultKind::Garbage,
    FaultKind::Quiet,
];

/// Kinds that were added later. They use a separate RNG stream and affect only some seeds, so that
/// the regression seeds keep their meaning.
pub const LATER_KINDS: [FaultKind; 4] = [
    FaultKind::LeaderKills,
    FaultKind::RingPartition,
    FaultKind::ClockStrobe,
    FaultKind::MetadataLoss,
];
/// One in this many seeds gets one of the later kinds.
pub const LATER_ONE_IN: u32 = 4;
