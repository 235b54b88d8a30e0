//! The client driver of the torture test. Runs `dfs` processes, writes each intent and result to a
//! journal on disk, and retries until the outcome is known.

use crate::rng::SeededRng;
use serde_json::Value;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// Timeout of one `dfs` process. After it, the same operation is retried.
const ATTEMPT_TIMEOUT: &str = "4s";
/// Deadline for learning an outcome. Faults last only seconds, so a longer wait is a bug.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(180);
/// Longest delay before a client process is killed in mid-operation.
const KILL_DELAY_MS_MAX: u64 = 400;
/// Percentage of mutation attempts whose client process is killed.
const KILLED_PERCENT: u64 = 4;

/// The definite result of a mutation.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// Applied, with the last document that the command printed.
    Done(Value),
    /// Rejected with this error code; nothing was applied.
    Rejected(String),
}

/// The home directory and the node addresses that a client uses.
#[derive(Clone)]
pub struct ClusterTarget {
    pub home: PathBuf,
    pub nodes: Vec<String>,
}

pub struct Driver {
    target: ClusterTarget,
    name: String,
    journal: File,
    pub rng: SeededRng,
    operations: u64,
    /// Number of retries of mutations whose outcome was unknown.
    pub retries: u64,
}

impl Driver {
    pub fn new(target: &ClusterTarget, name: &str, rng: SeededRng) -> Driver {
        let journal = target.home.join(format!("journal-{name}.txt"));
        Driver {
            target: target.clone(),
            name: name.to_owned(),
            journal: File::create(journal).unwrap(),
            rng,
            operations: 0,
            retries: 0,
        }
    }

    /// Returns the path of the local file that this client uploads.
    pub fn local(&self) -> PathBuf {
        self.target.home.join(format!("local-{}", self.name))
    }

    pub fn home(&self) -> &Path {
        &self.target.home
    }

    /// Appends a line to the journal and syncs it.
    fn record(&mut self, line: &str) {
        writeln!(self.journal, "{line}").unwrap();
        self.journal.sync_data().unwrap();
    }

    /// Builds a command that knows all nodes and tries a random one first.
    fn command(&mut self, args: &[&str]) -> Command {
        let mut nodes = self.target.nodes.clone();
        let first = self.rng.below(nodes.len() as u64) as usize;
        nodes.swap(0, first);
        let mut command = command_at(&self.target.home, &nodes.join(","));
        // Each client has its own leader cache.
        let state = self.target.home.join(format!("state-{}", self.name));
        command.env("XDG_STATE_HOME", state);
        command
            .args(["--json", "--timeout", ATTEMPT_TIMEOUT])
            .args(args);
        command.stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Runs a mutation, and retries it with the same operation id until its outcome is known.
    #[allow(clippy::disallowed_methods)] // the run's own clock
    pub fn mutate(&mut self, args: &[&str]) -> Outcome {
        self.operations += 1;
        let id = format!("{}-{}", self.name, self.operations);
        self.record(&format!("{id} intends {args:?}"));
        let started = Instant::now();
        loop {
            let mut command = self.command(&[args, &["--op-id", &id]].concat());
            let mut child = command.spawn().unwrap();
            if self.rng.percent(KILLED_PERCENT) {
                std::thread::sleep(Duration::from_millis(self.rng.below(KILL_DELAY_MS_MAX)));
                let _ = child.kill();
            }
            let output = child.wait_with_output().unwrap();
            let out = String::from_utf8_lossy(&output.stdout).into_owned();
            let err = String::from_utf8_lossy(&output.stderr).into_owned();
            let known = match output.status.code() {
                Some(0) => Some(Outcome::Done(
                    serde_json::from_str(out.lines().last().unwrap_or("null")).unwrap(),
                )),
                Some(_) => rejection_code(&err).map(Outcome::Rejected),
                None => None,
            };
            if let Some(known) = known {
                self.record(&format!("{id} {known:?} {}", err.trim()));
                return known;
            }
            self.retries += 1;
            self.record(&format!("{id} unknown: {}", err.trim()));
            self.assert_before_deadline(started, args, &err);
        }
    }

    /// Retries a read until it has a definite result: its output, or the code of its rejection.
    #[allow(clippy::disallowed_methods)] // the run's own clock
    pub fn query(&mut self, args: &[&str]) -> Result<Vec<u8>, String> {
        let started = Instant::now();
        loop {
            let output = self.command(args).output().unwrap();
            if output.status.success() {
                return Ok(output.stdout);
            }
            let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
            if let Some(code) = rejection_code(&stderr) {
                self.record(&format!("queried {args:?}: {}", stderr.trim()));
                return Err(code);
            }
            self.assert_before_deadline(started, args, &stderr);
        }
    }

    fn assert_before_deadline(&self, started: Instant, args: &[&str], stderr: &str) {
        let name = &self.name;
        let home = self.target.home.display();
        assert!(
            started.elapsed() < OUTCOME_TIMEOUT,
            "{name}: {args:?} has had no result for {OUTCOME_TIMEOUT:?}: {stderr}\nits journal: \
             {home}/journal-{name}.txt"
        );
    }
}

/// Returns a `dfs` command with this home directory and these node addresses.
pub fn command_at(home: &Path, nodes: &str) -> Command {
    let mut command = Command::new(crate::support::program());
    command
        .env_clear()
        .env("HOME", home)
        .env("DFS_CLUSTER", nodes)
        .current_dir(home)
        .stdin(Stdio::null());
    command
}

/// Returns the code of a definite rejection, or `None` for a transient error or an unknown outcome.
pub fn rejection_code(stderr: &str) -> Option<String> {
    let line = stderr.lines().rfind(|line| line.starts_with('{'))?;
    let error: Value = serde_json::from_str(line).ok()?;
    let error = &error["error"];
    let code = error["code"].as_str()?;
    let is_transient = code == "unavailable" || error["may_have_happened"] == true;
    (!is_transient).then(|| code.to_owned())
}
