//! The redundancies in use: registers one for a policy, and checks those of new chunks.
//! `placement::redundancies` removes the unused ones.

use crate::cluster::component::Cluster;
use crate::cluster::root_leader::LastHeartbeat;
use crate::cluster::topology::domains::{Level, member, ring_members};
use crate::cluster::topology::exposure::widest_level;
use crate::cluster::view::ClusterState;
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{NodeId, Redundancy};
use dfs_proto::{NodeHeartbeat, NodeState, RedundanciesInUse, WeakPolicies};
use dfs_root::RootCommand;
use futures::future::BoxFuture;

/// Attempts at a registration. One fails if the cluster view changes after it was checked.
const REGISTER_ATTEMPTS: usize = 5;

impl ClusterState {
    /// Returns the redundancies that stored chunks may have, sorted, starting with the default.
    pub fn redundancies(&self) -> Vec<Redundancy> {
        self.cluster.redundancies()
    }

    /// Like [`Self::redundancies`], for calculating what failures put at risk. A cluster that
    /// tolerates more than three replicas do leaves those out, once the heartbeats show that no node
    /// stores any and no policy asks for them.
    pub(crate) fn redundancies_at_risk<'h>(
        &self,
        heartbeats: impl Iterator<Item = &'h NodeHeartbeat>,
    ) -> Vec<Redundancy> {
        let is_rid_of_default = |heartbeat: &NodeHeartbeat| {
            heartbeat.stored_chunks.get(Redundancy::DEFAULT).fragments == 0
                && heartbeat.extensions.get() == Some(WeakPolicies::default())
        };
        let mut in_use = self.redundancies();
        if self.tolerance.failures() > Redundancy::DEFAULT.tolerance() && in_use.len() > 1 {
            let mut heartbeats = heartbeats.peekable();
            if heartbeats.peek().is_some() && heartbeats.all(is_rid_of_default) {
                in_use.retain(|it| *it != Redundancy::DEFAULT);
            }
        }
        in_use
    }

    /// Returns the redundancy that `max_failures` gives `/` in place of none, if it is not the default.
    pub(crate) fn raised_redundancy(&self) -> Option<Redundancy> {
        let failures = self.settings.get(Setting::MaxFailures)?;
        Some(Redundancy::default_for(failures as usize)).filter(|it| *it != Redundancy::DEFAULT)
    }

    /// Returns the redundancy in use that needs the most nodes. The default does not count, because
    /// it adapts to a smaller cluster.
    pub fn widest_redundancy(&self) -> Option<Redundancy> {
        RedundanciesInUse::of(&self.cluster.extensions).widest()
    }

    /// Returns whether a node outside all open epochs may still hold a fragment that its owner
    /// lacks, so that its drain must go on. An epoch can close without an owner that is full, which
    /// only three replicas are sure to tolerate.
    pub(crate) fn may_lack_fragments(&self, heartbeats: &[LastHeartbeat]) -> bool {
        let Some(widest) = self.widest_redundancy() else {
            return false;
        };
        let ring = self.rings.newest();
        let clean = heartbeats.iter().filter(|(node, _, heartbeat)| {
            heartbeat.clean_epoch >= ring.epoch() && ring.nodes().binary_search(node).is_ok()
        });
        clean.count() < ring.nodes().len().max(widest.width())
    }

    /// Returns whether a policy has ever set a redundancy or compression. Until then, reads and
    /// writes need not look either up.
    pub fn has_storage_policies(&self) -> bool {
        self.cluster.extensions.contains::<RedundanciesInUse>()
    }
}

