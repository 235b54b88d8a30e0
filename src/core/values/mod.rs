//! The value types that need no [`Error`](crate::error::Error), and that errors can therefore
//! contain. Other crates import them from [`types`](crate::types).
//!
//! | file | contents |
//! |---|---|
//! | `ids`, `time` | newtypes and timestamps |
//! | `attrs`, `xattrs`, `extensions` | what files and directories have in common |
//! | `file`, `extent`, `etag` | a file version, its content, and the conditions that name it |
//! | `redundancy`, `fragment` | replica counts, erasure codes, and what a node stores of a chunk |
//! | `policy` | the settings that a directory passes down |
//! | `versioning` | version ids, retentions and legal holds |
//! | `quota` | the limits of a directory or a user, and the usage that counts against them |
//! | `key_action`, `policy_action` | the actions that access keys and bucket policies name |
//! | `levels` | durability of writes and freshness of reads |
//! | `feature_level` | what a node, a client or a cluster understands |

mod attrs;
mod etag;
mod extensions;
mod extent;
mod feature_level;
mod file;
mod fragment;
mod ids;
mod key_action;
mod levels;
mod policy;
mod policy_action;
mod quota;
mod redundancy;
mod time;
mod versioning;
mod xattrs;

pub use attrs::{Attrs, Kind, MODE_BITS, SET_ID_BITS};
pub use etag::{ETag, Precondition, Replacement};
pub use extensions::{
    AccessTime, ChangedRanges, ChargedTo, ErasedVersions, Extension, Extensions, Generation,
    ImportedFrom, LinkCount, MultipartUpload, S3Checksum, TruncatedSince,
};
pub use extent::{ChunkId, ChunkRange, Extent, PageRef};
pub use feature_level::{Feature, FeatureLevel};
pub use file::{Content, Device, FileInfo, Pages, RewriteInfo, Special};
pub use fragment::{FragmentId, FragmentLayout};
pub use ids::{
    BlobId, CaPin, ChunkHash, ClusterId, ClusterIncarnation, DirVersion, Epoch, FileId,
    FileVersion, Gid, GroupId, Inode, Keyspace, LeaseId, LogIndex, Mac, NodeId, OpSeq, PageId,
    PinId, ReplicaId, Revision, SessionId, SessionSlot, ShardTime, SnapshotId, TxnId, Uid,
    UploadId, WallTime,
};
pub use key_action::KeyAction;
pub use levels::{Ack, ReadLevel, ShardIndex};
pub use policy::{Ceilings, Coding, ColdPolicy, Compression, OverwriteRule, Policy, Settings};
pub use policy_action::PolicyAction;
pub use quota::{
    Quota, QuotaChange, QuotaExcess, QuotaHolder, QuotaId, QuotaUnit, Usage, UsageParts,
};
pub use redundancy::Redundancy;
pub use time::Timestamp;
pub use versioning::{
    DefaultRetention, LegalHold, RestoredId, Retention, RetentionMode, VersionHistory, VersionId,
    Versioning,
};
pub use xattrs::Xattrs;
