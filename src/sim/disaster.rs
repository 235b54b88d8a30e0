//! The last phase of a run with a lost quorum: a majority of the root group's voters is lost for
//! good, and the operator follows the procedure for that. Called by the driver.
//!
//! A recovery may lose acknowledged changes, so the histories end before this phase. It starts from
//! a cluster that has passed all other checks, in which the replicas of each group are equal.

use crate::harness::host::CrashKind;
use crate::invariants::{self, recovered};
use crate::run::Run;
use crate::task::TIMEOUT;
use crate::workload::redundancies::Redundancies;
use crate::workload::witnesses::{self, Issued};
use dfs_client::{Client, admin};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::COPIES;
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::RecoveryRequest;
use futures::future::join_all;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How often the operator tries a command of the recovery, and the pause in between.
const ATTEMPTS_MAX: u32 = 8;
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between the locks that are taken while the quorum is lost.
const LOCK_INTERVAL: Duration = Duration::from_millis(200);
/// Time in which a lost node that returns must have stopped.
const RETURN_TIMEOUT: Duration = Duration::from_secs(15);

/// The lost hosts, with the ids of their nodes.
type Lost = BTreeMap<usize, NodeId>;

impl Run {
    /// Runs the phase. An error is a violation after which it cannot go on.
    pub fn lose_quorum_and_recover(&mut self) -> Result<()> {
        self.rng = StdRng::seed_from_u64(self.seed ^ 0x6c6f_7374);
        self.task("preparing", |client| async move {
            witnesses::prepare(&client).await
        })?;
        invariants::health::check(self);
        invariants::replicas::check(self);
        let before = Arc::new(self.task("the first reading", |client| async move {
            recovered::read_files(&client).await
        })?);
        let issued = Issued::default();
        (issued.0.lock()).extend(before.values().map(|(etag, _)| *etag));

        self.spread_leaders()?;
        let lost = self.lose_quorum(&issued)?;
        self.recover(&lost)?;
        self.recorder.checked("recoveries");
        let tolerance = self.redundancies.as_ref().map(Redundancies::tolerance);
        let may_be_lost = lost.len() > tolerance.unwrap_or(COPIES - 1);
        let recorder = self.recorder.clone();
        let kept = move |client: Client| async move {
            recovered::check_kept(&client, &recorder, &before, may_be_lost).await
        };
        self.check("after the recovery", kept.clone())?;
        for watcher in &self.watchers {
            watcher.note_recovery();
        }
        invariants::mirrors::check(self);
        let locks = self.locks.clone();
        self.check("new writes", |client| async move {
            locks.lock_briefly(&client).await?;
            recovered::check_new(&client, &issued).await
        })?;
        invariants::mirrors::check(self);

        self.bring_back(&lost);
        self.replace(&lost);
        self.task("finishing the recovery", |client| async move {
            repeat(&client, RecoveryRequest::Finish).await?;
            match client.admin().gc(true).await {
                // Only the purge matters here, and a node may just have joined or left.
                Err(error) if error.code == Code::Partial => Ok(()),
                purged => purged.map(drop),
            }
        })?;
        if !may_be_lost {
            invariants::health::check(self);
        }
        self.check("at the end of the recovery", kept)?;
        invariants::replicas::check(self);
        invariants::links::check(self);
        Ok(())
    }

    /// Gives each shard a random leader. A new shard has that of its parent, and shards with the
    /// same leader would lose their entries from the same moment on.
    fn spread_leaders(&mut self) -> Result<()> {
        let mut transfers = Vec::new();
        for replica in self.cluster.replica_statuses() {
            let shard = replica.status.group;
            let voters = replica.status.voters;
            if replica.is_leader && shard != GroupId::ROOT {
                let to = voters[self.rng.random_range(0..voters.len())].1;
                transfers.push(admin::TransferShard { shard, to });
            }
        }
        self.task("spreading the leaders", |client| async move {
            // Ignore errors: any leader will do.
            join_all(transfers.into_iter().map(|it| client.admin().call(it))).await;
            Ok(())
        })
    }

    /// Cuts the lost nodes off from each survivor at a time of its own, so that the groups lose
    /// different entries, and then stops them and the clients.
    fn lose_quorum(&mut self, issued: &Issued) -> Result<Lost> {
        let issued = issued.clone();
        let seed = self.rng.random::<u64>();
        let locks = self.locks.clone();
        let watcher = self.watchers[0].clone();
        (self.cluster).start_client(0, TIMEOUT, |connector| async move {
            let client = connector.connect().await;
            let locking = async {
                while locks.lock_briefly(&client).await.is_ok() {
                    tokio::time::sleep(LOCK_INTERVAL).await;
                }
            };
            let work = |n| witnesses::work(client.clone(), issued.clone(), n, seed ^ n as u64);
            let moving = join_all((0..witnesses::ITEMS).map(work));
            tokio::join!(moving, locking, watcher.work(client.clone(), seed));
        });
        self.pass_up_to(2_500);
        let lost = self.choose_majority()?;
        let mut links = Vec::new();
        for survivor in self.survivors(&lost) {
            links.extend(lost.keys().map(|node| (*node, survivor)));
        }
        links.shuffle(&mut self.rng);
        for (one, other) in links.iter().copied() {
            let one = self.cluster.host_of(one);
            let other = self.cluster.host_of(other);
            (self.cluster.world.network)
                .update_faults(|faults| faults.blocked_links.extend([(one, other), (other, one)]));
            self.pass_up_to(1_500 / links.len() as u64);
        }
        self.pass_up_to(1_000);
        for node in lost.keys() {
            self.cluster.set_in_use(*node, false);
        }
        self.cluster.stop_client(0);
        (self.cluster.world.network).update_faults(|faults| faults.blocked_links.clear());
        self.pass_up_to(8_000);
        Ok(lost)
    }

