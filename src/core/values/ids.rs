//! Newtypes for ids, counters, times and hashes.

use serde::{Deserialize, Serialize};
use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl $name {
            /// Returns the next value. The ranges are too wide to overflow in practice.
            pub fn next(self) -> Self {
                Self(self.0.checked_add(1).expect("the range of this id cannot run out"))
            }
        }
    };
}

number! {
    /// A node id, assigned by the root group when the node joins and never reused. The first is 1.
    NodeId(u64)
}
number! {
    /// A Raft group. 0 is the root group, 1 the shard of `/`.
    GroupId(u64)
}
number! {
    /// One replica of one group (openraft's node id). Never reused within its group.
    ReplicaId(u64)
}
number! {
    /// Index of an entry in one group's log. 0 means none.
    LogIndex(u64)
}
number! {
    /// The key prefix of a replica's records in this node's store. Local to the node and never sent
    /// over the network.
    Keyspace(u32)
}
number! {
    /// The number under which a file or directory is stored. 1 is `/`. It changes when the entry
    /// moves to another shard, because shards share a keyspace on disk; [`FileId`] does not.
    Inode(u64)
}
number! {
    /// The permanent identity of a file or directory: its [`Inode`] at creation. Unique in the
    /// cluster, never reused, and kept by renames and merges. Users see it as the inode number.
    FileId(u64)
}
number! {
    /// A page of extents. Allocated from the same ranges as inodes, so unique in the cluster.
    PageId(u64)
}
number! {
    /// Inline content, a page index or a set of extended attributes. Allocated from the same ranges
    /// as inodes, so unique in the cluster.
    BlobId(u64)
}
number! {
    /// A numeric user id. The first administrator is 0. Files may have ids that no user has.
    Uid(u32)
}

impl Uid {
    /// The author of what is written without a signature. No account can have it.
    pub const ANONYMOUS: Uid = Uid(u32::MAX - 2);
    /// The author of what lifecycle rules delete. No account can have it.
    pub const LIFECYCLE: Uid = Uid(u32::MAX - 3);
    /// The author of all changes of volumes, whose pods choose their own uids. No account can have it.
    pub const VOLUME: Uid = Uid(u32::MAX - 4);
    /// The uids of attachments, each of which lets one host use one volume. No account can have one.
    pub const ATTACHMENTS: std::ops::Range<u32> = 0xf000_0000..0xffff_0000;

    /// Returns whether this is in [`Uid::ATTACHMENTS`].
    pub fn is_attachment(self) -> bool {
        Uid::ATTACHMENTS.contains(&self.0)
    }
}

number! {
    /// A numeric group id. The first administrator's group is 0.
    Gid(u32)
}
number! {
    /// Counts the recoveries of a cluster from a lost quorum; 0 until the first.
    ClusterIncarnation(u32)
}
number! {
    /// The id of a cross-shard transaction. The participant allocates it from its range of inodes,
    /// so it is unique in the cluster.
    TxnId(u64)
}
number! {
    /// The id of a snapshot. Allocated from the same ranges as inodes, so unique in the cluster.
    SnapshotId(u64)
}
number! {
    /// Version of a file's content; the first is 1.
    FileVersion(u64)
}
number! {
    /// Increases whenever a directory's entries or attributes change, and survives moves. It starts
    /// at [`DirVersion::first`].
    DirVersion(u64)
}
number! {
    /// Counts a shard's changes; each changelog row has one. 0 precedes the first change.
    Revision(u64)
}
number! {
    /// Milliseconds counted by a shard's leaders, independent of wall clocks. See the `shard`
    /// documentation.
    ShardTime(u64)
}
number! {
    /// A ring epoch or chain epoch.
    Epoch(u64)
}
number! {
    /// Sequence number of a request within a session slot; the first is 1.
    OpSeq(u64)
}
number! {
    /// A slot of a session, which holds one request in flight. Less than `SESSION_SLOTS_MAX`.
    SessionSlot(u16)
}
number! {
    /// Wall-clock time in milliseconds since 1970 UTC. For display, not for ordering events.
    WallTime(i64)
}

impl GroupId {
    /// The root group, which holds the state of the cluster.
    pub const ROOT: GroupId = GroupId(0);
    /// The shard of `/`.
    pub const FIRST: GroupId = GroupId(1);
    /// The groups that every cluster has.
    pub const BUILTIN: [GroupId; 2] = [GroupId::ROOT, GroupId::FIRST];
}

impl Inode {
    /// The directory `/`.
    pub const ROOT: Inode = Inode(1);
    /// End of the first shard's initial range of ids. Later ranges start here.
    pub const FIRST_END: Inode = Inode(1 << 40);
}

impl FileId {
    /// The directory `/`.
    pub const ROOT: FileId = FileId(Inode::ROOT.0);
}

