//! Chooses the destination of a read from its consistency level, and adds the client's watermark.

use crate::conn::retry::READ_ATTEMPT_TIMEOUT;
use crate::rpc::call::Destination;
use crate::rpc::component::Rpc;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, ReadLevel, RouteKey};
use dfs_proto::call::ClientCall;

impl Rpc {
    /// Sends a read of the namespace to a replica that can serve it at this level.
    pub(crate) async fn call_at<C: ClientCall>(
        &self,
        key: RouteKey<'_>,
        level: ReadLevel,
        call: C,
    ) -> Result<C::Response> {
        let to = match level {
            ReadLevel::Stale | ReadLevel::Since(_) => Destination::Replica(key),
            _ => Destination::Path(key),
        };
        let level = match level {
            // It needs no watermark, and so no lookup of the shard.
            ReadLevel::Linearizable => level,
            _ => self.level_to_request(self.shard_of(key), level),
        };
        let attempt_timeout = READ_ATTEMPT_TIMEOUT.min(self.timeout());
        let read = self.read_at(to, level, call.into_request(), attempt_timeout);
        C::response(read.await?)
    }

    /// Returns the level with a new read watermark if the path now belongs to another shard. The
    /// watermark of the previous shard means nothing there.
    pub(super) fn retarget_read(&self, to: Destination<'_>, level: ReadLevel) -> Option<ReadLevel> {
        let (Destination::Path(path) | Destination::Replica(path)) = to else {
            return None;
        };
        let since = level.since()?;
        let shard = self.shard_of(path);
        (since.shard != shard).then(|| self.level_to_request(shard, level))
    }

    fn level_to_request(&self, shard: GroupId, level: ReadLevel) -> ReadLevel {
        let watermarks = self.state.watermarks.of(self.pool().incarnation.get());
        watermarks.level(shard, level)
    }
}