impl Cluster {
    /// Lists a redundancy as in use, with that of its small chunks. Call it right before each
    /// proposal of a policy that names it: only that stops a concurrent removal from the list.
    ///
    /// # Errors
    /// `usage` if it is invalid. `conflict` if the cluster has too few nodes, or the redundancy
    /// survives fewer failures than the cluster and that is not allowed.
    pub(crate) fn register_redundancy(
        &self,
        redundancy: Redundancy,
        allow_lower_tolerance: bool,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            ensure_valid(redundancy)?;
            for _ in 0..REGISTER_ATTEMPTS {
                self.catch_up_with_root().await?;
                let view = self.view();
                ensure_fits(&view, redundancy, allow_lower_tolerance)?;
                let mut new = RedundanciesInUse::of(&view.cluster.extensions);
                new.insert(redundancy);
                new.registrations += 1;
                let view_version = view.cluster.version;
                match self
                    .root_command(RootCommand::SetRedundancies { new, view_version })
                    .await
                {
                    Ok(_) => return self.catch_up_with_root().await,
                    Err(error) if error.code == Code::Conflict => {}
                    Err(error) => return Err(error),
                }
            }
            let why = format!("cannot register {redundancy} while the cluster keeps changing");
            Err(Error::new(Code::Busy, why).hint("try again"))
        })
    }

    /// Fails as [`Cluster::register_redundancy`] would, and changes nothing.
    pub(crate) async fn check_redundancy(
        &self,
        redundancy: Redundancy,
        allow_lower_tolerance: bool,
    ) -> Result<()> {
        ensure_valid(redundancy)?;
        self.catch_up_with_root().await?;
        ensure_fits(&self.view(), redundancy, allow_lower_tolerance)
    }

    /// Records in the cluster view that chunks may be compressed.
    pub(crate) async fn enable_compression(&self) -> Result<()> {
        if self.view().has_storage_policies() {
            return Ok(());
        }
        self.register_redundancy(Redundancy::DEFAULT, true).await
    }

    /// Checks that a client may store or commit chunks with this redundancy. Without the check, any
    /// user could block drains with one wide chunk. Reads and repairs never depend on the list.
    ///
    /// # Errors
    /// `usage` if the redundancy is invalid; `denied` if it is not listed.
    pub(crate) async fn ensure_redundancy_in_use(&self, redundancy: Redundancy) -> Result<()> {
        let is_listed = || self.view().redundancies().contains(&redundancy);
        if redundancy == Redundancy::DEFAULT || is_listed() {
            return Ok(());
        }
        ensure_valid(redundancy)?;
        Box::pin(self.catch_up_with_root()).await?;
        if is_listed() {
            return Ok(());
        }
        let why = format!("the redundancy {redundancy} is not in use in this cluster");
        Err(Error::new(Code::Denied, why).hint("an administrator sets it with `dfs policy set`"))
    }
}

fn ensure_valid(redundancy: Redundancy) -> Result<()> {
    if redundancy.is_valid() {
        return Ok(());
    }
    let Redundancy { data, parity } = redundancy;
    Err(Error::usage(format!(
        "{data}+{parity} is not a valid redundancy"
    )))
}

/// Checks a redundancy against the nodes of the next ring: a node that has just joined counts, and
/// one that is draining or was evicted does not.
fn ensure_fits(
    view: &ClusterState,
    redundancy: Redundancy,
    allow_lower_tolerance: bool,
) -> Result<()> {
    let replicas = Redundancy::default_for(view.tolerance.failures());
    if redundancy == Redundancy::DEFAULT && (allow_lower_tolerance || redundancy == replicas) {
        return Ok(());
    }
    let ring = view.rings.newest().nodes();
    let storing = view
        .members()
        .filter(|info| info.state == NodeState::Member && info.weight > 0)
        .filter(|info| !view.offline.contains(&info.node) || ring.contains(&info.node));
    let members = ring_members(storing);
    let width = redundancy.width();
    if members.len() < width {
        let count = members.len();
        let why = format!(
            "{redundancy} needs {width} nodes that store chunks, but the cluster has {count}"
        );
        return Err(Error::new(Code::Conflict, why)
            .hint("add nodes, or choose a redundancy that needs fewer"));
    }
    if allow_lower_tolerance {
        return Ok(());
    }
    let epoch = dfs_ring::Epoch::first(members.iter().map(member).collect())?;
    let survived = epoch.failures_survived(redundancy);
    let default = epoch.failures_survived(replicas);
    let expected = default.nodes.min(view.tolerance.copies() - 1);
    let why = if survived.nodes < expected {
        let nodes = survived.nodes;
        format!("{redundancy} survives fewer node failures ({nodes}) than the cluster ({expected})")
    } else if survived.domains == 0 && default.domains > 0 {
        let nodes: Vec<NodeId> = members.iter().map(|member| member.node).collect();
        let level = widest_level(&view.domains, &nodes).unwrap_or(Level::Host);
        format!("{redundancy} does not survive the loss of a {level}, but replicas do")
    } else {
        return Ok(());
    };
    Err(Error::new(Code::Conflict, why)
        .hint("choose more parity fragments or replicas, or add --allow-lower-tolerance"))
}

