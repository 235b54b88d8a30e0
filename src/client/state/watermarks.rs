//! Keeps stale and bounded reads monotonic for each client. Each request carries the highest log
//! index that the client has seen for the shard, and a response from a replica that lags behind it
//! is rejected.

use crate::api::error::invalid_response;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ClusterIncarnation, GroupId, LogIndex, ReadLevel, ShardIndex};
use dfs_proto::ClientResponse;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// The highest log index seen for each shard. Shared by all clones of a client.
#[derive(Debug, Default)]
pub(crate) struct ReadWatermarks {
    shards: Mutex<BTreeMap<GroupId, LogIndex>>,
    /// The cluster's incarnation in which they were seen.
    incarnation: Mutex<ClusterIncarnation>,
}

impl ReadWatermarks {
    /// Returns the watermarks, after dropping those from before a recovery, which may have
    /// shortened the logs.
    pub(crate) fn of(&self, incarnation: ClusterIncarnation) -> &Self {
        if std::mem::replace(&mut *self.incarnation.lock(), incarnation) != incarnation {
            self.shards.lock().clear();
        }
        self
    }

    /// Returns the read level to request, so that a read that starts now is at least as recent as
    /// every completed one.
    pub(crate) fn level(&self, shard: GroupId, level: ReadLevel) -> ReadLevel {
        let since = || {
            let watermark = self.shards.lock().get(&shard).copied();
            let index = watermark.unwrap_or(LogIndex(0));
            ShardIndex { shard, index }
        };
        match level {
            ReadLevel::Stale | ReadLevel::Since(_) => ReadLevel::Since(since()),
            ReadLevel::Bounded(ms) | ReadLevel::BoundedSince { ms, .. } => {
                ReadLevel::BoundedSince { ms, since: since() }
            }
            ReadLevel::Linearizable | ReadLevel::Follower => level,
        }
    }

    /// Unwraps the response to a stale or bounded read, which may be a failure, and advances the
    /// watermark. Responses to other requests are returned unchanged.
    ///
    /// # Errors
    /// `redirect` if the response is older than the request's watermark. The retry goes to the
    /// leader, because another replica may lag too.
    pub(crate) fn accept(
        &self,
        level: ReadLevel,
        response: ClientResponse,
    ) -> Result<ClientResponse> {
        let Some(since) = level.since() else {
            return Ok(response);
        };
        let (at, response) = match response {
            ClientResponse::AsOf { at, response } => (at, response),
            ClientResponse::Failed(_) => return Ok(response),
            _ => return Err(invalid_response("the log index of the read")),
        };
        if at.shard != since.shard || at.index < since.index {
            let why = format!(
                "the node's replica of shard {} is behind an earlier read (at entry {}, need {})",
                since.shard, at.index, since.index
            );
            return Err(Error::new(Code::Redirect, why));
        }
        let response = codec::decode(&response)?;
        let mut shards = self.shards.lock();
        let watermark = shards.entry(at.shard).or_insert(at.index);
        *watermark = at.index.max(*watermark);
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: GroupId = GroupId::FIRST;

    fn at(index: u64) -> ShardIndex {
        let index = LogIndex(index);
        ShardIndex {
            shard: SHARD,
            index,
        }
    }

    fn as_of(at: ShardIndex) -> ClientResponse {
        let response = codec::encode(&ClientResponse::NotModified).into();
        ClientResponse::AsOf { at, response }
    }

    #[test]
    fn read_requests_the_highest_index_seen_before_it_started() {
        let watermark = ReadWatermarks::default();
        let begin = || watermark.level(SHARD, ReadLevel::Stale);
        let first = begin();
        assert_eq!(first, ReadLevel::Since(at(0)));
        // Three concurrent reads complete out of order.
        for index in [5, 7, 6] {
            let response = watermark.accept(first, as_of(at(index)));
            assert_eq!(response.unwrap(), ClientResponse::NotModified);
        }
        assert_eq!(begin(), ReadLevel::Since(at(7)));
        let elsewhere = watermark.level(GroupId(9), ReadLevel::Stale);
        let nothing = ShardIndex {
            shard: GroupId(9),
            ..at(0)
        };
        assert_eq!(elsewhere, ReadLevel::Since(nothing));
        let fresh = ReadLevel::Linearizable;
        assert_eq!(watermark.level(SHARD, fresh), fresh);
    }

    #[test]
    fn response_with_an_older_or_missing_index_is_rejected() {
        let watermark = ReadWatermarks::default();
        let stale_read = ReadLevel::Since(at(7));
        let older = watermark.accept(stale_read, as_of(at(6))).unwrap_err();
        assert_eq!(older.code, Code::Redirect, "{older}");
        let other = ShardIndex {
            shard: GroupId(9),
            ..at(8)
        };
        watermark.accept(stale_read, as_of(other)).unwrap_err();
        watermark
            .accept(stale_read, ClientResponse::NotModified)
            .unwrap_err();
        assert_eq!(
            watermark.level(SHARD, ReadLevel::Stale),
            ReadLevel::Since(at(0))
        );
        watermark.accept(stale_read, as_of(at(7))).unwrap();
    }
}
