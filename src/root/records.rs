//! Pure: the root group's records and their keys.

use bytes::Bytes;
use dfs_core::codec;
use dfs_core::types::{
    ClusterId, ClusterIncarnation, Extensions, Gid, GroupId, NodeId, ReplicaId, ShardTime, Uid,
    WallTime,
};
use dfs_proto::sign_in::IdentityInfo;
use dfs_proto::{AccountTable, UserAccount, UserInfo};
use serde::{Deserialize, Serialize};

// The table bytes. The crate's documentation describes each table.
pub(crate) const CLUSTER: u8 = 1;
pub(crate) const NODES: u8 = 2;
pub(crate) const TICKET_KEYS: u8 = 3;
pub(crate) const CA: u8 = 4;
pub(crate) const TOKENS: u8 = 5;
pub(crate) const USERS: u8 = 6;
pub(crate) const EPOCHS: u8 = 7;
pub(crate) const SHARDS: u8 = 8;
pub(crate) const USER_GROUPS: u8 = 9;
pub(crate) const REMOVED_SHARDS: u8 = 10;
pub(crate) const DESTROYED_SHARDS: u8 = 11;
pub(crate) const EVENTS: u8 = 12;
pub(crate) const LAST_EVENT_ID: u8 = 13;
pub(crate) const FACTS: u8 = 14;
pub(crate) const USER_SHARDS: u8 = 15;
pub(crate) const HOME_SHARDS: u8 = 16;
pub(crate) const SHARD_COUNT: u8 = 17;
pub(crate) const USER_ISSUERS: u8 = 18;
pub(crate) const IDENTITIES: u8 = 19;
pub(crate) const SUBSCRIPTIONS: u8 = 20;

/// The singleton record with the cluster's identity and counters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecord {
    pub id: ClusterId,
    pub created: WallTime,
    pub incarnation: ClusterIncarnation,
    pub recovery: dfs_proto::RecoveryInfo,
    /// State machine version of the root group, which limits what `apply` may do.
    pub state_machine: u32,
    /// The root group's time.
    pub time: ShardTime,
    /// Version of the cluster view.
    pub view: u64,
    /// Id of the next node to join.
    pub next_node: NodeId,
    /// Id of the next replica of any group.
    pub next_replica: ReplicaId,
    /// Id of the next shard.
    pub next_group: GroupId,
    /// Start of the next range of ids that a shard gets.
    pub next_id: u64,
    /// The next automatic uid is the first free one from here on.
    pub next_uid: Uid,
    /// The gid of the next group of users.
    pub next_gid: Gid,
    /// Passed on to all nodes in the cluster view.
    pub extensions: Extensions,
}

/// A shard that was split off another shard, or is about to be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRecord {
    pub group: GroupId,
    /// The shard that holds its junction.
    pub parent: GroupId,
    pub prefix: String,
}

/// A shard that counts against a limit of the user whose rename or snapshot has created it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserShard {
    pub group: GroupId,
    pub user: Uid,
    /// The root group's time when its id was allocated.
    pub allocated: ShardTime,
}

/// The CA's public certificate and its encrypted private key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaRecord {
    /// DER.
    pub certificate: Bytes,
    /// The complete CA, encrypted with the key-encryption key that the root group's members keep in
    /// their data directories.
    pub encrypted: Bytes,
}

/// A key that authenticates chunk tickets, shared by all nodes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketKey {
    pub epoch: u64,
    pub key: [u8; 32],
    /// The root group's time when the key was created.
    pub created: ShardTime,
}

impl std::fmt::Debug for TicketKey {
    /// Omits the key, so that it never appears in logs.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "TicketKey({})", self.epoch)
    }
}

/// The kind of member that a token admits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    Node,
    User {
        name: String,
        /// See [`TokenRole`](dfs_proto::TokenRole).
        group: Option<String>,
        admin: bool,
    },
    /// Any number of nodes, until the token is removed.
    JoinSecret,
}

/// An issued token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    pub id: u64,
    /// Hash of its secret; for a join secret, the key of its proofs.
    pub secret: [u8; 32],
    pub role: Role,
    pub expires: ShardTime,
    pub spent: Option<Spent>,
}

/// The key that a token was spent on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spent {
    /// Hash of the key.
    pub key: [u8; 32],
    /// The node that joined; `None`: a user.
    pub node: Option<NodeId>,
}

/// A user, present or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// The part that is in the cluster view.
    pub account: UserAccount,
    /// Number of certificates issued.
    pub certificates: u64,
    /// When a provider has issued the newest claims about the user; 0: never. It is not in the view, because
    /// it changes with every renewal.
    pub confirmed_at: WallTime,
}

/// One login of a user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityRecord {
    pub info: IdentityInfo,
    /// The provider's refresh token, sealed like the secret of an access key. No client ever has it, so a
    /// stolen device cannot sign in again with it. `None`: no provider renews the identity.
    pub sealed_refresh_token: Option<Bytes>,
}

impl UserRecord {
    /// Describes the user, with the group names from `names`.
    pub(crate) fn into_info(self, names: &AccountTable) -> UserInfo {
        let user = self.account;
        UserInfo {
            disabled: user.is_disabled(),
            binding: user.binding(),
            name: user.name,
            uid: user.uid,
            group: names.group_name(user.gid),
            gid: user.gid,
            groups: user
                .groups
                .iter()
                .map(|gid| names.group_name(*gid))
                .collect(),
            admin: user.admin,
            certificates: self.certificates,
            revoked: user.revoked,
        }
    }
}

/// Returns the key of a row in a table that is keyed by a number.
pub(crate) fn key(table: u8, number: u64) -> Bytes {
    [&[table][..], &number.to_be_bytes()].concat().into()
}

/// Returns the shard whose path, removal or destruction a record holds, if any.
pub fn shard_of_key(key: &[u8]) -> Option<GroupId> {
    let [SHARDS | REMOVED_SHARDS | DESTROYED_SHARDS, number @ ..] = key else {
        return None;
    };
    Some(GroupId(u64::from_be_bytes(number.try_into().ok()?)))
}

/// Returns the key of a user's record.
pub(crate) fn user_key(name: &str) -> Bytes {
    [&[USERS][..], name.as_bytes()].concat().into()
}

/// Returns the key of a table's only record.
pub(crate) fn singleton_key(table: u8) -> Bytes {
    Bytes::copy_from_slice(&[table])
}

/// Encodes a record as the value of a change.
pub(crate) fn encoded<T: Serialize>(value: &T) -> Option<Bytes> {
    Some(codec::encode(value).into())
}
