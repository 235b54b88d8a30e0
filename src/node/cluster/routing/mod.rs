//! Maps paths to shards, from the local replicas and the cluster view, and lists a shard's
//! children.
//!
//! `leader` sends requests to a group's leader, using `hedge` for the root group.

mod hedge;
mod leader;

use crate::cluster::component::Cluster;
use crate::cluster::liveness::prefix_of;
use dfs_core::error::{Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{DfsPath, GroupId, NodeId, ReadLevel, ShardTime};
use dfs_proto::{RouteInfo, call};
use dfs_shard::read;
use dfs_shard::state::transactions;
use dfs_store::meta::ReadView;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;
use std::time::Duration;

/// Most routes sent to a client. A client that lacks a route is redirected.
const ROUTES_MAX: usize = 10_000;
/// Together these exceed the heartbeat interval of a new shard's leader.
const LOCATION_POLLS_MAX: u32 = 15;
const LOCATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maps the paths of one request to their shards. It caches the prefixes, because there may be
/// thousands of paths and of shards.
pub(crate) struct PathRouter<'n> {
    cluster: &'n Cluster,
    /// Shard prefixes as of the first lookup.
    prefixes: Option<PrefixTable>,
}

/// Shards by prefix, without the initial slash. Hashing every ancestor of a deep path would take
/// quadratic time.
pub(crate) type PrefixTable = BTreeMap<String, GroupId>;

impl PathRouter<'_> {
    /// Returns the shard with the longest matching prefix, according to local knowledge.
    pub(crate) fn shard_for(&mut self, path: &DfsPath) -> GroupId {
        let cluster = self.cluster;
        let prefixes = self.prefixes.get_or_insert_with(|| cluster.prefix_table());
        longest_prefix_match(prefixes, path)
    }
}

impl Cluster {
    /// Checks that a group exists. Waits briefly for one that this node cannot locate, because a
    /// shard that was just split off becomes known only through the node heartbeats.
    ///
    /// # Errors
    /// `not_found` if this node does not know the group.
    pub(crate) async fn ensure_group_known(&self, group: GroupId) -> Result<()> {
        for _ in 0..LOCATION_POLLS_MAX {
            let has_voters = self.location(group).is_some_and(|it| !it.voters.is_empty());
            if has_voters || self.replicas.raft(group).is_some() {
                return Ok(());
            }
            self.local.heartbeat_now.notify_one();
            tokio::time::sleep(self.peers.with_round_trips(LOCATION_POLL_INTERVAL)).await;
        }
        if self.location(group).is_some() {
            return Ok(());
        }
        let error = Error::not_found(format!("there is no shard {group}"));
        Err(error.hint("`dfs shard ls` lists them"))
    }

    /// Returns the routes to all shards that this node knows.
    pub(crate) fn routes(&self) -> Vec<RouteInfo> {
        let all = self.known_shards().into_iter();
        let down = self.peers.down();
        let routes = all.filter_map(|shard| self.route(shard, &down));
        routes.take(ROUTES_MAX).collect()
    }

    /// Returns the route to one shard, if this node knows it. That of the root group matches no
    /// path, and tells a client whether the group has a quorum.
    pub(crate) fn route_to(&self, shard: GroupId) -> Option<RouteInfo> {
        self.route(shard, &self.peers.down())
    }

    fn route(&self, shard: GroupId, down: &BTreeSet<NodeId>) -> Option<RouteInfo> {
        let prefix = self.shard_prefix(shard)?;
        let here = self.replicas.local_shard(shard);
        let here = here.filter(|here| here.machine.prefix().is_some());
        // Use the location unless a local replica knows its prefix; an uninitialized one knows less.
        let located = self.location(shard).filter(|_| here.is_none());
        let leader = located.and_then(|location| location.leader);
        let no_quorum = self.lost_quorum(shard, down);
        // A replica remembers its last leader, even itself, until another is elected.
        let may_lead = |node: &NodeId| {
            if *node == self.local.id {
                no_quorum.is_none()
            } else {
                !down.contains(node)
            }
        };
        Some(RouteInfo {
            prefix,
            names: None,
            shard,
            leader: leader.or_else(|| self.leader_of(shard)).filter(may_lead),
            // Use the applied time, because the next leader would not know of any time beyond it.
            time: here.map_or(ShardTime::UNKNOWN, |here| here.applied_time()),
            no_quorum,
        })
    }

