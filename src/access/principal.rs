//! Pure: who makes a request. The serving node states it, and the log of a shard records it, so that
//! all replicas reach the same verdict.

use crate::facts::Facts;
use crate::policy::SessionPolicy;
use crate::scope::Scope;
use dfs_core::types::{Gid, Uid, WallTime};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The ids that owners, mode bits and ACLs are compared with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    pub uid: Uid,
    /// The primary group, which new entries get.
    pub gid: Gid,
    /// The supplementary groups.
    pub groups: Vec<Gid>,
    pub admin: bool,
}

impl User {
    /// Returns whether a group is the user's primary group or a supplementary one.
    pub fn is_member(&self, group: Gid) -> bool {
        group == self.gid || self.groups.contains(&group)
    }

    /// Returns these ids without those that the user's account no longer has.
    pub fn narrowed_to(&self, account: &User) -> User {
        let mut user = self.clone();
        user.groups.retain(|group| account.is_member(*group));
        if !account.is_member(user.gid) {
            user.gid = account.gid;
        }
        user.admin &= account.admin;
        user
    }
}

/// The caller of a request. It dereferences to its `user`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Principal {
    /// The authenticated user, who owns the request's session, uploads and leases.
    pub user: User,
    /// That user's name, for policies.
    pub name: String,
    /// The user is in the group `object-lock`.
    pub is_in_lock_group: bool,
    pub role: Role,
    /// `None`: the credential restricts nothing.
    pub scope: Option<Scope>,
    pub facts: Facts,
    /// The serving node's clock when the request arrived: `aws:CurrentTime`.
    pub time: WallTime,
}

impl Principal {
    /// The cluster itself, to which no rule applies.
    pub const NODE: Principal = Principal {
        user: User {
            uid: Uid(0),
            gid: Gid(0),
            groups: Vec::new(),
            admin: true,
        },
        name: String::new(),
        is_in_lock_group: false,
        role: Role::Node,
        scope: None,
        facts: Facts {
            address: None,
            is_plaintext: false,
            headers: BTreeMap::new(),
            reads_for: None,
        },
        time: WallTime(0),
    };

    /// Returns the uid to which the request's changes are attributed.
    pub fn author(&self) -> Uid {
        match &self.role {
            Role::Lifecycle => Uid::LIFECYCLE,
            // Otherwise a pod could evict the trash of any user, and keep trash under each uid.
            _ if self.user.uid.is_attachment() => Uid::VOLUME,
            Role::SharedMount(local) => local.user.uid,
            Role::User | Role::Anonymous | Role::Node => self.user.uid,
        }
    }

    /// Returns the policy of the caller's session, if it has one.
    pub fn session_policy(&self) -> Option<&SessionPolicy> {
        self.scope.as_ref()?.policy.as_ref()
    }

    /// Returns the user whose rights count, with that user's name; `None` without a signature.
    pub(crate) fn acting_user(&self) -> Option<(&User, &str)> {
        match &self.role {
            Role::Anonymous => None,
            Role::SharedMount(local) => Some((&local.user, &local.name)),
            Role::User | Role::Lifecycle | Role::Node => Some((&self.user, &self.name)),
        }
    }
}

impl From<User> for Principal {
    fn from(user: User) -> Principal {
        Principal {
            user,
            ..Principal::default()
        }
    }
}

impl std::ops::Deref for Principal {
    type Target = User;

    fn deref(&self) -> &User {
        &self.user
    }
}

/// The capacity in which a request is made.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// With the user's own certificate or access key.
    #[default]
    User,
    /// Through a gateway, without a signature. The uid is [`Uid::ANONYMOUS`], and no mode applies to it.
    Anonymous,
    /// By a run of lifecycle rules. The user has started it, and must own the bucket.
    Lifecycle,
    /// By an administrator's or a volume's mount, for a process whose modes and ACLs the kernel has checked.
    SharedMount(Box<LocalUser>),
    /// By a node for its own work.
    Node,
}

/// The user of a process on a shared mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalUser {
    /// Without supplementary groups if the uid has no account.
    pub user: User,
    /// Empty if the uid has no account.
    pub name: String,
}
