//! A cluster of real node processes on loopback. Each node has its own data directory and address,
//! which it keeps across restarts. All nodes and commands share one user's home directory.

use crate::support::relay::{Link, Relay};
use crate::support::{CommandResult, command_result, program, until};
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

/// Deadlines for a node to start, including catching up, and for a cluster to become healthy.
/// Generous, because test machines are busy.
pub const READY_WITHIN: Duration = Duration::from_secs(60);
pub const HEALTHY_WITHIN: Duration = Duration::from_secs(60);

/// One node of the test cluster. Its index in `members` is not its node id.
pub struct Member {
    pub data: PathBuf,
    pub address: String,
    /// The node id that the cluster assigned; 0 until the node has been ready once.
    pub id: u64,
    args: Vec<String>,
    env: Vec<(String, String)>,
    child: Option<Child>,
    /// The relay at `address`, if the node itself listens elsewhere.
    relay: Option<Relay>,
}

/// A test cluster. Dropping it kills all its nodes.
pub struct Cluster {
    home: Option<tempfile::TempDir>,
    pub dir: PathBuf,
    pub members: Vec<Member>,
    settings: Vec<(String, String)>,
    /// Hook that runs on each node's command before it is spawned.
    prepare: Option<Prepare>,
}

/// Receives the node's index and its command.
pub type Prepare = Box<dyn Fn(usize, &mut Command) + Send + Sync>;

impl Cluster {
    /// Starts `nodes` nodes, joined by token, and waits until all data is in place.
    pub fn start(nodes: usize) -> Cluster {
        Cluster::start_with(nodes, &[])
    }

    /// Like `start`, with extra environment variables for the nodes.
    pub fn start_with(nodes: usize, settings: &[(&str, &str)]) -> Cluster {
        let mut cluster = Cluster::empty(settings);
        for _ in 0..nodes {
            cluster.join();
        }
        cluster.until_clean();
        cluster
    }

    /// Returns a cluster without nodes.
    pub fn empty(settings: &[(&str, &str)]) -> Cluster {
        let home = tempfile::tempdir().unwrap();
        let own = |(key, value): &(&str, &str)| (key.to_string(), value.to_string());
        Cluster {
            dir: home.path().to_owned(),
            home: Some(home),
            members: Vec::new(),
            settings: settings.iter().map(own).collect(),
            prepare: None,
        }
    }

    /// Sets a hook that runs on each node's command before it is spawned.
    pub fn with_prepare(mut self, prepare: Prepare) -> Cluster {
        self.prepare = Some(prepare);
        self
    }

    /// Adds a node, which creates or joins the cluster, and waits until it is ready. Returns its
    /// index.
    pub fn join(&mut self) -> usize {
        let index = self.members.len();
        self.add(&format!("n{index}"), &free_address(), &[]);
        self.first_start(index);
        index
    }

    /// Like `join`, for a node that clients and other nodes reach through a relay on `link`.
    pub fn join_behind(&mut self, link: &Link) -> usize {
        self.join_behind_at(&free_address(), link)
    }

    /// Like `join_behind`, with the node's own listen address.
    pub fn join_behind_at(&mut self, listen: &str, link: &Link) -> usize {
        let index = self.members.len();
        let relay = Relay::start(listen, link);
        let advertise = [("DFS_ADVERTISE", relay.address.as_str())];
        self.add(&format!("n{index}"), &relay.address, &advertise);
        self.members[index].relay = Some(relay);
        self.first_start(index);
        index
    }

    /// Adds a node without starting it. Returns its index.
    pub fn add(&mut self, data: &str, address: &str, env: &[(&str, &str)]) -> usize {
        let own = |(key, value): &(&str, &str)| (key.to_string(), value.to_string());
        self.members.push(Member {
            data: self.path(data),
            address: address.to_owned(),
            id: 0,
            args: Vec::new(),
            env: env.iter().map(own).collect(),
            child: None,
            relay: None,
        });
        self.members.len() - 1
    }

    /// Starts a node for the first time. It joins by token if other nodes are running, and
    /// otherwise creates a new cluster.
    #[track_caller]
    pub fn first_start(&mut self, index: usize) {
        let others: Vec<String> = self.running().map(|m| m.address.clone()).collect();
        if !others.is_empty() {
            let token = self.token(&[]);
            let join = ["--join", &others.join(","), "--token", &token];
            return self.run_with(index, &join);
        }
        self.run(index);
    }

