//! Creates and removes local replicas at the request of their group's leader.

use crate::placement::component::Placement;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, ReplicaId};
use dfs_proto::call;

impl Placement {
    /// Creates a replica. An existing replica is removed only if the sender names it and has a term
    /// that is not behind it, or if the group confirms that it is no longer a member. The sender
    /// may have been deposed without knowing it, and a later leader may rely on that replica.
    pub(crate) async fn create_replica(
        &self,
        group: GroupId,
        replica: ReplicaId,
        replaces: Option<ReplicaId>,
        term: u64,
    ) -> Result<()> {
        if let Some(here) = self
            .replicas
            .local_replica_id(group)
            .filter(|here| *here != replica)
        {
            let deposed = (self.replicas.raft(group)).is_some_and(|raft| raft.status().term > term);
            if deposed {
                let why = format!("group {group} has elected another leader since term {term}");
                return Err(Error::new(Code::Conflict, why));
            }
            if replaces != Some(here) {
                // A recovered group's leader may be faster than the news of it. `busy` keeps it from
                // choosing another node for that.
                let is_set_aside = self.replicas.is_set_aside(group, here);
                let removed = self.remove_replica(group, here).await;
                removed.map_err(|error| match error.code {
                    Code::Unavailable if is_set_aside => Error::new(Code::Busy, error.message),
                    _ => error,
                })?;
            }
        }
        self.replicas.create(group, replica, replaces).await
    }

    /// Removes a replica after its group's leader has confirmed that it is not a member, so that a
    /// single request cannot destroy a copy.
    pub(crate) async fn remove_replica(&self, group: GroupId, replica: ReplicaId) -> Result<()> {
        let call = call::IsMember { group, replica };
        let timeout = dfs_core::limits::REQUEST_TIMEOUT;
        if self.cluster.call_leader(group, call, timeout).await? {
            Err(Error::new(
                Code::Conflict,
                format!("replica {replica} is a member of group {group}"),
            ))
        } else {
            self.replicas.remove(group, replica).await
        }
    }
}
