//! What a node adds to its heartbeat for `dfs status`: the problems that it finds by itself, other
//! than corruption, and its traffic.

use crate::status::component::Status;
use crate::status::health::checks::warning;
use crate::status::health::webhooks;
use crate::status::vitals::certificates;
use crate::status::vitals::lag::Follower;
use crate::status::vitals::rates::Counters;
use dfs_core::config::units::human_duration;
use dfs_core::error::Error;
use dfs_core::types::{Extensions, GroupId, NameRange, valid_until};
use dfs_proto::{HealthCheck, Severity, Traffic, WeakPolicies};
use std::time::Duration;

/// Keeps the heartbeat small if all shards have the same problem.
const REPORTED_MAX: usize = 8;

impl Status {
    /// Samples this node's counters. Returns its checks about itself, and its recent traffic.
    pub(super) fn sample_vitals(&self) -> (Vec<HealthCheck>, Option<Traffic>) {
        let node = self.local.id;
        let now = self.env.clock.now();
        let check = |(code, what): (&str, String)| HealthCheck {
            code: code.into(),
            subject: format!("node {node}"),
            severity: Severity::Warning,
            message: format!("node {node}: {what}"),
            hint: String::new(),
        };
        let mut checks: Vec<HealthCheck> = self.own_problems().into_iter().map(check).collect();
        checks.extend(self.fault_checks());
        checks.extend(self.certificate_checks());
        checks.extend(self.snapshot_checks());
        checks.extend(self.unsplittable.lock().clone());
        checks.extend(self.bucket_checks.lock().clone());
        checks.extend(self.gc_check());
        checks.extend(self.divergence_check());
        checks.extend(self.webhook_checks());
        let followers = self.followers();
        let counters = Counters {
            at: now,
            traffic: self.metrics.traffic_totals(),
            syncs: self.storage.sync_totals(),
        };
        let mut vitals = self.vitals.lock();
        vitals.rates.record(counters);
        vitals.lag.record(&followers, now);
        checks.extend(vitals.rates.checks(node));
        checks.extend(vitals.lag.checks());
        (checks, vitals.rates.traffic())
    }

    /// Only the root leader has any, because it delivers the events.
    fn webhook_checks(&self) -> Vec<HealthCheck> {
        let root = self.replicas.leading_root();
        let all = root.and_then(|root| root.read(|view| dfs_root::subscriptions(view, None)).ok());
        let mut checks = webhooks::checks(&all.unwrap_or_default(), self.env.clock.wall());
        checks.truncate(REPORTED_MAX);
        checks
    }

