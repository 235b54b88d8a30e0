//! Admits peers and identifies callers, from the users and groups in the cluster view. A request
//! needs the root group only if its user is newer than this node's view.

use crate::caller::Caller;
use crate::cluster::component::Cluster;
use dfs_core::error::{Code, Error, Result};
use dfs_net::{Account, AdmissionError, Peer};
use dfs_proto::{Accounts, HelloResponse, NodeAddress, NodeState, RouteInfo};
use std::sync::Arc;
use std::time::Duration;

/// A node admits no new user connections if its last heartbeat response is older than this.
const TRUSTED_FOR: Duration = Duration::from_secs(5);

impl Cluster {
    /// Admits nodes and users that have not been removed. Admits no users while this node's
    /// revocation list may be stale.
    pub(crate) fn admits(&self, peer: &Peer) -> Result<(), AdmissionError> {
        let view = self.view();
        match peer {
            Peer::Anonymous => Ok(()),
            Peer::Node { id, .. } => match view.node(*id) {
                Some(info) if info.state == NodeState::Removed => Err(AdmissionError::NodeRemoved),
                // A node that has just joined may not be in this view yet.
                _ => Ok(()),
            },
            Peer::User { name, .. } => {
                if view.cluster.accounts.is_revoked(name) {
                    return Err(AdmissionError::Denied(user_removed(name)));
                }
                if !self.has_fresh_revocations() {
                    let why = "no quorum: this node cannot reach the cluster's root group";
                    return Err(AdmissionError::Unavailable(why.into()));
                }
                Ok(())
            }
        }
    }

    /// Returns true if the last heartbeat response is recent enough for revocations to be current.
    pub(crate) fn has_fresh_revocations(&self) -> bool {
        let last_response = self.views.last_response();
        last_response.is_some_and(|at| self.env.clock.now().saturating_sub(at) <= TRUSTED_FOR)
    }

    /// Returns the user behind a connection.
    ///
    /// # Errors
    /// `denied` for a removed user and for any peer that is not a user; `unavailable` if the user
    /// is not in the newest view that this node can get.
    pub(crate) async fn identify(
        &self,
        peer: &Peer,
        account: Option<Arc<Account>>,
    ) -> Result<Caller> {
        let Peer::User {
            name, group, admin, ..
        } = peer
        else {
            let error = Error::new(Code::Denied, "this identity does not belong to a user");
            return Err(error.hint("use a user's identity file"));
        };
        if self.view().cluster.accounts.user(name).is_none() {
            // The user has just logged in through another node.
            Box::pin(self.fetch_view_with_user(name)).await;
        }
        let view = self.view();
        let Some(user) = view.cluster.accounts.user(name) else {
            let error = Error::unavailable(format!("this node does not know user {name} yet"));
            return Err(error.hint("try another node"));
        };
        if user.revoked {
            return Err(Error::new(Code::Denied, user_removed(name)));
        }
        Ok(Caller {
            user: name.clone(),
            uid: user.uid,
            gid: user.gid,
            groups: user.groups.clone(),
            admin: *admin,
            certificate_group: group.clone(),
            account,
        })
    }

    /// Installs a view that has this user, if the local root replica or the root leader has one.
    async fn fetch_view_with_user(&self, name: &str) {
        let mut fetched = self.refresh_view_from_replica().await;
        if self.view().cluster.accounts.user(name).is_none() {
            fetched = self.fetch_view_from_leader().await;
        }
        if let Err(error) = fetched {
            tracing::debug!(user = name, %error, "cannot fetch the view that has a new user");
        }
    }

    /// Returns the names of all users and groups. Those of removed users stay, as their files do.
    pub(crate) fn accounts(&self) -> Accounts {
        let table = &self.view().cluster.accounts;
        let users = table.users.iter().map(|user| (user.uid, user.name.clone()));
        let mut users: Vec<_> = users.collect();
        users.sort_unstable();
        let groups = table
            .groups
            .iter()
            .map(|group| (group.gid, group.name.clone()));
        Accounts {
            users,
            groups: groups.collect(),
        }
    }

    /// Returns the response to a client's first request.
    pub(crate) fn hello(
        &self,
        caller: &Caller,
        routes: Vec<RouteInfo>,
        nodes: Vec<NodeAddress>,
    ) -> HelloResponse {
        let view = &self.view().cluster;
        HelloResponse {
            cluster: self.local.cluster,
            node: self.local.id,
            incarnation: self.incarnation(),
            user: (caller.uid, caller.user.clone()),
            group: (caller.gid, view.accounts.group_name(caller.gid)),
            admin: caller.admin,
            version: env!("CARGO_PKG_VERSION").into(),
            routes,
            nodes,
        }
    }
}

fn user_removed(name: &str) -> String {
    format!("user {name} was removed from the cluster")
}