    /// Returns the token that `dfs token create ARGS` prints.
    #[track_caller]
    pub fn token(&self, args: &[&str]) -> String {
        let text = self.dfs(&[&["token", "create", "-q"], args].concat()).ok();
        text.trim().to_owned()
    }

    /// Starts a node on its data directory and waits until it is ready.
    #[track_caller]
    pub fn run(&mut self, index: usize) {
        let line = self.spawn_and_read_ready_line(index);
        let text = |word: &str| line.split_whitespace().find_map(|w| w.strip_prefix(word));
        let Some(id) = text("node=").filter(|_| line.starts_with("ready ")) else {
            panic!("node {index} is not ready: {line:?}\n{}", self.log(index));
        };
        self.members[index].id = id.parse().unwrap();
    }

    /// Like `run`, with extra arguments for this start only.
    #[track_caller]
    pub fn run_with(&mut self, index: usize, args: &[&str]) {
        self.members[index].args = args.iter().map(|arg| arg.to_string()).collect();
        self.run(index);
        self.members[index].args.clear();
    }

    /// Starts several nodes at once, for cases in which none becomes ready without the others.
    #[track_caller]
    pub fn run_all(&mut self, indexes: &[usize]) {
        let started = self.try_run_all(indexes);
        started.unwrap_or_else(|(index, text)| panic!("node {index}: {text}"));
    }

    /// Like `run_all`, but returns the index and log of the first node that does not become ready.
    pub fn try_run_all(&mut self, indexes: &[usize]) -> Result<(), (usize, String)> {
        let lines: Vec<_> = (indexes.iter()).map(|index| self.spawn(*index)).collect();
        for (index, line) in indexes.iter().zip(lines) {
            let line = line.recv_timeout(READY_WITHIN).unwrap_or_default();
            if !line.starts_with("ready ") {
                return Err((*index, format!("{line:?}\n{}", self.log(*index))));
            }
        }
        Ok(())
    }

    fn spawn_and_read_ready_line(&mut self, index: usize) -> String {
        self.spawn(index)
            .recv_timeout(READY_WITHIN)
            .unwrap_or_default()
    }

    fn spawn(&mut self, index: usize) -> std::sync::mpsc::Receiver<String> {
        let mut command = self.serve(index);
        let member = &mut self.members[index];
        assert!(member.child.is_none(), "node {index} is already running");
        let mut child = command.spawn().unwrap();
        let stdout = child.stdout.take().unwrap();
        member.child = Some(child);
        let (send, receive) = std::sync::mpsc::sync_channel(1);
        std::thread::spawn(move || {
            let mut line = String::new();
            let _ = BufReader::new(stdout).read_line(&mut line);
            let _ = send.send(line);
        });
        receive
    }

