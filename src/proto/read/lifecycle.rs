//! What a run of a bucket's lifecycle rules must not take from its own machine.

use bytes::Bytes;
use dfs_core::types::{FileId, Uid, WallTime};
use serde::{Deserialize, Serialize};

/// The response to [`ClientRequest::Lifecycle`](crate::ClientRequest::Lifecycle).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleInfo {
    pub bucket: FileId,
    pub owner: Uid,
    /// The value of the attribute [`LifecycleInfo::XATTR`]; `None`: the bucket has none.
    pub document: Option<Bytes>,
    /// The leader's clock, which agrees with those of the majority.
    pub now: WallTime,
    /// The setting `lifecycle_day`.
    pub day_ms: u64,
}

impl LifecycleInfo {
    /// The extended attribute that holds the rules.
    pub const XATTR: &str = "trusted.dfs.bucket.lifecycle";
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let info = LifecycleInfo {
            bucket: FileId(9),
            owner: Uid(7),
            document: Some("d".into()),
            now: WallTime(3),
            day_ms: 5,
        };
        assert_eq!(
            dfs_core::codec::encode(&info),
            b"\x02\x09\x07\x01\x01d\x06\x05"
        );
    }
}