    fn known_shards(&self) -> BTreeSet<GroupId> {
        let mut all = self.located_groups();
        all.extend(self.replicas.shards().into_iter().map(|shard| shard.id));
        all.remove(&GroupId::ROOT);
        all.insert(GroupId::FIRST);
        all
    }

    /// Returns a shard's prefix. A local replica is preferred, because it is more recent than the
    /// cluster view.
    fn shard_prefix(&self, shard: GroupId) -> Option<String> {
        if let Some(here) = self.replicas.local_shard(shard) {
            match here.machine.prefix() {
                Some(prefix) if prefix.is_empty() => return Some("/".into()),
                Some(prefix) => return Some(prefix.to_string()),
                // A replica with state but no prefix belongs to a removed shard.
                None if here.machine.has_state() => return None,
                None => {}
            }
        }
        match self.location(shard) {
            Some(location) => Some(location.prefix.clone()),
            None => GroupId::BUILTIN.contains(&shard).then(|| prefix_of(shard)),
        }
    }

    fn prefix_table(&self) -> PrefixTable {
        let all = self.known_shards().into_iter();
        // A prefix that is not a path belongs to a shard that is removed or not known yet.
        let relative_prefix = |shard| Some(self.shard_prefix(shard)?.strip_prefix('/')?.to_owned());
        all.filter_map(|shard| Some((relative_prefix(shard)?, shard)))
            .collect()
    }

    /// Returns a router for the paths of one request.
    pub(crate) fn path_router(&self) -> PathRouter<'_> {
        PathRouter {
            cluster: self,
            prefixes: None,
        }
    }

    /// Returns the shard with the longest prefix of one path, according to local knowledge.
    pub(crate) fn shard_id_for_path(&self, path: &DfsPath) -> GroupId {
        self.path_router().shard_for(path)
    }

    /// Returns a group's child shards, and those that recently moved out of it.
    ///
    /// A scan over all shards calls this after scanning the group, so the result includes every
    /// shard that was split off before. Shards that moved out are included because the scan may
    /// have visited their new parent before they arrived.
    pub(crate) async fn child_shards_of(
        &self,
        group: GroupId,
    ) -> Result<(Vec<GroupId>, Vec<GroupId>)> {
        let leads = self.replicas.leads(group);
        if leads {
            return self.child_shards_as_leader(group).await;
        }
        self.call_leader(group, call::ChildShards { group }, REQUEST_TIMEOUT)
            .await
    }

    /// Like [`Self::child_shards_of`], for a group that this node leads.
    pub(crate) async fn child_shards_as_leader(
        &self,
        group: GroupId,
    ) -> Result<(Vec<GroupId>, Vec<GroupId>)> {
        let shard = self.replicas.shard(group)?;
        let read = |view: &ReadView| {
            Ok((
                read::child_shards(view)?,
                transactions::shards_in_transit(view)?,
            ))
        };
        shard.read(ReadLevel::Linearizable, read).await
    }
}

fn longest_prefix_match(prefixes: &PrefixTable, path: &DfsPath) -> GroupId {
    let path = path.as_str().trim_start_matches('/');
    let mut ancestors = successors(Some(path), |&at| match at.rfind('/') {
        Some(cut) => Some(&at[..cut]),
        None => (!at.is_empty()).then_some(""),
    });
    let owner = ancestors.find_map(|at| prefixes.get(at).copied());
    owner.unwrap_or(GroupId::FIRST)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_of_complete_names_owns_a_path() {
        let known = [("", 1), ("a", 2), ("a/b/c", 3)];
        let known = known.map(|(prefix, shard)| (prefix.to_owned(), GroupId(shard)));
        let known = PrefixTable::from(known);
        let owner = |path| longest_prefix_match(&known, &DfsPath::parse(path).unwrap()).0;
        let paths = ["/", "/ab", "/a", "/a/b", "/a/b/cd", "/a/b/c/d"];
        assert_eq!(paths.map(owner), [1, 1, 2, 2, 2, 3]);
        let unknown = longest_prefix_match(&PrefixTable::new(), &DfsPath::root());
        assert_eq!(unknown, GroupId::FIRST);
    }
}
