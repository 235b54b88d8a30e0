//! Pure: read-only queries on the root group's records.

use crate::records::{
    CA, CLUSTER, CaRecord, ClusterRecord, DESTROYED_SHARDS, EPOCHS, NODES, REMOVED_SHARDS, Role,
    SHARD_COUNT, SHARDS, ShardRecord, TICKET_KEYS, TOKENS, TicketKey, TokenRecord, USER_GROUPS,
    USERS, UserRecord, key, singleton_key, user_key,
};
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, NodeId, ShardTime};
use dfs_proto::{
    AccountTable, ClusterView, GroupAccount, NodeInfo, RingEpoch, TokenInfo, TokenRole, UserInfo,
};
use dfs_store::KeyspaceRead;
use serde::de::DeserializeOwned;
use std::sync::Arc;

/// Returns the cluster record.
pub fn cluster(view: &dyn KeyspaceRead) -> Result<ClusterRecord> {
    get_record(view, &singleton_key(CLUSTER))?
        .ok_or_else(|| Error::corrupt("the root group is empty"))
}

/// Returns the CA's record.
pub fn ca(view: &dyn KeyspaceRead) -> Result<CaRecord> {
    get_record(view, &singleton_key(CA))?.ok_or_else(|| Error::corrupt("the root group has no CA"))
}

/// Returns a node's record, if it has ever joined.
pub fn node(view: &dyn KeyspaceRead, node: NodeId) -> Result<Option<NodeInfo>> {
    get_record(view, &key(NODES, node.0))
}

/// Returns all nodes, ordered by id.
pub fn nodes(view: &dyn KeyspaceRead) -> Result<Vec<NodeInfo>> {
    scan_table(view, NODES)
}

/// Returns the keys that are still valid for tickets, oldest first.
pub fn ticket_keys(view: &dyn KeyspaceRead) -> Result<Vec<TicketKey>> {
    scan_table(view, TICKET_KEYS)
}

/// Returns a token's record, spent or not.
pub fn token(view: &dyn KeyspaceRead, id: u64) -> Result<Option<TokenRecord>> {
    get_record(view, &key(TOKENS, id))
}

/// Returns all tokens, ordered by id.
pub(crate) fn tokens(view: &dyn KeyspaceRead) -> Result<Vec<TokenRecord>> {
    scan_table(view, TOKENS)
}

/// Describes the tokens that have not expired at the time `now`, ordered by expiry.
pub fn token_infos(view: &dyn KeyspaceRead, now: ShardTime) -> Result<Vec<TokenInfo>> {
    let mut valid = tokens(view)?;
    valid.retain(|token| token.expires > now);
    valid.sort_by_key(|token| token.expires);
    let infos = valid.into_iter().map(|token| TokenInfo {
        id: token.id,
        expires_in_ms: match token.role {
            Role::JoinSecret => u64::MAX,
            _ => token.expires.0 - now.0,
        },
        role: match token.role {
            Role::Node | Role::JoinSecret => TokenRole::Node,
            Role::User { name, group, admin } => TokenRole::User { name, group, admin },
        },
        used: token.spent.is_some(),
    });
    Ok(infos.collect())
}

/// Returns a user's record, even if the user was removed.
pub fn user(view: &dyn KeyspaceRead, name: &str) -> Result<Option<UserRecord>> {
    get_record(view, &user_key(name))
}

/// Returns all users, ordered by name.
pub(crate) fn users(view: &dyn KeyspaceRead) -> Result<Vec<UserRecord>> {
    scan_table(view, USERS)
}

/// Returns all groups of users, ordered by gid.
pub(crate) fn user_groups(view: &dyn KeyspaceRead) -> Result<Vec<GroupAccount>> {
    scan_table(view, USER_GROUPS)
}

/// Describes all users for an operator, ordered by name.
pub fn user_infos(view: &dyn KeyspaceRead) -> Result<Vec<UserInfo>> {
    let names = AccountTable {
        users: Vec::new(),
        groups: user_groups(view)?,
    };
    let users = users(view)?.into_iter();
    Ok(users.map(|user| user.into_info(&names)).collect())
}