    /// Returns a bare majority of the root group's voters. No group has fewer voters, so each keeps
    /// a replica.
    fn choose_majority(&mut self) -> Result<Lost> {
        let mut replicas = self.cluster.replica_statuses().into_iter();
        let root = replicas.find(|it| it.status.group == GroupId::ROOT && it.is_leader);
        let root = root.ok_or_else(|| Error::failed("the root group has no leader"))?;
        let mut voters: Vec<NodeId> = root.status.voters.iter().map(|it| it.1).collect();
        voters.shuffle(&mut self.rng);
        voters.truncate(voters.len() / 2 + 1);
        let hosts = self.cluster.nodes_in_use().into_iter();
        let nodes = hosts.filter_map(|host| Some((host, self.cluster.id_of(host)?)));
        Ok(nodes.filter(|(_, id)| voters.contains(id)).collect())
    }

    fn survivors(&self, lost: &Lost) -> Vec<usize> {
        let mut nodes = self.cluster.nodes_in_use();
        nodes.retain(|node| !lost.contains_key(node));
        nodes
    }

    /// Runs `dfs recover`. In half of the runs, a survivor loses power during a first attempt.
    fn recover(&mut self, lost: &Lost) -> Result<()> {
        let request = RecoveryRequest::Start {
            lost: lost.values().copied().collect(),
            dry_run: false,
        };
        if self.rng.random() {
            let request = request.clone();
            (self.cluster).start_client(0, TIMEOUT, |connector| async move {
                // Ignore the result: the request is repeated below.
                let _ = connector
                    .connect()
                    .await
                    .admin()
                    .call(admin::Recover(request))
                    .await;
            });
            self.pass_up_to(5_000);
            let survivors = self.survivors(lost);
            let node = survivors[self.rng.random_range(0..survivors.len())];
            let down = Duration::from_millis(self.rng.random_range(1..1_500));
            (self.cluster).stop_node(node, CrashKind::PowerCut, Some(down));
            self.cluster.stop_client(0);
        }
        self.task("the recovery", |client| async move {
            repeat(&client, request).await
        })
    }

    /// Starts the lost nodes together on their old disks. Each must stop without having served.
    fn bring_back(&mut self, lost: &Lost) {
        // This excuses their failed starts.
        self.leaving.extend(lost);
        for node in lost.keys() {
            self.cluster.set_in_use(*node, true);
            self.cluster.start_node(*node);
        }
        let end = self.cluster.world.now() + RETURN_TIMEOUT;
        let mut running = lost.clone();
        while !running.is_empty() {
            self.cluster.step();
            self.check_step_invariants();
            running.retain(|node, _| self.cluster.node(*node).is_alive());
            let serving = lost.keys().find(|node| self.cluster.is_serving(**node));
            if serving.is_some() || self.cluster.world.now() >= end {
                let text = format!("lost nodes go on: {running:?}; serving: {serving:?}");
                return self.violations.push(text);
            }
        }
    }

    /// Joins new nodes on the lost hosts. They must get new ids.
    fn replace(&mut self, lost: &Lost) {
        let known: Vec<NodeId> = self.owners.values().copied().collect();
        for node in lost.keys() {
            self.cluster.wipe(*node, Duration::from_millis(1));
        }
        invariants::members::check(self);
        for id in lost.keys().filter_map(|node| self.cluster.id_of(*node)) {
            if known.contains(&id) {
                let text = format!("the node id {id} was issued twice");
                self.violations.push(text);
            }
        }
    }

    /// Lets a random time pass.
    fn pass_up_to(&mut self, ms: u64) {
        let time = Duration::from_millis(self.rng.random_range(0..=ms));
        self.run_checked(time, || false);
    }
}

/// Repeats a request until it succeeds, as the operator is told to.
async fn repeat(client: &Client, request: RecoveryRequest) -> Result<()> {
    for _ in 1..ATTEMPTS_MAX {
        if client
            .admin()
            .call(admin::Recover(request.clone()))
            .await
            .is_ok()
        {
            return Ok(());
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    client.admin().call(admin::Recover(request)).await.map(drop)
}
