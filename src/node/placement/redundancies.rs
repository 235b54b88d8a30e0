//! The root leader's background task that removes unused redundancies from the cluster's list, so
//! that they no longer restrict drains or lower the reported tolerance.
//!
//! A redundancy is unused if no node stores a fragment of it and no directory's policy names it,
//! not even in the trash. Heartbeats tell the first. Only then are the shards scanned for the second.
//!
//! # Rules
//! 1. Two consecutive checks must find it unused, with no registration in between. One check could
//!    miss a policy that is about to be committed, or a directory that moves between shards.
//! 2. A redundancy that a node stores is listed again. This covers a write that raced with the
//!    removal, a disk that has returned, and a root group that a recovery has rolled back.

use crate::placement::component::Placement;
use crate::replica::group::RootGroup;
use crate::storage::GroupView;
use dfs_core::error::{Code, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{GroupId, Inode, ReadLevel, Redundancy};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{RedundanciesInUse, call};
use dfs_root::RootCommand;
use dfs_shard::read;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Shortest pause between two checks. It outlasts the request that has made a registration.
const PAUSE_MIN: Duration = Duration::from_secs(45);
const _: () = assert!(PAUSE_MIN.as_secs() > REQUEST_TIMEOUT.as_secs());
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// The pause after a check is this multiple of its duration, because a scan wakes all shards.
const PAUSE_FACTOR: u32 = 100;
/// Directories that one request scans.
const PAGE_DIRS: usize = 20_000;

/// Keeps the list of redundancies in use up to date.
#[derive(Default)]
pub(crate) struct RedundancyWorker {
    /// What the previous check found in use; `None` if it was incomplete.
    previous: Option<RedundanciesInUse>,
    /// Duration of the previous check, if it succeeded.
    took: Duration,
}

impl Worker for RedundancyWorker {
    type Component = Placement;
    const NAME: &'static str = "redundancies";

    async fn wait(&mut self, _: &Arc<Placement>) {
        let pause = std::mem::take(&mut self.took) * PAUSE_FACTOR;
        tokio::time::sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }

    async fn work(&mut self, placement: &Arc<Placement>, errors: &Errors) {
        let previous = self.previous.take();
        let Some(root) = placement.replicas.leading_root() else {
            return;
        };
        let began = placement.env.clock.now();
        match placement.check_redundancies(&root, previous).await {
            Ok(found) => {
                self.previous = found;
                self.took = placement.env.clock.now().saturating_sub(began);
            }
            Err(error) if error.code.is_retryable() => {}
            Err(error) if matches!(error.code, Code::Unavailable | Code::Conflict) => {}
            Err(error) => errors.record(&error),
        }
    }
}

impl Placement {
    /// Updates the list. Returns what is in use, or `None` if that is not known for all nodes.
    async fn check_redundancies(
        &self,
        root: &RootGroup,
        previous: Option<RedundanciesInUse>,
    ) -> Result<Option<RedundanciesInUse>> {
        let view = self.cluster.view();
        let before = RedundanciesInUse::of(&view.cluster.extensions);
        let mut found = RedundanciesInUse {
            listed: BTreeSet::new(),
            registrations: before.registrations,
        };
        let heartbeats = self.cluster.last_heartbeats_as_leader(root);
        for (_, _, heartbeat) in &heartbeats {
            for (redundancy, usage) in &heartbeat.stored_chunks.0 {
                if usage.fragments > 0 {
                    found.insert(*redundancy);
                }
            }
        }
        // An addition must not wait for a scan, which needs all shards.
        let may_remove = found.listed.is_subset(&before.listed)
            && heartbeats.len() == view.members().count()
            && !self.cluster.is_recovering();
        if may_remove {
            self.add_policy_redundancies(&before, &mut found).await?;
        }
        let record = root.read(|records| dfs_root::cluster(records))?;
        let current = RedundanciesInUse::of(&record.extensions);
        let new = updated_list(&current, &found, previous.as_ref().filter(|_| may_remove));
        if new != current {
            tracing::info!(listed = ?new.listed, "updating the redundancies in use");
            let view_version = record.view;
            root.propose(RootCommand::SetRedundancies { new, view_version })
                .await?;
        }
        Ok(may_remove.then_some(found))
    }

    /// Adds the redundancies of all shards' policies to `found`, until it has all of `wanted`.
    async fn add_policy_redundancies(
        &self,
        wanted: &RedundanciesInUse,
        found: &mut RedundanciesInUse,
    ) -> Result<()> {
        let throttle = self.cluster.scan_throttle();
        let mut pending = vec![GroupId::FIRST];
        let mut visited = BTreeSet::from([GroupId::FIRST]);
        while let Some(group) = pending.pop() {
            let mut cursor = Some(Inode(0));
            while let Some(from) = cursor {
                if wanted.listed.is_subset(&found.listed) {
                    return Ok(());
                }
                let began = self.env.clock.now();
                let (named, next) = if self.replicas.leads(group) {
                    self.policy_redundancies(group, from).await?
                } else {
                    let request = call::PolicyRedundancies { group, from };
                    self.cluster
                        .call_leader(group, request, REQUEST_TIMEOUT)
                        .await?
                };
                for redundancy in named {
                    found.insert(redundancy);
                }
                cursor = next;
                throttle.pause(began).await;
            }
            // The children are listed last, to include those that were split off meanwhile.
            let (attached, moved) = self.cluster.child_shards_of(group).await?;
            pending.extend(
                attached
                    .into_iter()
                    .chain(moved)
                    .filter(|child| visited.insert(*child)),
            );
        }
        Ok(())
    }

    /// Scans one page of the directories of a shard that this node leads. Returns the redundancies
    /// that their policies name, and where the next page starts.
    pub(crate) async fn policy_redundancies(
        &self,
        group: GroupId,
        from: Inode,
    ) -> Result<(Vec<Redundancy>, Option<Inode>)> {
        let shard = self.replicas.shard(group)?;
        let scan = move |view: &GroupView| read::policy_redundancies(view, from, PAGE_DIRS);
        shard.read(ReadLevel::Linearizable, scan).await
    }
}

/// Applies both rules to the results of this check and of the previous one.
fn updated_list(
    current: &RedundanciesInUse,
    found: &RedundanciesInUse,
    previous: Option<&RedundanciesInUse>,
) -> RedundanciesInUse {
    let mut new = current.clone();
    if let Some(previous) = previous
        && previous.registrations == current.registrations
    {
        new.listed.retain(|listed| previous.listed.contains(listed));
    }
    new.listed.extend(&found.listed);
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(names: &[&str], registrations: u64) -> RedundanciesInUse {
        let listed = names.iter().map(|name| name.parse().unwrap()).collect();
        RedundanciesInUse {
            listed,
            registrations,
        }
    }

    #[test]
    fn a_redundancy_leaves_after_two_checks_without_a_registration() {
        let used = list(&["4+2"], 1);
        let unused = list(&[], 1);
        assert_eq!(updated_list(&used, &unused, Some(&unused)), unused);
        assert_eq!(updated_list(&used, &unused, None), used);
        assert_eq!(updated_list(&used, &unused, Some(&used)), used);
        assert_eq!(updated_list(&used, &used, Some(&unused)), used);
        let registered = list(&["4+2"], 2);
        assert_eq!(
            updated_list(&registered, &unused, Some(&unused)),
            registered
        );
        assert_eq!(updated_list(&unused, &used, None), used, "it is stored");
    }
}
