//! The admin workload of the torture test: splits and merges shards and transfers their leadership,
//! concurrently with the clients and the faults.

use crate::client::Shared;
use crate::driver::{ClusterTarget, command_at, rejection_code};
use crate::rng::SeededRng;
use serde_json::Value;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Timeout of one command. A merge that takes longer is abandoned.
const ATTEMPT_TIMEOUT: &str = "10s";
/// Acceptable error codes: the directory is missing, is already a shard, is not a shard, or has a
/// child shard.
const EXPECTED_CODES: [&str; 4] = ["not_found", "exists", "conflict", "not_empty"];

/// Counts of successful shard operations, and of all commands attempted.
#[derive(Debug, Default)]
pub struct AdminStats {
    pub splits: u64,
    pub merges: u64,
    pub range_splits: u64,
    pub transfers: u64,
    pub commands: u64,
}

pub struct AdminWorkload {
    target: ClusterTarget,
    rng: SeededRng,
    shared: Arc<Shared>,
    /// The directories that are split off and merged back.
    dirs: Vec<String>,
    stats: AdminStats,
}

impl AdminWorkload {
    pub fn new(
        target: &ClusterTarget,
        rng: SeededRng,
        shared: Arc<Shared>,
        dirs: Vec<String>,
    ) -> AdminWorkload {
        AdminWorkload {
            target: target.clone(),
            rng,
            shared,
            dirs,
            stats: AdminStats::default(),
        }
    }

    /// Runs random shard commands until `stop` is set.
    pub fn run(mut self) -> AdminStats {
        while !self.shared.stop.load(Ordering::Relaxed) {
            let dir = self.rng.pick(&self.dirs).clone();
            match self.rng.below(6) {
                0..=1 => self.stats.splits += u64::from(self.attempt(&["split", &dir])),
                2..=3 => self.stats.merges += u64::from(self.attempt(&["merge", &dir])),
                4 => self.divide(),
                _ => self.transfer(),
            }
            let pause = self.rng.below(self.shared.scale.admin_pause_ms_max);
            std::thread::sleep(Duration::from_millis(pause));
        }
        self.stats
    }

    /// Splits off or merges a name range. Half of the directories stay whole, so that they can be merged.
    fn divide(&mut self) {
        let dir = self.rng.pick(&self.dirs[..self.dirs.len() / 2]).clone();
        let at = *self.rng.pick(&["f2", "f6", "z"]);
        if self.attempt(&["split", &dir, "--at", at]) {
            self.stats.range_splits += 1;
        } else {
            self.attempt(&["merge", &dir, "--at", at]);
        }
    }

    fn transfer(&mut self) {
        let listing = self.shard_command(&["ls"]);
        let Ok(Value::Array(shards)) = serde_json::from_slice(&listing.stdout) else {
            return;
        };
        let shard = self.rng.pick(&shards);
        let nodes = shard["replicas"].as_array().cloned().unwrap_or_default();
        if !nodes.is_empty() {
            let to = self.rng.pick(&nodes).to_string();
            let number = shard["group"].to_string();
            self.stats.transfers += u64::from(self.attempt(&["transfer", &number, "--to", &to]));
        }
    }

    /// Runs a shard command and returns whether it succeeded. It may fail for transient reasons,
    /// such as a dead node or a concurrent split.
    fn attempt(&mut self, args: &[&str]) -> bool {
        self.stats.commands += 1;
        let output = self.shard_command(args);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        if !output.status.success()
            && let Some(code) = rejection_code(&output)
        {
            // Only a large run fills disks.
            let is_full = code == "no_space" && self.shared.scale.is_large;
            assert!(
                is_full || EXPECTED_CODES.contains(&&*code),
                "shard {args:?}: {stderr}"
            );
        }
        if args[0] == "merge" && !output.status.success() {
            // Merges have the most preconditions. This explains a run in which none succeeds.
            println!("torture: shard {args:?}: {}", stderr.trim());
        }
        output.status.success()
    }

    fn shard_command(&self, args: &[&str]) -> Output {
        let mut command = command_at(&self.target.home, &self.target.nodes.join(","));
        command.env("XDG_STATE_HOME", self.target.home.join("state-admin"));
        command.args(["--json", "--timeout", ATTEMPT_TIMEOUT, "shard"]);
        command.args(args).output().unwrap()
    }
}
