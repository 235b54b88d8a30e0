//! Pure: what the conditions of a policy can test about a request.

use dfs_core::types::PolicyAction;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// What the conditions of a policy can test, and a shard cannot see. Only nodes supply them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Facts {
    /// The other end of the connection: `aws:SourceIp`. `None`: unknown.
    pub address: Option<IpAddr>,
    /// The connection is not encrypted: the opposite of `aws:SecureTransport`.
    pub is_plaintext: bool,
    /// Only those that the request's operation acts on. A client could add others to meet a condition.
    /// `None`: the value is too long, so a condition on it holds for a Deny and not for an Allow.
    pub headers: BTreeMap<HeaderFact, Option<String>>,
    /// The gateway reveals only as much of what it reads as this action does, so a policy treats its
    /// reads as this action. GetObjectAcl, for example, must open the object.
    pub reads_for: Option<PolicyAction>,
}

impl Facts {
    /// Records a header. The bounds keep requests and log entries small.
    pub fn set_header(&mut self, name: HeaderFact, value: &str) {
        let bytes_max = match name {
            HeaderFact::Referer | HeaderFact::UserAgent | HeaderFact::CopySource => 2_048,
            _ => 64,
        };
        let value = (value.len() <= bytes_max).then(|| value.to_owned());
        self.headers.insert(name, value);
    }

    /// Returns whether a read prepares a change, whose own decision tests its tags, lock and headers.
    pub(crate) fn precedes_change(&self) -> bool {
        self.reads_for
            .is_some_and(|action| action.name().starts_with("s3:Put"))
    }
}

/// A header or parameter of an HTTP request that is a condition key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum HeaderFact {
    Referer,
    UserAgent,
    MaxKeys,
    /// `x-amz-copy-source`, as the decoded `BUCKET/KEY`.
    CopySource,
    /// `x-amz-acl`.
    Acl,
    /// `x-amz-metadata-directive`.
    MetadataDirective,
    /// `x-amz-server-side-encryption`.
    Encryption,
    /// `x-amz-storage-class`.
    StorageClass,
}

impl HeaderFact {
    /// Returns whether it describes a new object. Only the first request of a multipart upload has those.
    pub(crate) fn describes_object(self) -> bool {
        matches!(
            self,
            Self::Acl | Self::MetadataDirective | Self::Encryption | Self::StorageClass
        )
    }
}