/// Returns the open ring epochs, oldest first.
pub fn ring_epochs(view: &dyn KeyspaceRead) -> Result<Vec<RingEpoch>> {
    scan_table(view, EPOCHS)
}

/// Returns the child shards, ordered by id.
pub fn shards(view: &dyn KeyspaceRead) -> Result<Vec<ShardRecord>> {
    scan_table(view, SHARDS)
}

/// Returns the oldest child shards, as many as have `bytes_max` bytes of records.
pub fn oldest_shards(view: &dyn KeyspaceRead, bytes_max: usize) -> Result<Vec<ShardRecord>> {
    let mut found = Vec::new();
    let mut bytes = 0;
    view.scan(&[SHARDS], Some(&[SHARDS + 1]), &mut |key, value| {
        found.push(codec::decode(value)?);
        bytes += key.len() + value.len();
        Ok(bytes < bytes_max)
    })?;
    Ok(found)
}

/// Returns the record of a child shard that is attached.
pub fn shard(view: &dyn KeyspaceRead, shard: GroupId) -> Result<Option<ShardRecord>> {
    get_record(view, &key(SHARDS, shard.0))
}

/// Returns the number of child shards.
pub fn shard_count(view: &dyn KeyspaceRead) -> Result<usize> {
    Ok(get_record(view, &singleton_key(SHARD_COUNT))?.unwrap_or(0))
}

/// Returns whether a shard is removed, and can still be undeleted.
pub fn is_removed(view: &dyn KeyspaceRead, shard: GroupId) -> Result<bool> {
    Ok(view.get(&key(REMOVED_SHARDS, shard.0))?.is_some())
}

/// Returns the removed shards that can still be undeleted.
pub fn removed_shards(view: &dyn KeyspaceRead) -> Result<Vec<GroupId>> {
    scan_table(view, REMOVED_SHARDS)
}

/// Returns all shards that were ever destroyed.
pub fn destroyed_shards(view: &dyn KeyspaceRead) -> Result<Vec<GroupId>> {
    scan_table(view, DESTROYED_SHARDS)
}

/// Returns whether a shard is destroyed.
pub fn is_destroyed(view: &dyn KeyspaceRead, shard: GroupId) -> Result<bool> {
    Ok(view.get(&key(DESTROYED_SHARDS, shard.0))?.is_some())
}

/// Builds the cluster view: everything that all nodes must know.
pub fn view(view: &dyn KeyspaceRead) -> Result<ClusterView> {
    let cluster = cluster(view)?;
    let ca = ca(view)?;
    let keys = ticket_keys(view)?;
    let accounts = AccountTable {
        users: users(view)?.into_iter().map(|user| user.account).collect(),
        groups: user_groups(view)?,
    };
    Ok(ClusterView {
        version: cluster.view,
        cluster: cluster.id,
        incarnation: cluster.incarnation,
        recovery: cluster.recovery,
        nodes: nodes(view)?,
        epochs: ring_epochs(view)?,
        ticket_keys: keys.into_iter().map(|key| (key.epoch, key.key)).collect(),
        accounts: Arc::new(accounts),
        ca: ca.certificate,
        sealed_ca: ca.encrypted,
        time: cluster.time,
        extensions: cluster.extensions,
    })
}

/// Reads and decodes one record.
pub(crate) fn get_record<T: DeserializeOwned>(
    view: &dyn KeyspaceRead,
    key: &[u8],
) -> Result<Option<T>> {
    view.get(key)?
        .map(|bytes| codec::decode(&bytes))
        .transpose()
}

pub(crate) fn scan_table<T: DeserializeOwned>(
    view: &dyn KeyspaceRead,
    table: u8,
) -> Result<Vec<T>> {
    scan_prefix(view, &[table])
}

/// Returns the records of one table whose keys start with a prefix, in order.
pub(crate) fn scan_prefix<T: DeserializeOwned>(
    view: &dyn KeyspaceRead,
    prefix: &[u8],
) -> Result<Vec<T>> {
    let mut found = Vec::new();
    view.scan(prefix, Some(&[prefix[0] + 1]), &mut |key, bytes| {
        if key.starts_with(prefix) {
            found.push(codec::decode(bytes)?);
        }
        Ok(key.starts_with(prefix))
    })?;
    Ok(found)
}
