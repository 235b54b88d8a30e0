//! The cluster view: the part of the root group's state that every node caches. The root group
//! stores most of these types as they are, so they grow only through their [`Extensions`].

use crate::accounts::{AccessKey, AccessKeys, RateLimits};
use crate::cluster::heartbeat::Incarnation;
use crate::recovery::RecoveryInfo;
use crate::sign_in::{Binding, Disabled, ExternalAccount, IdentityId, RevokedIdentities};
use bytes::Bytes;
use dfs_core::types::{
    ClusterId, ClusterIncarnation, DfsPath, Epoch, Extensions, Gid, NodeId, Redundancy, ShardTime,
    Uid,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The cluster state that every node caches: the root group's records, without any secrets except
/// the ticket keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterView {
    /// Increases with each change.
    pub version: u64,
    pub cluster: ClusterId,
    pub incarnation: ClusterIncarnation,
    pub recovery: RecoveryInfo,
    /// All nodes that ever joined, sorted by id.
    pub nodes: Vec<NodeInfo>,
    /// Open epochs, oldest first.
    pub epochs: Vec<RingEpoch>,
    /// Chunk ticket keys, oldest first.
    pub ticket_keys: Vec<(u64, [u8; 32])>,
    /// Shared, because a node copies its view with every heartbeat.
    pub accounts: Arc<AccountTable>,
    pub ca: Bytes,
    /// The CA with its private key, encrypted with the key-encryption key. With it, a node that has
    /// that key can sign for an administrator without the root group.
    pub sealed_ca: Bytes,
    /// The root group's time when it applied its latest entry.
    pub time: ShardTime,
    /// Those of the root group's cluster record.
    pub extensions: Extensions,
}

impl ClusterView {
    /// Returns the redundancies that stored chunks may have, sorted, starting with the default.
    pub fn redundancies(&self) -> Vec<Redundancy> {
        let listed = RedundanciesInUse::of(&self.extensions).listed;
        std::iter::once(Redundancy::DEFAULT).chain(listed).collect()
    }
}

/// The redundancies that policies name or nodes store, in the cluster record. The field appears when
/// a policy first sets a redundancy or compression, and then stays, even if it is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RedundanciesInUse {
    /// All but the default, which is always in use.
    pub listed: BTreeSet<Redundancy>,
    /// Increases before each policy with a redundancy is proposed.
    pub registrations: u64,
}

impl dfs_core::types::Extension for RedundanciesInUse {
    const TAG: u16 = 162;
}

impl RedundanciesInUse {
    /// Returns the list in the extensions of a cluster record or view; empty if there is none.
    pub fn of(extensions: &Extensions) -> RedundanciesInUse {
        extensions.get().unwrap_or_default()
    }

    /// Adds a redundancy and that of its small chunks. Ignores an invalid one.
    pub fn insert(&mut self, redundancy: Redundancy) {
        if redundancy.is_valid() {
            self.listed.extend([redundancy, redundancy.replicated()]);
            self.listed.remove(&Redundancy::DEFAULT);
        }
    }

    /// Returns the listed redundancy that needs the most nodes.
    pub fn widest(&self) -> Option<Redundancy> {
        self.listed.iter().copied().max_by_key(|one| one.width())
    }
}

/// All users that the cluster has ever had, and its groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountTable {
    /// Sorted by name.
    pub users: Vec<UserAccount>,
    /// Sorted by gid.
    pub groups: Vec<GroupAccount>,
}

impl AccountTable {
    /// Returns a user, even a removed one.
    pub fn user(&self, name: &str) -> Option<&UserAccount> {
        let at = self.users.binary_search_by(|user| (*user.name).cmp(name));
        at.ok().map(|at| &self.users[at])
    }

    /// Returns the administrator with the lowest uid who has not been removed.
    pub fn first_administrator(&self) -> Option<&UserAccount> {
        let admins = self.users.iter().filter(|user| user.is_local_admin());
        admins.min_by_key(|user| user.uid)
    }

    /// Returns whether the user has been removed.
    pub fn is_revoked(&self, name: &str) -> bool {
        self.user(name).is_some_and(|user| user.revoked)
    }

    /// Returns the name of a group, or its number if it has none.
    pub fn group_name(&self, gid: Gid) -> String {
        match self.groups.binary_search_by_key(&gid, |group| group.gid) {
            Ok(at) => self.groups[at].name.clone(),
            Err(_) => gid.to_string(),
        }
    }
}

/// A user. Neither the name nor the uid is ever given to another user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserAccount {
    pub name: String,
    pub uid: Uid,
    /// The primary group, which the user's new files get.
    pub gid: Gid,
    /// The supplementary groups, sorted.
    pub groups: Vec<Gid>,
    /// The user has been issued an administrator's certificate.
    pub admin: bool,
    /// The user was removed, which revokes all of their certificates.
    pub revoked: bool,
    pub extensions: Extensions,
}

impl UserAccount {
    /// Returns the user's rate limits.
    pub fn limits(&self) -> RateLimits {
        self.extensions.get().unwrap_or_default()
    }

    /// Returns the provider's account to which the user is bound; `None`: the user is local.
    pub fn binding(&self) -> Option<Binding> {
        self.extensions.get()
    }

    /// Returns whether the user's credentials are suspended.
    pub fn is_disabled(&self) -> bool {
        self.extensions.contains::<Disabled>()
    }