    /// Sets the shards that are too large, each with the reason why it cannot be split.
    pub(crate) fn set_unsplittable<'e>(&self, shards: impl Iterator<Item = (GroupId, &'e Error)>) {
        let check = |(shard, error): (GroupId, &Error)| {
            let prefix = self.cluster.shard_prefix(shard).unwrap_or_default();
            let prefix = NameRange::describe_prefix(&prefix);
            let what = format!(
                "shard {shard} ({prefix}) is too large and cannot be split: {}",
                error.message
            );
            let hint = error.hint.as_deref().unwrap_or("raise `split_entries`");
            warning("shard_too_large", &format!("shard {shard}"), what, hint)
        };
        *self.unsplittable.lock() = shards.take(REPORTED_MAX).map(check).collect();
    }

    /// Sets the problems of the buckets in the shards that this node leads.
    pub(crate) fn set_bucket_checks(&self, checks: Vec<HealthCheck>) {
        *self.bucket_checks.lock() = checks;
    }

    /// Sets what this node's heartbeats say about weak policies.
    pub(crate) fn set_weak_policies(&self, found: Option<WeakPolicies>) {
        *self.weak_policies.lock() = found;
    }

    /// Returns the optional fields of this node's heartbeat.
    pub(super) fn heartbeat_extensions(&self) -> Extensions {
        let mut extensions = Extensions::default();
        if let Some(found) = &*self.weak_policies.lock() {
            extensions.set(found);
        }
        let now = self.env.clock.now();
        if let Some(growth) = self.vitals.lock().growth.growth(now) {
            extensions.set(&growth);
        }
        extensions
    }

    /// Returns the message of each problem of this node.
    #[cfg(test)]
    pub(crate) fn health_warnings(&self) -> Vec<String> {
        let problems = self.own_problems().into_iter();
        problems.map(|(_, what)| what).collect()
    }

    /// Returns the problems that need no history, each with its code.
    fn own_problems(&self) -> Vec<(&'static str, String)> {
        let mut problems = Vec::new();
        let in_root = self.replicas.root().is_some_and(|root| {
            let members = root.raft.members();
            let mut all = members.voters.iter().chain(&members.learners);
            all.any(|(_, node)| *node == self.local.id)
        });
        if in_root && !self.auth.identity().has_ca_kek() {
            let what = "the key that decrypts the cluster's CA key (`ca.seal`) is missing from its \
                        data directory; it asks the root leader for it; if that lacks it too, no \
                        node or user can join until you copy it from a backup or another node, and \
                        restart";
            problems.push(("ca_key_missing", what.into()));
        }
        for (group, replica, _) in self.replicas.broken() {
            if self.replicas.is_set_aside(group, replica) {
                let what = format!("a recovery has set its replica of group {group} aside");
                problems.push(("replica_set_aside", what));
            }
        }
        let in_doubt = self.coordinator.in_doubt_warnings().into_iter();
        problems.extend(in_doubt.map(|what| ("transaction_in_doubt", what)));
        for disk in self.storage.chunk_store().reports() {
            let code = if disk.state.has_failed() {
                "disk_failed"
            } else {
                "disk_draining"
            };
            problems.extend(disk.warning(self.local.id).map(|what| (code, what)));
        }
        for (dir, percent) in self.storage.chunk_store().unverified_disks() {
            let what = format!(
                "it has verified {percent} % of the adopted disk {}; the other chunks there count \
                 as missing so far",
                dir.display()
            );
            problems.push(("disk_unverified", what));
        }
        if let Err(error) = self.storage.ensure_chunk_space() {
            let what = format!("it accepts no new data ({})", error.message);
            problems.push(("disk_full", what));
        }
        let blocked = self.storage.chunk_store().blocked_compactions().into_iter();
        problems.extend(blocked.map(|what| ("disk_full", what)));
        for (group, running) in self.replicas.awake() {
            if running.raft().is_leader() && running.machine().lacks_snapshot_space() {
                let what = format!(
                    "it leads group {group} and has no disk space to build the Raft snapshot \
                     that a replica is waiting for"
                );
                problems.push(("disk_full", what));
            }
        }
        problems
    }

    /// Names the faults whose details only this node knows.
    fn fault_checks(&self) -> Vec<HealthCheck> {
        let subject = format!("node {}", self.local.id);
        let mut checks = Vec::new();
        for disk in self.storage.chunk_store().monitored() {
            if disk.monitor.is_hung() {
                let dir = disk.dir.display();
                let what = format!("{subject}: the disk of {dir} does not respond");
                let hint = "check the disk (`dmesg`), and whether its file system is frozen; the \
                            node uses it again once it responds";
                checks.push(warning("disk_hung", &subject, what, hint));
            }
        }
        for disk in self.storage.chunk_store().reports() {
            if disk.is_scrub_overdue {
                let dir = disk.dir.display();
                let what =
                    format!("{subject}: some chunks in {dir} have not been verified for 30 days");
                let hint = "look for errors of `scrub` in `dfs status --workers` on that node, or \
                            lower `scan_pause`";
                checks.push(warning("scrub_overdue", &subject, what, hint));
            }
        }
        let wall_clock = &self.cluster.peers().wall_clock;
        if let Some(ahead_ms) = wall_clock.error_ms() {
            let amount = human_duration(Duration::from_millis(ahead_ms.unsigned_abs()));
            let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
            let (others, hint) = if wall_clock.read().is_agreed {
                (
                    "most nodes",
                    "turn on NTP on its machine (`timedatectl set-ntp true`)",
                )
            } else {
                (
                    "another node, and either may be wrong",
                    "turn on NTP on all machines; `dfs doctor` compares their clocks",
                )
            };
            let what = format!("{subject}: its clock is {amount} {side} that of {others}");
            checks.push(warning("clock_wrong", &subject, what, hint));
        }
        checks
    }

    fn divergence_check(&self) -> Option<HealthCheck> {
        let group = self.repair.recently_diverged()?;
        let subject = format!("node {}", self.local.id);
        let what = format!(
            "{subject}: its replica of group {group} differed from the others, and is rebuilt"
        );
        let hint = "the old one is kept in `set-aside/` of its data directory; test the \
                    machine's memory, and report this as a bug";
        Some(warning("replica_diverged", &subject, what, hint))
    }

    fn gc_check(&self) -> Option<HealthCheck> {
        let subject = format!("node {}", self.local.id);
        let why = self.repair.gc_stall()?.message;
        let what = format!(
            "{subject}: garbage collection keeps failing, so removed data is not freed ({why})"
        );
        let hint =
            "every shard must respond within a minute; look for slow nodes with `dfs doctor`";
        Some(warning("gc_stalled", &subject, what, hint))
    }

    fn certificate_checks(&self) -> Vec<HealthCheck> {
        let credentials = self.auth.identity().credentials();
        let now = self.env.clock.wall();
        // Both certificates were parsed when the node started.
        let own = credentials.certificate_info().ok();
        let own = own.and_then(|it| certificates::check_node(self.local.id, it.not_after, now));
        let ca = valid_until(&credentials.ca).ok();
        let ca = ca.and_then(|expires| certificates::check_ca(expires, now));
        own.into_iter().chain(ca).collect()
    }

    /// Returns the voters on other online nodes of the groups that this node leads.
    fn followers(&self) -> Vec<Follower> {
        let view = self.cluster.view();
        let mut followers = Vec::new();
        for (group, running) in self.replicas.awake() {
            let raft = running.raft();
            let Some(progress) = raft.progress().filter(|_| raft.is_leader()) else {
                continue;
            };
            let status = raft.status();
            for (replica, node) in status.voters {
                if node != self.local.id && view.online.contains(&node) {
                    let matched = progress.get(&replica).copied();
                    followers.push(Follower {
                        group,
                        node,
                        matched: matched.map_or(0, |index| index.0),
                        applied: status.applied,
                    });
                }
            }
        }
        followers
    }
}
