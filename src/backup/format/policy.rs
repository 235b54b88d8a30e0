//! Pure: the policy of a directory in a listing.

use dfs_core::types::{Ceilings, Coding, Compression, OverwriteRule, Policy, Redundancy};
use serde::{Deserialize, Serialize};

/// The storage policy. It is a type of its own, because these names are part of the format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPolicy {
    keep_versions: Option<u32>,
    keep_for_ms: Option<u64>,
    versions_max: Option<u32>,
    trash_ms: Option<u64>,
    chunk_bytes: Option<u64>,
    inline_bytes: Option<u64>,
    upload_ttl_ms: Option<u64>,
    conditional_overwrite: Option<bool>,
    /// The numbers of data and parity fragments, as in [`Redundancy`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    redundancy: Option<[u8; 2]>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ec_bytes_min: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    ec_after_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    compress: Option<bool>,
}

impl From<Policy> for BackupPolicy {
    fn from(policy: Policy) -> BackupPolicy {
        BackupPolicy {
            keep_versions: policy.keep_versions,
            keep_for_ms: policy.keep_for_ms,
            versions_max: policy.versions_max,
            trash_ms: policy.trash_ms,
            chunk_bytes: policy.chunk_bytes,
            inline_bytes: policy.inline_bytes,
            upload_ttl_ms: policy.upload_ttl_ms,
            conditional_overwrite: policy
                .overwrite
                .map(|rule| rule == OverwriteRule::Conditional),
            redundancy: policy.redundancy.map(|it| [it.data, it.parity]),
            ec_bytes_min: policy.coding.bytes_min,
            ec_after_ms: policy.coding.after_ms,
            compress: policy.compression.map(|it| it == Compression::Zstd),
        }
    }
}

impl From<BackupPolicy> for Policy {
    fn from(policy: BackupPolicy) -> Policy {
        Policy {
            keep_versions: policy.keep_versions,
            keep_for_ms: policy.keep_for_ms,
            versions_max: policy.versions_max,
            trash_ms: policy.trash_ms,
            chunk_bytes: policy.chunk_bytes,
            inline_bytes: policy.inline_bytes,
            upload_ttl_ms: policy.upload_ttl_ms,
            overwrite: match policy.conditional_overwrite {
                Some(true) => Some(OverwriteRule::Conditional),
                Some(false) => Some(OverwriteRule::Supersede),
                None => None,
            },
            redundancy: policy
                .redundancy
                .map(|[data, parity]| Redundancy { data, parity }),
            coding: Coding {
                bytes_min: policy.ec_bytes_min,
                after_ms: policy.ec_after_ms,
            },
            compression: policy.compress.map(|compress| {
                if compress {
                    Compression::Zstd
                } else {
                    Compression::Off
                }
            }),
            // `BackupSettings` has these.
            versioning: None,
            ceilings: Ceilings::NONE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_coding_is_kept_and_may_be_absent() {
        let decode = |json| Policy::from(serde_json::from_str::<BackupPolicy>(json).unwrap());
        assert_eq!(decode(r#"{"redundancy":[4,2]}"#).coding, Coding::AT_ONCE);
        let policy = decode(r#"{"redundancy":[4,2],"ec_bytes_min":1048576,"ec_after_ms":7}"#);
        assert_eq!(policy.coding.bytes_min, Some(1 << 20));
        assert_eq!(policy.coding.after_ms, Some(7));
        assert_eq!(Policy::from(BackupPolicy::from(policy)), policy);
    }
}