    /// Returns a node's `dfs serve` command, with its log appended to a file.
    pub fn serve(&self, index: usize) -> Command {
        let member = &self.members[index];
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.log_file(index))
            .unwrap();
        let listen = (member.relay.as_ref()).map_or(&member.address, |relay| &relay.target);
        let mut command = self.command(&["serve", "--listen", listen, "--data"]);
        command
            .arg(&member.data)
            .args(&member.args)
            .envs(self.settings.iter().cloned())
            .envs(member.env.iter().cloned())
            .stdout(Stdio::piped())
            .stderr(log);
        if let Some(prepare) = &self.prepare {
            prepare(index, &mut command);
        }
        command
    }

    /// Starts a node and does not wait until it is ready.
    pub fn run_without_waiting(&mut self, index: usize) {
        drop(self.spawn(index));
    }

    /// Runs a node's `dfs serve`, asserts that it exits with `status`, and returns its standard
    /// error.
    #[track_caller]
    pub fn serve_fails(&self, index: usize, args: &[&str], status: i32) -> String {
        let mut command = self.serve(index);
        command.args(args).stderr(Stdio::piped());
        let mut child = KillOnDrop(command.spawn().unwrap());
        until(READY_WITHIN, "`serve` exits", || {
            child.0.try_wait().unwrap().is_some()
        });
        let mut text = String::new();
        let mut stderr = child.0.stderr.take().unwrap();
        std::io::Read::read_to_string(&mut stderr, &mut text).unwrap();
        let code = child.0.wait().unwrap().code();
        assert_eq!(code, Some(status), "{text}");
        text
    }

    /// Kills a node with SIGKILL.
    pub fn kill(&mut self, index: usize) {
        let mut child = self.members[index]
            .child
            .take()
            .expect("the node is running");
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Stops a node with SIGTERM and returns its exit status.
    pub fn stop(&mut self, index: usize) -> i32 {
        self.signal(index, "TERM");
        self.wait_for_exit(index)
    }

    /// Waits until a node's process exits and returns its exit status.
    #[track_caller]
    pub fn wait_for_exit(&mut self, index: usize) -> i32 {
        let child = self.members[index]
            .child
            .as_mut()
            .expect("the node is running");
        let mut status = None;
        until(READY_WITHIN, "the process exits", || {
            status = child.try_wait().unwrap();
            status.is_some()
        });
        self.members[index].child = None;
        status.unwrap().code().unwrap_or(-1)
    }

    /// Returns the exit status of a node that should be running but has exited.
    pub fn try_exit_status(&mut self, index: usize) -> Option<std::process::ExitStatus> {
        let child = self.members[index].child.as_mut()?;
        child.try_wait().unwrap()
    }

    /// Sends a signal: `STOP`, `CONT`, `TERM`.
    pub fn signal(&self, index: usize, name: &str) {
        let pid = self.pid(index).to_string();
        let status = Command::new("kill")
            .args([&format!("-{name}"), &pid])
            .status();
        assert!(status.unwrap().success());
    }

    pub fn pid(&self, index: usize) -> u32 {
        let child = self.members[index]
            .child
            .as_ref()
            .expect("the node is running");
        child.id()
    }

    pub fn is_running(&self, index: usize) -> bool {
        self.members[index].child.is_some()
    }

    fn running(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.child.is_some())
    }

    pub fn log(&self, index: usize) -> String {
        std::fs::read_to_string(self.log_file(index)).unwrap_or_default()
    }

    fn log_file(&self, index: usize) -> PathBuf {
        self.path(&format!("log{index}.txt"))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Writes a local file in the user's home.
    pub fn write(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.path(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(&path, bytes).unwrap();
        path
    }

    /// Returns a `dfs` command that runs in the user's home, with no node address set.
    pub fn command(&self, args: &[&str]) -> Command {
        command_in(&self.dir, args)
    }

    /// Returns a `dfs` command that is given one node's address and discovers the others through
    /// it.
    pub fn command_at(&self, index: usize, args: &[&str]) -> Command {
        let mut command = self.command(args);
        let state = self.path(&format!("state{index}"));
        command
            .env("DFS_CLUSTER", &self.members[index].address)
            .env("XDG_STATE_HOME", state);
        command
    }

    /// Runs `dfs ARGS` against all running nodes.
    pub fn dfs(&self, args: &[&str]) -> CommandResult {
        let all: Vec<_> = self.running().map(|m| m.address.clone()).collect();
        let mut command = self.command(args);
        command_result(command.env("DFS_CLUSTER", all.join(",")).output().unwrap())
    }

    /// Runs `dfs ARGS` against one node.
    pub fn dfs_at(&self, index: usize, args: &[&str]) -> CommandResult {
        command_result(self.command_at(index, args).output().unwrap())
    }

    /// Returns the output of `dfs status --json`.
    #[track_caller]
    pub fn status(&self) -> serde_json::Value {
        self.dfs(&["--json", "status"]).json()
    }

    /// Waits until the cluster has this health. Ignores warnings about the disk usage of the test
    /// machine.
    #[track_caller]
    pub fn until_health(&self, health: &str, within: Duration) {
        let mut last = String::new();
        let has_health = || {
            let ran = self.dfs(&["--json", "status"]);
            last = format!("{}{}", ran.stdout, ran.stderr);
            let status: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
            let reasons = status["reasons"].as_array().cloned().unwrap_or_default();
            let is_disk = |reason: &serde_json::Value| {
                let text = reason.as_str().unwrap_or_default();
                text.contains(" % of the ") && text.ends_with(" is used")
            };
            let only_disk = health == "green" && reasons.iter().all(is_disk);
            ran.status == 0 && (status["health"] == health || only_disk)
        };
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            until(within, "health", has_health);
        }));
        assert!(result.is_ok(), "not {health} within {within:?}: {last}");
    }

    /// Waits until no chunk is missing, moving or corrupt. With three or more nodes that means
    /// green; a smaller cluster never turns green.
    #[track_caller]
    pub fn until_clean(&self) {
        if self.running().count() >= 3 {
            return self.until_health("green", HEALTHY_WITHIN);
        }
        until(HEALTHY_WITHIN, "chunks have moved", || {
            let ran = self.dfs(&["--json", "status"]);
            let status: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
            let reasons = status["reasons"].to_string();
            ran.status == 0 && !reasons.contains("moving") && !reasons.contains("not in the ring")
        });
    }

    /// Returns the index of the node that leads a group.
    #[track_caller]
    pub fn leader(&self, group: u64) -> usize {
        let mut found = None;
        until(READY_WITHIN, "the group has a leader", || {
            let ran = self.dfs(&["--json", "status"]);
            let status: serde_json::Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
            let shards = status["shards"].as_array().cloned().unwrap_or_default();
            let shard = shards.iter().find(|shard| shard["shard"] == group);
            let leader = shard.and_then(|shard| shard["leader"].as_u64());
            found = self.members.iter().position(|m| Some(m.id) == leader);
            found.is_some_and(|index| self.is_running(index))
        });
        found.unwrap()
    }

    /// Asserts that a remote tree, read through this node, equals a local tree.
    #[track_caller]
    pub fn assert_same_tree(&self, index: usize, local: &str, remote: &str) {
        let back = format!("back{index}");
        let _ = std::fs::remove_dir_all(self.path(&back));
        self.dfs_at(index, &["get", "-q", "-r", remote, &back]).ok();
        let local = crate::support::tree(&self.path(local));
        let back = crate::support::tree(&self.path(&back));
        let names =
            |tree: &std::collections::BTreeMap<PathBuf, Vec<u8>>| tree.keys().cloned().collect();
        let wanted: Vec<_> = names(&local);
        let found: Vec<_> = names(&back);
        assert_eq!(wanted, found, "through node {index}");
        for (name, bytes) in &local {
            assert!(
                back[name] == *bytes,
                "{name:?} has different contents through node {index}"
            );
        }
    }
}

