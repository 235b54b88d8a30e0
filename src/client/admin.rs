//! Cluster status and administration: status, metrics, fsck, garbage collection and admin requests.
//! None of these has an operation id; each is safe to repeat if its response is lost.

use crate::client::Client;
use crate::error::{is_transient, unexpected_response};
use crate::in_flight::PendingChange;
use crate::rpc::call::Destination;
use crate::rpc::route::for_shard;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, GroupId};
use dfs_proto::{
    AccountRequest, AccountResponse, AdminRequest, AdminResponse, ClientRequest, ClientResponse,
    ClusterStatus, FsckPart, FsckReport, RecoveryOutcome, RecoveryRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Attempt timeout for long-running requests: effectively unlimited while the node is alive.
const LONG_REQUEST_TIMEOUT: Duration = Duration::from_secs(365 * 24 * 3_600);
/// How often a long-running request is started, each time on a new leader of its shard.
const STARTS_MAX: u32 = 5;
/// A request that finds no leader fails at most this long after the client's timeout.
const NO_LEADER_MARGIN: Duration = Duration::from_secs(10);
/// Lookups of a shard that is no longer at its path, and the pause between them while nodes still
/// report the old path. Nodes learn the new one with their heartbeats.
const SHARD_LOOKUPS_MAX: u32 = 10;
const SHARD_LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

impl Client {
    /// Returns the state of all groups.
    ///
    /// # Errors
    /// As [`Client::cluster_status`], whose list of groups is empty for an ordinary user; here that is
    /// `denied`.
    pub async fn shards(&self) -> Result<Vec<dfs_proto::GroupInfo>> {
        let groups = self.cluster_status().await?.groups;
        if self.with_hello(|hello| hello.admin) {
            return Ok(groups);
        }
        let error = Error::new(Code::Denied, "only an administrator may list the shards");
        Err(error.hint("use an administrator's identity"))
    }

    /// Returns the cluster's health and the state of its nodes and groups.
    ///
    /// # Errors
    /// `unavailable` if no node responds within the client's timeout.
    pub async fn cluster_status(&self) -> Result<ClusterStatus> {
        // Prefer a node that has the root group. Without one, any node reports what it sees.
        if let Some(node) = self.with_hello(|it| (!it.down.is_empty()).then_some(it.node)) {
            let _ = self.core.pool.check_quorum(GroupId::ROOT, node).await;
        }
        match self
            .call(Destination::Any, &ClientRequest::ClusterStatus)
            .await?
        {
            ClientResponse::ClusterStatus(status) => Ok(*status),
            _ => Err(unexpected_response("a status")),
        }
    }

    /// Checks everything below `path`, including child shards, without changing anything. With
    /// `chunks`, also verifies chunk data. The check may run longer than the client's timeout and
    /// survives leader changes.
    ///
    /// # Errors
    /// Only if the check cannot run. The problems that it finds are in the report.
    pub async fn fsck(&self, path: &DfsPath, chunks: bool) -> Result<FsckReport> {
        // Those of these shards that are gone after the first check were merged or removed.
        let mut merged = self.shards_below(path);
        let mut all = self.fsck_shard(path, chunks).await?;
        let first = self.shard_of(path);
        let mut visited = BTreeSet::from([first]);
        // Repeat until no new shard appears: a shard that is split before its check has ended leaves
        // entries in a new one.
        loop {
            self.core.pool.refresh(first, self.core.timeout).await?;
            let mut pending = self.shards_below(path);
            merged.retain(|shard, _| !pending.contains_key(shard));
            pending.retain(|shard, _| !visited.contains(shard));
            // The entries of a child that was merged during the first check may have arrived too late
            // for that check. Check the shard that owns them now, again if necessary.
            for root in std::mem::take(&mut merged).into_values() {
                pending.entry(self.shard_of(&root)).or_insert(root);
            }
            if pending.is_empty() {
                return Ok(all.into_report());
            }
            for (shard, root) in pending {
                let is_repeat = !visited.insert(shard);
                let Some(mut more) = self.fsck_child_shard(root, shard).await? else {
                    continue;
                };
                // Do not repeat the node-level findings of the first shard's report.
                (more.report.chunks, more.report.chunk_bytes) = (0, 0);
                let mut problems = std::mem::take(&mut more.report.problems);
                if !problems.is_empty() {
                    let known: BTreeSet<&String> = all.report.problems.iter().collect();
                    problems.retain(|problem| !known.contains(problem));
                }
                if is_repeat {
                    // Its entries were counted already.
                    more.report = FsckReport::default();
                }
                more.report.problems = problems;
                all.append(more);
            }
        }
    }

    /// Returns the shards whose roots are at or below `path`, according to the cached routes.
    fn shards_below(&self, path: &DfsPath) -> BTreeMap<GroupId, DfsPath> {
        let all = self.core.pool.routes(|routes| routes.all()).into_iter();
        let below = all.filter(|(root, _)| root.is_at_or_below(path));
        below.map(|(root, shard)| (shard, root)).collect()
    }

    /// Checks a child shard last seen at `root`, following it if it was renamed. `None`: the shard
    /// no longer exists.
    async fn fsck_child_shard(
        &self,
        mut root: DfsPath,
        shard: GroupId,
    ) -> Result<Option<FsckPart>> {
        let mut lookups = 0;
        loop {
            match self.fsck_shard(&root, false).await {
                Err(error) if error.code == Code::NotFound && lookups < SHARD_LOOKUPS_MAX => {
                    lookups += 1
                }
                checked => return checked.map(Some),
            }
            self.core.pool.refresh(shard, self.core.timeout).await?;
            let all = self.core.pool.routes(|routes| routes.all());
            let Some((now, _)) = all.into_iter().find(|(_, one)| *one == shard) else {
                return Ok(None);
            };
            if now == root {
                tokio::time::sleep(SHARD_LOOKUP_INTERVAL).await;
            }
            root = now;
        }
    }

    /// Checks the shard that owns `path`, in several requests.
    async fn fsck_shard(&self, path: &DfsPath, chunks: bool) -> Result<FsckPart> {
        let (mut all, mut from) = (FsckPart::default(), None);
        loop {
            let request = ClientRequest::FsckPart {
                path: path.clone(),
                chunks,
                from,
            };
            let response = self
                .call_management(
                    Destination::Path(path),
                    &request,
                    false,
                    LONG_REQUEST_TIMEOUT,
                )
                .await;
            let ClientResponse::FsckPart { found, next } = response.map_err(|e| e.at(path))? else {
                return Err(unexpected_response("a partial fsck report").at(path));
            };
            all.append(found);
            if next.is_none() {
                return Ok(all);
            }
            from = next;
        }
    }

    /// Returns the number of deletions that are still waiting to be purged, over all shards. With
    /// `now`, first purges them without waiting for their grace period. May run longer than the
    /// client's timeout.
    ///
    /// # Errors
    /// `unavailable`, with `may_have_happened` set if a purge may have run.
    pub async fn gc(&self, now: bool) -> Result<u64> {
        let first = GroupId::FIRST;
        let (mut counts, mut visited) = (Vec::new(), BTreeSet::from([first]));
        for is_second_pass in [false, true] {
            if is_second_pass {
                // New shards may have been split off meanwhile.
                self.core.pool.refresh(first, self.core.timeout).await?;
            }
            let mut shards = self.core.pool.routes(|routes| routes.shards());
            shards.retain(|shard| visited.insert(*shard));
            for shard in shards {
                match self.gc_shard(shard, now).await {
                    // The shard was destroyed. If the queried node merely did not know it, the
                    // second pass retries it.
                    Err(_) if !self.knows_shard(shard) => drop(visited.remove(&shard)),
                    count => counts.push(count),
                }
            }
        }
        // The first shard comes last: with `now`, it makes all nodes delete the chunks that no
        // shard references.
        counts.push(self.gc_shard(first, now).await);
        // Report a failure only now, so that it does not prevent the purge of other shards.
        counts.into_iter().sum()
    }

    async fn gc_shard(&self, shard: GroupId, now: bool) -> Result<u64> {
        let request = for_shard(shard, ClientRequest::Gc { now });
        match self
            .call_management(
                Destination::Shard(shard),
                &request,
                now,
                LONG_REQUEST_TIMEOUT,
            )
            .await?
        {
            ClientResponse::Gc { left } => Ok(left),
            _ => Err(unexpected_response("a count of deletions")),
        }
    }

    /// Returns the metrics of one node, chosen by the client, in the Prometheus text format.
    ///
    /// # Errors
    /// `unavailable` if no node responds within the client's timeout.
    pub async fn metrics(&self) -> Result<String> {
        match self.call(Destination::Any, &ClientRequest::Metrics).await? {
            ClientResponse::Metrics(text) => Ok(text),
            _ => Err(unexpected_response("metrics")),
        }
    }

    /// Returns a page of the cluster's event log. Without a quorum, one node returns what it knows.
    ///
    /// # Errors
    /// As [`Client::admin`].
    pub async fn events(&self, query: dfs_proto::EventQuery) -> Result<dfs_proto::EventPage> {
        match self.admin(AdminRequest::Events(query)).await? {
            AdminResponse::Events(page) => Ok(page),
            _ => Err(unexpected_response("events")),
        }
    }

    /// Sends an administrative request, which any node accepts. If the response is lost, the
    /// request is sent again. Each of these requests is safe to repeat; a repeated token creation
    /// leaves one token unused.
    ///
    /// # Errors
    /// `denied` if the user is not an administrator; `unavailable`, with `may_have_happened` set if
    /// a change may have been executed.
    pub async fn admin(&self, request: AdminRequest) -> Result<AdminResponse> {
        let changes = is_change(&request);
        let (request, attempt_timeout) = (ClientRequest::Admin(request), self.core.timeout);
        let to = match &request {
            // Only the shard that owns the path can serve this request.
            ClientRequest::Admin(AdminRequest::Locate(path)) => Destination::Path(path),
            _ => Destination::Any,
        };
        match self
            .call_management(to, &request, changes, attempt_timeout)
            .await?
        {
            ClientResponse::Admin(response) => Ok(response),
            _ => Err(unexpected_response("an admin response")),
        }
    }

    /// Sends an administrative request about node names, dry runs, drains or settings.
    ///
    /// # Errors
    /// As [`Client::admin`].
    pub async fn control(
        &self,
        request: dfs_proto::ControlRequest,
    ) -> Result<dfs_proto::ControlResponse> {
        match self.admin(AdminRequest::Control(request)).await? {
            AdminResponse::Control(response) => Ok(response),
            _ => Err(unexpected_response("a control response")),
        }
    }

    /// Sends a request about users, groups or access keys, which any node accepts. Each of these
    /// requests is safe to repeat.
    ///
    /// # Errors
    /// `denied` if an ordinary user names another user, or if a checked key is not valid;
    /// `unavailable`, with `may_have_happened` set if a change may have been executed.
    pub async fn account(&self, request: AccountRequest) -> Result<AccountResponse> {
        let (changes, request) = (request.is_change(), ClientRequest::Account(request));
        match self
            .call_management(Destination::Any, &request, changes, self.core.timeout)
            .await?
        {
            ClientResponse::Account(response) => Ok(response),
            _ => Err(unexpected_response("an account response")),
        }
    }

    /// Recovers the cluster from a lost quorum, or finishes that. Needs no quorum, and may run longer
    /// than the client's timeout. It is safe to repeat, and then continues where it has stopped.
    ///
    /// # Errors
    /// `conflict` if no recovery is called for, or if it is not safe yet; nothing was changed.
    pub async fn recover(&self, request: RecoveryRequest) -> Result<RecoveryOutcome> {
        let request = AdminRequest::Recover(request);
        let (changes, request) = (is_change(&request), ClientRequest::Admin(request));
        match self
            .call_management(Destination::Any, &request, changes, LONG_REQUEST_TIMEOUT)
            .await?
        {
            ClientResponse::Admin(AdminResponse::Recovery(outcome)) => Ok(outcome),
            _ => Err(unexpected_response("the outcome of a recovery")),
        }
    }

    /// Sends a request that has no operation id and is executed again if its response is lost.
    /// `changes` is true if the request is not read-only. If the leader changes during a
    /// long-running request, the next leader starts it over.
    pub(crate) async fn call_management(
        &self,
        to: Destination<'_>,
        request: &ClientRequest,
        changes: bool,
        attempt_timeout: Duration,
    ) -> Result<ClientResponse> {
        let change = changes.then(|| self.core.in_flight.register(PendingChange::default()));
        let (mut starts, mut maybe_executed) = (0, false);
        let result = loop {
            let started = Instant::now();
            let error = match self.call_idempotent(to, request, attempt_timeout).await {
                Err(error) => error,
                response => break response,
            };
            starts += 1;
            maybe_executed |= error.may_have_happened;
            let was_running =
                started.elapsed() > self.core.timeout.saturating_add(NO_LEADER_MARGIN);
            if starts == STARTS_MAX || !was_running || !is_transient(&error) {
                break Err(Error {
                    may_have_happened: changes && maybe_executed,
                    ..error
                });
            }
        };
        if let Some(change) = change {
            self.core.in_flight.unregister(change);
        }
        result.map_err(|error| {
            if !error.is_unknown_request() {
                return error;
            }
            let level = self.with_hello(dfs_proto::HelloResponse::feature_level);
            error.hint(format!("a node runs dfs {level}, and may need an upgrade"))
        })
    }
}

fn is_change(request: &AdminRequest) -> bool {
    match request {
        AdminRequest::Recover(RecoveryRequest::Start { dry_run, .. }) => !dry_run,
        AdminRequest::Recover(RecoveryRequest::Finish) => true,
        AdminRequest::Control(request) => request.is_change(),
        AdminRequest::CreateToken { .. }
        | AdminRequest::Drain(_)
        | AdminRequest::Undrain(_)
        | AdminRequest::Remove { .. }
        | AdminRequest::Weight { .. }
        | AdminRequest::AddUser(_)
        | AdminRequest::RemoveUser(_)
        | AdminRequest::SetUser(_)
        | AdminRequest::AddGroup { .. }
        | AdminRequest::RemoveGroup(_)
        | AdminRequest::RemoveToken(_)
        | AdminRequest::SplitShard(_)
        | AdminRequest::MergeShard(_)
        | AdminRequest::TransferShard { .. }
        | AdminRequest::MoveShard { .. } => true,
        AdminRequest::Nodes
        | AdminRequest::Ring
        | AdminRequest::Locate(_)
        | AdminRequest::Plan(_)
        | AdminRequest::Scrub { .. }
        | AdminRequest::Repair
        | AdminRequest::Events(_)
        | AdminRequest::RateLimits
        | AdminRequest::Tokens
        | AdminRequest::CheckRemove { .. }
        | AdminRequest::Diagnose(_)
        | AdminRequest::Users => false,
    }
}