/// Returns the state of a cluster for a test. All nodes are online, `max_failures` has this value,
/// and these redundancies are in use.
#[cfg(test)]
pub(crate) fn test_state_tolerating(
    failures: u64,
    nodes: Vec<dfs_proto::NodeInfo>,
    redundancies: &[&str],
) -> std::sync::Arc<ClusterState> {
    use crate::cluster::view::{ViewCache, test_state_with};
    let mut view = (*test_state_with(nodes, &[], redundancies).cluster).clone();
    let mut settings = dfs_proto::StoredSettings::default();
    settings.0.set(Setting::MaxFailures, Some(failures));
    view.extensions.set(&settings);
    let online = view.nodes.iter().map(|info| info.node).collect();
    let views = ViewCache::new(view, "/node".as_ref()).expect("the nodes form a ring");
    views.apply_heartbeat_response(
        Default::default(),
        online,
        Vec::new(),
        Default::default(),
        Default::default(),
    );
    views.current()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::test_nodes;
    use crate::cluster::view::{ViewCache, test_state};
    use dfs_core::types::Epoch;
    use std::path::Path;

    #[test]
    fn a_drain_waits_until_every_fragment_has_a_clean_owner() {
        let waits = |code: &str, clean: u64| {
            let mut view = (*test_state(test_nodes("- - - -"), &[]).cluster).clone();
            let mut in_use = RedundanciesInUse::default();
            in_use.insert(code.parse().unwrap());
            view.extensions.set(&in_use);
            view.epochs[0].epoch = Epoch(1);
            let heartbeats = [1, 2, 3, 4].map(|node| {
                let heartbeat = NodeHeartbeat {
                    clean_epoch: Epoch(u64::from(node <= clean)),
                    ..NodeHeartbeat::default()
                };
                (NodeId(node), 0, heartbeat)
            });
            let views = ViewCache::new(view, Path::new("/node")).unwrap();
            views.current().may_lack_fragments(&heartbeats)
        };
        assert!(!waits("2+1", 4));
        assert!(waits("2+1", 3));
        assert!(waits("3+2", 4));
        assert!(!waits("3x", 3));
    }

    #[test]
    fn three_failures_need_four_replicas_or_three_parity_fragments() {
        let view = test_state_tolerating(3, test_nodes("- - - - - - - - -"), &[]);
        assert_eq!(view.raised_redundancy(), "4x".parse().ok());
        for (text, fits) in [("3x", false), ("4+2", false), ("4x", true), ("6+3", true)] {
            let check = |allow| ensure_fits(&view, text.parse().unwrap(), allow);
            assert_eq!(
                (check(false).is_ok(), check(true)),
                (fits, Ok(())),
                "{text}"
            );
        }
        let view = test_state_tolerating(2, test_nodes("- - - - - - -"), &[]);
        assert_eq!(view.raised_redundancy(), None);
    }

    #[test]
    fn a_redundancy_needs_enough_nodes_and_the_tolerance_of_the_cluster() {
        for (layout, text, rejection) in [
            ("-", "1x", None),
            ("-", "3x", None),
            ("- - -", "2+1", None),
            ("- - -", "2x", None),
            ("a a b b c c", "4+2", None),
            ("a a a a a a", "4+2", None),
            ("- - -", "4x", Some("needs 4 nodes")),
            ("- - - - -", "4+2", Some("needs 6 nodes")),
            ("- - -", "1x", Some("(0) than the cluster (1)")),
            ("- - - - -", "2+1", Some("(1) than the cluster (2)")),
            ("a a a b b c", "4+2", Some("loss of a zone")),
            ("@1 @1 @2 @3", "3+1", Some("loss of a host")),
        ] {
            let view = test_state(test_nodes(layout), &[1]);
            let check = |allow| ensure_fits(&view, text.parse().unwrap(), allow);
            let Some(rejection) = rejection else {
                assert_eq!(check(false), Ok(()), "{text} on {layout}");
                continue;
            };
            let error = check(false).unwrap_err();
            assert!(error.message.contains(rejection), "{error}");
            assert_eq!(check(true).is_err(), rejection.starts_with("needs"));
        }
    }
}