impl ClusterIncarnation {
    /// The amount by which a recovery raises a counter, so that no value that only lost nodes knew
    /// of is issued again. At 60,000 values a second, a survivor may lag by twenty hours.
    pub const COUNTER_GAP: u64 = 1 << 32;

    /// Returns by how many gaps a state of incarnation `earlier` raises its counters. It may have
    /// missed recoveries, each of which has used a gap. The bound rules out an overflow.
    pub fn gaps_since(self, earlier: ClusterIncarnation) -> u64 {
        self.0.saturating_sub(earlier.0).clamp(1, 1_000).into()
    }
}

impl DirVersion {
    /// Returns the version of a new directory: a hash of its id, below 2^48.
    ///
    /// A version identifies a directory's state only together with its [`FileId`]. Starting far
    /// apart also protects a script that compares the versions of one path and ignores the id.
    pub fn first(id: FileId) -> DirVersion {
        // Fibonacci hashing (Knuth, TAOCP volume 3, section 6.4): consecutive ids land far apart.
        const GOLDEN_RATIO: u64 = 0x9e37_79b9_7f4a_7c15;
        DirVersion((id.0.wrapping_sub(FileId::ROOT.0).wrapping_mul(GOLDEN_RATIO) >> 16) + 1)
    }

    /// Returns the version after a change in this incarnation of the cluster. The bits from 2^49 on
    /// hold the incarnation, so a version that a recovery has lost is not issued again.
    pub fn next_in(self, incarnation: ClusterIncarnation) -> DirVersion {
        const COUNT_BITS: u32 = 49;
        let next = self.next().0;
        let count = next & ((1 << COUNT_BITS) - 1);
        let incarnation = u64::from(incarnation.0) % (1 << 14);
        DirVersion(next.max((incarnation << COUNT_BITS) | count))
    }
}

impl ShardTime {
    /// Reported by a node that cannot tell the shard time from its records.
    pub const UNKNOWN: ShardTime = ShardTime(u64::MAX);

    /// Returns the milliseconds from `earlier` to `self`, or 0 if `earlier` is later.
    pub fn since(self, earlier: ShardTime) -> u64 {
        self.0.saturating_sub(earlier.0)
    }

    /// Returns the time `ms` milliseconds later, saturating.
    pub fn plus_ms(self, ms: u64) -> ShardTime {
        ShardTime(self.0.saturating_add(ms))
    }
}

macro_rules! bytes_id {
    ($(#[$doc:meta])* $name:ident($len:literal)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub [u8; $len]);

        impl $name {
            /// Parses the hexadecimal form that `Display` writes.
            pub fn parse(text: &str) -> Option<Self> {
                let mut out = [0u8; $len];
                if text.len() != 2 * $len || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
                    return None;
                }
                for (byte, pair) in out.iter_mut().zip(text.as_bytes().chunks(2)) {
                    let pair = std::str::from_utf8(pair).ok()?;
                    *byte = u8::from_str_radix(pair, 16).ok()?;
                }
                Some(Self(out))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{self}")
            }
        }
    };
}

bytes_id! {
    /// BLAKE3 hash of a chunk's bytes: both its name and its checksum.
    ChunkHash(32)
}
bytes_id! {
    /// A cluster id, chosen randomly at the cluster's first start.
    ClusterId(16)
}
bytes_id! {
    /// A session id, chosen randomly by the client.
    SessionId(16)
}
bytes_id! {
    /// An upload id, chosen randomly by the client.
    UploadId(16)
}
bytes_id! {
    /// One reader's hold on a file version, chosen randomly by the client.
    PinId(16)
}
bytes_id! {
    /// The secret part of a lock token, chosen randomly by the client.
    LeaseId(16)
}
bytes_id! {
    /// A truncated keyed BLAKE3 hash that authenticates a ticket.
    Mac(16)
}

bytes_id! {
    /// A prefix of the BLAKE3 hash of a CA certificate. It lets the bearer of a token authenticate
    /// the cluster before having its CA.
    CaPin(16)
}

impl CaPin {
    /// Returns the pin of a CA certificate (DER).
    pub fn of(ca: &[u8]) -> Self {
        let hash = blake3::hash(ca);
        CaPin(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }
}

impl ChunkHash {
    /// Hashes the bytes of a chunk.
    pub fn of(bytes: &[u8]) -> Self {
        ChunkHash(*blake3::hash(bytes).as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_round_trips() {
        let id = ClusterId([0xab; 16]);
        assert_eq!(ClusterId::parse(&id.to_string()), Some(id));
        assert_eq!(ClusterId::parse("xyz"), None);
        assert_eq!(ClusterId::parse(&"+a".repeat(16)), None);
        assert_eq!(ClusterId::parse(&"é".repeat(16)), None);
    }

    #[test]
    fn shard_time_never_runs_backwards() {
        assert_eq!(ShardTime(5).since(ShardTime(9)), 0);
    }
}
