//! What a client learns of a bucket.

use dfs_access::DocumentKind;
use dfs_core::types::Uid;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The response to [`ClientRequest::Bucket`](crate::ClientRequest::Bucket).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BucketInfo {
    pub owner: Uid,
    /// The texts that the request's action reads.
    pub documents: BTreeMap<DocumentKind, String>,
    /// A public policy or ACL is in force. Only for `GetBucketPolicyStatus`.
    pub is_public: bool,
}

impl BucketInfo {
    /// The documents that gateways apply themselves, and so cache.
    pub const FOR_GATEWAYS: [DocumentKind; 4] = [
        DocumentKind::Cors,
        DocumentKind::Encryption,
        DocumentKind::Lifecycle,
        DocumentKind::Ownership,
    ];
}
