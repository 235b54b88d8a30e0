//! What a run of a bucket's lifecycle rules must not take from its own machine.

use crate::change::policy::LifecycleRecord;
use dfs_core::types::{FileId, WallTime};
use serde::{Deserialize, Serialize};

/// The response to [`ClientRequest::Lifecycle`](crate::ClientRequest::Lifecycle).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleInfo {
    pub bucket: FileId,
    /// The text of the rules, which are in force.
    pub rules: String,
    /// `None`: no gateway has seen these rules yet.
    pub record: Option<LifecycleRecord>,
    /// The leader's clock, which agrees with those of the majority.
    pub now: WallTime,
    /// The setting `lifecycle_day`.
    pub day_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        let info = LifecycleInfo {
            bucket: FileId(9),
            rules: "d".into(),
            record: None,
            now: WallTime(3),
            day_ms: 5,
        };
        assert_eq!(dfs_core::codec::encode(&info), b"\x02\x09\x01d\x00\x06\x05");
    }
}