    /// Returns whether this identity of the user was revoked.
    pub fn has_revoked(&self, id: IdentityId) -> bool {
        let revoked = self.extensions.get::<RevokedIdentities>();
        revoked.is_some_and(|all| all.0.iter().any(|(other, _)| *other == id))
    }

    /// Returns whether the user can manage the cluster now, whatever the state of any provider.
    pub fn is_local_admin(&self) -> bool {
        self.admin && !self.revoked && !self.is_disabled() && !self.extensions.contains::<Binding>()
    }

    /// Decodes the user's access keys, oldest first. A removed user has none.
    pub fn access_keys(&self) -> Vec<AccessKey> {
        self.extensions.get::<AccessKeys>().unwrap_or_default().0
    }
}

impl ExternalAccount {
    /// Returns its supplementary groups, sorted, for a user with this primary group.
    pub fn gids(&self, all: &[GroupAccount], primary: Gid) -> Vec<Gid> {
        let own = all
            .iter()
            .filter(|it| it.gid != primary && self.groups.contains(&it.name));
        let mut gids = Vec::from_iter(own.map(|it| it.gid));
        gids.sort_unstable();
        gids
    }

    /// Returns whether its user has to be updated. An older token that is still valid must not bring back
    /// what a newer one has taken away.
    pub fn changes(&self, user: &UserAccount, gids: &[Gid]) -> bool {
        let differs = user.groups != gids || user.admin != self.admin;
        (user.binding()).is_none_or(|old| differs && old.claims_at <= self.binding.claims_at)
    }
}

/// A group of users.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupAccount {
    pub name: String,
    pub gid: Gid,
    pub extensions: Extensions,
}

/// The membership state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum NodeState {
    Member,
    /// Its replicas and chunks are being moved away.
    Draining,
    /// The node is never admitted again.
    Removed,
    /// It has redeemed a token, but has not started yet. It counts for nothing until it does.
    Joining,
}

impl NodeState {
    /// Returns whether the node has started and has not been removed.
    pub fn is_in_cluster(self) -> bool {
        matches!(self, NodeState::Member | NodeState::Draining)
    }
}

/// A node as registered at its latest start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeInfo {
    pub node: NodeId,
    /// HOST:PORT at which other nodes reach it.
    pub address: String,
    /// Failure domains; empty: not configured.
    pub zone: String,
    pub rack: String,
    pub incarnation: Incarnation,
    /// The dfs version that the node runs.
    pub version: String,
    /// Units of capacity; 0: the node stores no chunks.
    pub weight: u32,
    pub state: NodeState,
    pub extensions: Extensions,
}

impl NodeInfo {
    /// Returns the name that the node gave itself: untrusted text, and not always unique. `None` if
    /// it has none, or one that is too long or has control characters.
    pub fn name(&self) -> Option<String> {
        dfs_core::config::node_name(&self.extensions.get::<NodeName>()?.0).ok()
    }

    /// Returns the node that this one has replaced with `--replace`.
    pub fn predecessor(&self) -> Option<NodeId> {
        self.extensions.get().map(|Predecessor(node)| node)
    }
}

/// The `name` setting of a node, in its [`NodeInfo`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeName(pub String);

impl dfs_core::types::Extension for NodeName {
    const TAG: u16 = 160;
}

/// The settings of `dfs config`. In the cluster record they are the cluster's values; in a
/// [`NodeInfo`] the node's own that differ from the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredSettings(pub dfs_core::config::cluster::Values);

impl dfs_core::types::Extension for StoredSettings {
    const TAG: u16 = 161;
}

/// The paths at and below which the audit log records all access. It is in the cluster record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditedPaths(pub std::collections::BTreeSet<DfsPath>);

impl AuditedPaths {
    /// Returns whether a path is at or below one of them.
    pub fn covers(&self, path: &DfsPath) -> bool {
        self.0.iter().any(|audited| path.is_at_or_below(audited))
    }

    /// Returns whether one of them is at or below a path.
    pub fn has_any_below(&self, path: &DfsPath) -> bool {
        self.0.iter().any(|audited| audited.is_at_or_below(path))
    }
}

impl dfs_core::types::Extension for AuditedPaths {
    const TAG: u16 = 77;
}

/// The `max_failures` setting of a node, in its [`NodeInfo`]. Absent until the node has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaxFailures(pub u32);

impl dfs_core::types::Extension for MaxFailures {
    const TAG: u16 = 100;
}

/// The removed node that a node was started to replace, in its [`NodeInfo`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor(pub NodeId);

impl dfs_core::types::Extension for Predecessor {
    const TAG: u16 = 241;
}

/// One epoch of the ring.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingEpoch {
    pub epoch: Epoch,
    /// The weight that corresponds to a full set of tokens (see `ring`).
    pub base: u32,
    pub members: Vec<RingMember>,
    pub extensions: Extensions,
}

/// A place in a ring epoch, with its node, weight and failure domains.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingMember {
    pub node: NodeId,
    pub weight: u32,
    pub zone: String,
    pub rack: String,
    /// The lowest id of the members that advertise the same host.
    pub host: NodeId,
    /// The number from which the tokens derive: the id of the first node that had this place.
    pub place: NodeId,
    /// The epoch in which the node left the ring, and the place became a vacancy. `None`: the node
    /// stores chunks.
    pub vacated: Option<Epoch>,
    /// The absent node from which the place is borrowed. It gets the place back if it returns.
    pub lender: Option<NodeId>,
}
