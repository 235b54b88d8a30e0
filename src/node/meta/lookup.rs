//! Finds the replies to earlier requests. [`dfs_shard::txn::lookup`] explains which shards are
//! asked, and why those suffice.

use crate::caller::Caller;
use crate::meta::by_id::origin::SHARD_TIMEOUT;
use crate::meta::component::Meta;
use crate::meta::write::user_scoped_session;
use crate::txn::step::unexpected_rejection;
use dfs_core::codec;
use dfs_core::error::{Reason, Result};
use dfs_core::types::GroupId;
use dfs_proto::{ClientResponse, Recollection, RequestId, Scope};
use dfs_shard::txn::call;
use dfs_shard::txn::lookup::{Lookup, ShardLookup};
use futures::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeSet;

/// Shards that one lookup asks at a time.
const CONCURRENT_SHARDS_MAX: usize = 16;
/// Bytes of the copies of a lookup that are in flight. A large one asks fewer shards at a time.
const CONCURRENT_BYTES_MAX: usize = 2 << 20;

impl Meta {
    /// Returns what is known about some of this user's requests.
    ///
    /// # Errors
    /// `unavailable` or `busy` if a shard that may have executed one does not respond.
    pub(crate) async fn op_status(
        &self,
        caller: &Caller,
        mut requests: Vec<RequestId>,
        scope: Scope,
    ) -> Result<ClientResponse> {
        for RequestId(session, ..) in &mut requests {
            *session = user_scoped_session(caller, *session);
        }
        let mut known = vec![Recollection::default(); requests.len()];
        let lookup = &Lookup {
            user: caller.uid,
            requests,
            scope,
        };
        let copies = CONCURRENT_BYTES_MAX / codec::encoded_len(lookup);
        let mut level = BTreeSet::from([GroupId::FIRST]);
        let mut asked = level.clone();
        while !level.is_empty() {
            let shards = stream::iter(std::mem::take(&mut level));
            let responses = shards.map(|shard| self.look_up_in(shard, lookup));
            let mut responses = responses.buffered(copies.clamp(1, CONCURRENT_SHARDS_MAX));
            while let Some(response) = responses.try_next().await? {
                let Some(found) = response else {
                    // The first shard may have adopted its replies only after it was asked.
                    level.insert(GroupId::FIRST);
                    continue;
                };
                level.extend(found.next.into_iter().filter(|next| asked.insert(*next)));
                for (known, more) in known.iter_mut().zip(found.recollections) {
                    known.add(more);
                }
            }
        }
        Ok(ClientResponse::OpStatus(known))
    }

    /// `None`: the shard is destroyed.
    async fn look_up_in(&self, shard: GroupId, lookup: &Lookup) -> Result<Option<ShardLookup>> {
        let query = call::Lookup(lookup.clone());
        let sent = self.coordinator.send_query(shard, query);
        match tokio::time::timeout(SHARD_TIMEOUT, sent).await {
            Ok(Ok(Ok(found))) => Ok(Some(found)),
            Ok(Ok(Err(why))) => Err(unexpected_rejection(why)),
            _ if self.is_destroyed(shard).await => Ok(None),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(Reason::ShardUnreachable { shard }.into()),
        }
    }
}
