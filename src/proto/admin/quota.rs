//! The quotas that clients are shown, and the usage that nodes exchange through the root leader.

use bytes::Bytes;
use dfs_core::types::{ClusterIncarnation, DfsPath, GroupId, Quota, QuotaId, Usage};
use serde::{Deserialize, Serialize};

/// A quota with its usage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaInfo {
    pub subject: QuotaSubject,
    pub limits: Quota,
    pub usage: Usage,
    /// The usage was read from one state of one shard. Otherwise it may be some seconds old.
    pub is_exact: bool,
}

/// What has a quota.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum QuotaSubject {
    Dir(DfsPath),
    /// The user of this name.
    User(String),
}

/// Some of the quotas of one shard's directories.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaPage {
    pub quotas: Vec<QuotaInfo>,
    /// Where the next page starts; `None` on the last page.
    pub next: Option<Bytes>,
}

/// What a node tells the root leader about the shards that have changed since its last report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageReport {
    /// How far the node has received the totals.
    pub cursor: UsageCursor,
    pub shards: Vec<ShardUsage>,
}

/// A position in the changes of the totals. Each root leader restarts the numbering.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageCursor {
    /// Term of the root group.
    pub term: u64,
    /// Number of the last change received.
    pub upto: u64,
}

/// One shard's usage of the quotas that span shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardUsage {
    pub shard: GroupId,
    /// The shard's incarnation and applied index, which order its reports.
    pub version: (ClusterIncarnation, u64),
    /// All quotas that are not listed have no usage. Otherwise they are as in the sender's last report.
    pub is_full: bool,
    pub usage: Vec<(QuotaId, Usage)>,
}

/// The root leader's response to a [`UsageReport`], which its totals include.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsageTotals {
    pub cursor: UsageCursor,
    /// The totals that have changed since the report's cursor.
    pub changed: Vec<(QuotaId, Usage)>,
    /// Further totals have changed.
    pub has_more: bool,
    /// The leader is new, so some shards may not have reported yet.
    pub is_partial: bool,
    /// The shards whose usage was ignored, and must be sent again in full.
    pub rejected: Vec<GroupId>,
}
