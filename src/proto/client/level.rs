//! The consistency level of a request.

use super::ClientRequest;
use dfs_core::types::{ReadLevel, ShardIndex};

impl ClientRequest {
    /// Returns this read with another consistency level. Other requests are returned unchanged.
    pub fn at_level(mut self, new: ReadLevel) -> ClientRequest {
        match &mut self {
            ClientRequest::Stat { level, .. }
            | ClientRequest::StatUnless { level, .. }
            | ClientRequest::StatMany { level, .. }
            | ClientRequest::List { level, .. }
            | ClientRequest::ListWithPosition { level, .. }
            | ClientRequest::Resolve { level, .. }
            | ClientRequest::Locks { level, .. }
            | ClientRequest::Xattrs { level, .. }
            | ClientRequest::Policy { level, .. }
            | ClientRequest::Versions { level, .. }
            | ClientRequest::StatVersion { level, .. }
            | ClientRequest::Deleted { level, .. } => *level = new,
            ClientRequest::Scan(request) | ClientRequest::ScanVersions { request, .. } => {
                request.level = new
            }
            ClientRequest::Find(request) => request.level = new,
            _ => {}
        }
        self
    }

    /// Returns the log index that a replica must have applied to serve this read. The response to
    /// such a read is [`super::ClientResponse::AsOf`]. `None`: another request, or another level.
    pub fn since(&self) -> Option<ShardIndex> {
        self.level()?.since()
    }

    /// Returns the consistency level of a read; `None` for other requests.
    pub fn level(&self) -> Option<ReadLevel> {
        match self {
            ClientRequest::Stat { level, .. }
            | ClientRequest::StatUnless { level, .. }
            | ClientRequest::StatMany { level, .. }
            | ClientRequest::List { level, .. }
            | ClientRequest::ListWithPosition { level, .. }
            | ClientRequest::Resolve { level, .. }
            | ClientRequest::Locks { level, .. }
            | ClientRequest::Xattrs { level, .. }
            | ClientRequest::Policy { level, .. }
            | ClientRequest::Versions { level, .. }
            | ClientRequest::StatVersion { level, .. }
            | ClientRequest::Deleted { level, .. } => Some(*level),
            ClientRequest::Scan(request) | ClientRequest::ScanVersions { request, .. } => {
                Some(request.level)
            }
            ClientRequest::Find(request) => Some(request.level),
            _ => None,
        }
    }
}