impl Member {
    /// Lists the files below a subdirectory of the data directory. Tolerates files that appear or
    /// vanish meanwhile.
    pub fn files(&self, part: &str) -> Vec<PathBuf> {
        fn walk(dir: &Path, found: &mut Vec<PathBuf>) {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                if !entry.path().is_dir() {
                    found.push(entry.path())
                } else if entry.file_name() != "tmp" {
                    walk(&entry.path(), found)
                }
            }
        }
        let mut found = Vec::new();
        walk(&self.data.join(part), &mut found);
        found.sort();
        found
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            if let Some(mut child) = member.child.take() {
                let _ = child.kill();
                let _ = child.wait();
            }
        }
        if std::thread::panicking() {
            for index in 0..self.members.len() {
                let log = self.log(index);
                let from = log.len().saturating_sub(6_000);
                let from = (from..log.len()).find(|at| log.is_char_boundary(*at));
                eprintln!(
                    "--- log of node {index}\n{}",
                    &log[from.unwrap_or(log.len())..]
                );
            }
            if std::env::var_os("DFS_TEST_KEEP").is_some()
                && let Some(home) = self.home.take()
            {
                eprintln!("--- kept: {}", home.keep().display());
            }
        }
    }
}

/// Returns a `dfs` command with `dir` as the home directory and no node address set.
pub fn command_in(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(program());
    command
        .current_dir(dir)
        .env_clear()
        .env("DFS_LOG_SEGMENT_SIZE", "2MiB")
        .envs(std::env::var_os("DFS_PLANTED").map(|defect| ("DFS_PLANTED", defect)))
        .env("HOME", dir)
        .env("PATH", std::env::var_os("PATH").unwrap_or_default())
        .stdin(Stdio::null())
        .args(args);
    command
}

/// A child process that is killed on drop, so that it does not outlive its test.
pub struct KillOnDrop(pub Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns an address that no other process uses, even while its node is down. All of 127.0.0.0/8
/// is local, so the host part derives from the process id. The port is outside the ephemeral range.
pub fn free_address() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let [_, a, b, c] = std::process::id().to_be_bytes();
    let port = 7_440 + NEXT.fetch_add(1, Ordering::Relaxed);
    format!("127.{}.{b}.{c}:{port}", a.saturating_add(1))
}

/// Copies a directory recursively and keeps sparse files sparse.
pub fn copy_dir(from: &Path, to: &Path) {
    let status = Command::new("cp")
        .args(["-a", "--sparse=always"])
        .args([from, to])
        .status();
    assert!(status.unwrap().success(), "cp {from:?} {to:?}");
}
