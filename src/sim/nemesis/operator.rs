//! A simulated administrator that runs alongside the workload. It drains and removes nodes, splits
//! and merges shards, and retries each job until it is done. The nemesis and the final checks
//! submit the jobs.

use crate::harness::connector::Connector;
use dfs_client::{Client, admin};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, DiskState, NodeId};
use dfs_proto::{DiskAction, DiskRequest, MemberInfo};
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

/// Interval between polls of the job queue.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// An administrative task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Job {
    /// Drain a node, then remove it.
    Decommission(NodeId),
    /// Force the removal of a permanently lost node.
    Remove(NodeId),
    /// Force the removal of every node except these.
    RemoveAllExcept(BTreeSet<NodeId>),
    /// Replace a pulled disk. If its directory is not empty, use the spare one instead.
    ReplaceDisk {
        node: NodeId,
        dir: &'static str,
        spare: String,
    },
    /// Drain a working disk, then add it again.
    DrainDisk { node: NodeId, dir: &'static str },
    /// Add a drained disk.
    AddDisk { node: NodeId, dir: &'static str },
    /// Start a scrub of all stored data.
    Scrub,
    /// Split this directory into its own shard.
    Split(DfsPath),
    /// Merge one of the shards that were split off.
    Merge(usize),
}

/// The administrator's job queue. Clones share state.
#[derive(Clone, Default)]
pub struct Operator(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    waiting: VecDeque<Job>,
    removed: BTreeSet<NodeId>,
    /// Directories that were split into shards.
    split: Vec<DfsPath>,
    /// Why the last attempt failed.
    last_error: String,
}

impl Operator {
    pub fn submit(&self, job: Job) {
        self.0.lock().waiting.push_back(job);
    }

    /// Removes the node that a refusal of `--replace` names, unless waiting is enough.
    pub fn unblock_join(&self, refusal: &Error) {
        let Some(node) = blocking_node(&refusal.message) else {
            return;
        };
        let job = Job::Remove(node);
        let mut state = self.0.lock();
        if !state.waiting.contains(&job) {
            state.waiting.push_back(job);
        }
    }

    pub fn is_idle(&self) -> bool {
        self.0.lock().waiting.is_empty()
    }

    /// Returns whether a node's removal was confirmed.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.0.lock().removed.contains(&node)
    }

    /// Describes the pending jobs and the last error.
    pub fn describe_pending(&self) -> String {
        let state = self.0.lock();
        format!("{:?}: {}", state.waiting, state.last_error)
    }

    /// Runs jobs until the process exits.
    pub async fn work(self, connector: Connector) {
        let client = connector.connect().await;
        loop {
            let first = self.0.lock().waiting.front().cloned();
            if let Some(job) = first {
                let done = match self.attempt(&client, &job).await {
                    Ok(done) => done,
                    Err(error) => {
                        self.0.lock().last_error = error.to_string();
                        false
                    }
                };
                let mut state = self.0.lock();
                state.waiting.pop_front();
                if !done {
                    // Requeue at the back, because the job may depend on later ones.
                    state.waiting.push_back(job);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes one attempt at a job. Returns true if it is done.
    async fn attempt(&self, client: &Client, job: &Job) -> Result<bool> {
        match job {
            Job::Decommission(node) => match state_of(&members(client).await?, *node) {
                None => Ok(self.note_removed(*node)),
                Some("drained") => self.remove(client, *node, false).await,
                Some("draining") => Ok(false),
                Some(_) => {
                    client.admin().call(admin::Drain(*node)).await?;
                    Ok(false)
                }
            },
            Job::Remove(node) => self.remove(client, *node, true).await,
            Job::RemoveAllExcept(known) => {
                let members = members(client).await?;
                let mut current = members.iter().filter(|one| one.state != "removed");
                let lost = current.find(|one| !known.contains(&one.node));
                match lost {
                    None => Ok(true),
                    Some(lost) => {
                        self.remove(client, lost.node, true).await?;
                        Ok(false)
                    }
                }
            }
            Job::Split(path) => match client.admin().call(admin::SplitShard(path.clone())).await {
                Ok(_) => {
                    self.0.lock().split.push(path.clone());
                    Ok(true)
                }
                // The directory is already a shard, or does not exist yet.
                Err(error) if matches!(error.code, Code::Exists | Code::NotFound) => Ok(true),
                Err(error) => Err(error),
            },
            Job::Merge(shard) => {
                let path = {
                    let split = &self.0.lock().split;
                    split.get(shard % split.len().max(1)).cloned()
                };
                let Some(path) = path else {
                    return Ok(true);
                };
                match client.admin().call(admin::MergeShard(path)).await {
                    Ok(_) => Ok(true),
                    // The shard has moved, has child shards, or has an upload in flight.
                    Err(error) if matches!(error.code, Code::Conflict | Code::NotFound) => Ok(true),
                    Err(error) => Err(error),
                }
            }
            Job::ReplaceDisk { node, dir, spare } => {
                if state_of(&members(client).await?, *node).is_some() {
                    replace_disk(client, *node, dir, spare).await?;
                }
                Ok(true)
            }
            Job::DrainDisk { node, dir } => self.drain_disk(client, *node, dir).await,
            Job::AddDisk { node, dir } => add_disk(client, *node, dir).await,
            Job::Scrub => {
                client.admin().call(admin::Scrub { now: true }).await?;
                Ok(true)
            }
        }
    }

    /// Starts a drain or polls it. Once it has ended, submits the addition and returns true.
    async fn drain_disk(&self, client: &Client, node: NodeId, dir: &'static str) -> Result<bool> {
        if state_of(&members(client).await?, node).is_none() {
            return Ok(true);
        }
        let request = DiskRequest {
            path: dir.to_owned(),
            action: DiskAction::Drain { keeps_weight: true },
        };
        let is_drained = match client.admin().call(admin::Disk { node, request }).await {
            Ok(response) => response
                .disk
                .is_none_or(|it| it.state == DiskState::Drained),
            // The node has restarted since the drain ended.
            Err(error) if error.code == Code::NotFound => true,
            Err(error) => return Err(error),
        };
        if is_drained {
            self.submit(Job::AddDisk { node, dir });
        }
        Ok(is_drained)
    }

    async fn remove(&self, client: &Client, node: NodeId, force: bool) -> Result<bool> {
        match client.admin().call(admin::Remove { node, force }).await {
            Ok(_) => Ok(self.note_removed(node)),
            Err(error) if error.code == Code::NotFound => Ok(self.note_removed(node)),
            Err(error) => Err(error),
        }
    }

    fn note_removed(&self, node: NodeId) -> bool {
        self.0.lock().removed.insert(node);
        true
    }
}

/// Returns the node that an administrator must remove before a refused successor can join.
///
/// That is its predecessor, or what an interrupted attempt has registered: a simulated node keeps no
/// key between attempts, so it cannot resume one.
fn blocking_node(refusal: &str) -> Option<NodeId> {
    if refusal.contains("silent for less") {
        return None;
    }
    let (_, rest) = refusal
        .split_once("cannot replace node ")
        .or_else(|| refusal.split_once("already replaced by node "))?;
    let digits = rest.split(|it: char| !it.is_ascii_digit()).next()?;
    digits.parse().ok().map(NodeId)
}

async fn add_disk(client: &Client, node: NodeId, dir: &str) -> Result<bool> {
    if state_of(&members(client).await?, node).is_some() {
        let request = DiskRequest {
            path: dir.to_owned(),
            action: DiskAction::Add { keeps_weight: true },
        };
        client.admin().call(admin::Disk { node, request }).await?;
    }
    Ok(true)
}

async fn replace_disk(client: &Client, node: NodeId, dir: &str, spare: &str) -> Result<()> {
    let call = |path: &str, action| {
        let path = path.to_owned();
        let request = DiskRequest { path, action };
        client.admin().call(admin::Disk { node, request })
    };
    let keeps_weight = true;
    match call(dir, DiskAction::Add { keeps_weight }).await {
        // The node has written there before it noticed, or a fault has kept files from being erased.
        Err(error) if matches!(error.code, Code::Usage | Code::Conflict) => {}
        added => return added.map(drop),
    }
    call(spare, DiskAction::Add { keeps_weight }).await?;
    match call(dir, DiskAction::Drain { keeps_weight }).await {
        // The response was lost, and the node has restarted since.
        Err(error) if error.code == Code::NotFound => Ok(()),
        drained => drained.map(drop),
    }
}

async fn members(client: &Client) -> Result<Vec<MemberInfo>> {
    client.admin().call(admin::Nodes).await
}

/// Returns a node's state, or `None` if it is no longer a member.
fn state_of(members: &[MemberInfo], node: NodeId) -> Option<&str> {
    let found = members.iter().find(|member| member.node == node)?;
    (found.state != "removed").then_some(found.state.as_str())
}
