//! One node of a demo: a child process that runs `dfs serve`, apart from the user's own settings.

#![allow(unsafe_code, reason = "runs code between fork and exec")]

use dfs_core::error::{Error, Result};
use dfs_core::types::NodeId;
use dfs_identity::NodeMeta;
use dfs_json::DemoAddresses;
use futures::future::try_join_all;
use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use std::fs::{File, OpenOptions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// The names of the nodes. They are not numbers, because nodes that join at once get their ids in
/// any order.
pub const NAMES: [&str; 9] = [
    "ash", "birch", "cedar", "dogwood", "elm", "fir", "ginkgo", "hazel", "ivy",
];
/// The ports of the first node, which differ from those of a real one. Each further node adds 1.
const FIRST_PORTS: [u16; 3] = [7_541, 7_571, 7_581];
/// A start is repeated if another process has taken one of the ports meanwhile.
const STARTS_MAX: u32 = 3;
/// Interval between checks whether a node is ready or has exited.
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A node, which is killed on drop.
pub struct Node {
    pub name: &'static str,
    pub zone: String,
    pub addresses: DemoAddresses,
    /// 0 until the node has been ready.
    pub id: NodeId,
    /// The demo's directory.
    home: PathBuf,
    child: Option<Child>,
}

impl Node {
    /// Describes node number `index`, counted from 0, without starting it.
    pub fn new(home: &Path, index: u8) -> Node {
        let port = |first: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, first + u16::from(index)));
        let [listen, http, s3] = FIRST_PORTS.map(port);
        Node {
            name: NAMES[usize::from(index)],
            zone: format!("zone-{}", char::from(b'a' + index)),
            addresses: DemoAddresses { listen, http, s3 },
            id: NodeId(0),
            home: home.to_owned(),
            child: None,
        }
    }

    pub fn data(&self) -> PathBuf {
        self.home.join(self.name)
    }

    pub fn log(&self) -> PathBuf {
        self.data().with_extension("log")
    }

    /// Returns whether an earlier run has created or joined the cluster with this node.
    pub fn is_member(&self) -> bool {
        matches!(NodeMeta::load(&self.data()), Ok(Some(_)))
    }

    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// Starts the node and waits until it is ready. `others` may include its own address.
    async fn start(&mut self, others: &[SocketAddr], token: Option<&str>) -> Result<()> {
        let spawned = self.spawn(others, token);
        self.child = Some(spawned.map_err(|e| Error::io("start a node", self.data(), &e))?);
        if let Some(id) = self.wait_until_ready().await {
            self.id = id;
            return Ok(());
        }
        let log = std::fs::read_to_string(self.log()).unwrap_or_default();
        let last = log.lines().last().unwrap_or("it logged nothing");
        let name = self.name;
        let cause = last.trim_start_matches("dfs: ");
        Err(Error::failed(format!(
            "cannot start the node {name}: {cause}"
        )))
    }

    fn spawn(&self, others: &[SocketAddr], token: Option<&str>) -> io::Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        for (name, _) in std::env::vars_os() {
            let text = name.to_string_lossy();
            let is_setting = text.starts_with("DFS_") && text != "DFS_LOG";
            if is_setting || text.starts_with("XDG_") || text == "NOTIFY_SOCKET" {
                command.env_remove(&name);
            }
        }
        // The node installs an identity in its home, and reads no settings file.
        command
            .env("HOME", &self.home)
            .env("DFS_CONFIG", "/dev/null");
        command.env("DFS_LOG_SEGMENT_SIZE", "2MiB");
        command.args(["serve", "--name", self.name, "--zone", &self.zone, "--data"]);
        command.arg(self.data());
        let DemoAddresses { listen, http, s3 } = self.addresses;
        for (flag, address) in [("--listen", listen), ("--http", http), ("--s3", s3)] {
            command.args([flag, &address.to_string()]);
        }
        for other in others.iter().filter(|other| **other != listen) {
            command.args(["--join", &other.to_string()]);
        }
        command.envs(token.map(|token| ("DFS_TOKEN", token)));
        command
            .stdin(Stdio::null())
            .stdout(File::create(self.output())?);
        command.stderr(
            OpenOptions::new()
                .create(true)
                .append(true)
                .open(self.log())?,
        );
        // Ctrl-C goes only to the demo, which could otherwise mistake it for the death of a node.
        command.process_group(0);
        let parent = getpid();
        // The signal comes when the spawning thread ends, and that is the main thread.
        let die_with_parent = move || {
            rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?;
            if getppid() == Some(parent) {
                Ok(())
            } else {
                Err(io::Error::from(io::ErrorKind::Interrupted))
            }
        };
        // SAFETY: the closure makes two system calls, and neither allocates nor locks.
        unsafe { command.pre_exec(die_with_parent) };
        command.spawn()
    }

    fn output(&self) -> PathBuf {
        self.data().with_extension("out")
    }

    /// Returns the id in the ready line, or `None` if the node exits instead.
    async fn wait_until_ready(&mut self) -> Option<NodeId> {
        while self.exited().is_none() {
            let line = std::fs::read_to_string(self.output()).unwrap_or_default();
            let id = line.split(' ').find_map(|word| word.strip_prefix("node="));
            if let Some(id) = id.filter(|_| line.ends_with('\n')) {
                return id.parse().ok().map(NodeId);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Returns the exit status, once, if the process has ended.
    pub fn exited(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// Asks the node to shut down gracefully.
    pub fn terminate(&self) {
        if let Some(child) = &self.child {
            // The process has not been waited for, so the id is still its own.
            let _ = kill_process(Pid::from_child(child), Signal::TERM);
        }
    }

    fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Either fails only if the process is gone already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Starts `nodes` together and waits until all are ready. Each gets the addresses of the rest, and
/// those of the `running` nodes.
///
/// If another process takes a port meanwhile, all start again: they must not keep that address,
/// which may now be that of another cluster.
///
/// # Errors
/// `failed`, with the end of its log, if a node exits.
pub async fn start_nodes(
    nodes: &mut [&mut Node],
    running: &[SocketAddr],
    token: Option<&str>,
) -> Result<()> {
    move_to_free_ports(nodes);
    let mut starts = 0;
    loop {
        let mut all = running.to_vec();
        all.extend(nodes.iter().map(|node| node.addresses.listen));
        let started = try_join_all(nodes.iter_mut().map(|node| node.start(&all, token))).await;
        let Err(error) = started else {
            return Ok(());
        };
        nodes.iter_mut().for_each(|node| node.kill());
        starts += 1;
        if starts == STARTS_MAX || !move_to_free_ports(nodes) {
            return Err(error);
        }
    }
}

/// Gives stopped nodes other ports where theirs are in use. Returns whether any were.
fn move_to_free_ports(nodes: &mut [&mut Node]) -> bool {
    let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let bound = |socket: &io::Result<TcpListener>| socket.as_ref().ok()?.local_addr().ok();
    // The sockets stay open until the end, so that no two nodes get the same port.
    let mut sockets = Vec::new();
    let mut has_moved = false;
    for node in nodes {
        let wanted = node.addresses;
        // A socket binds the first of its addresses that is free.
        let udp = UdpSocket::bind(&[wanted.listen, any][..]);
        let [http, s3] = [wanted.http, wanted.s3].map(|at| TcpListener::bind(&[at, any][..]));
        let listen = udp.as_ref().ok().and_then(|it| it.local_addr().ok());
        node.addresses = DemoAddresses {
            listen: listen.unwrap_or(wanted.listen),
            http: bound(&http).unwrap_or(wanted.http),
            s3: bound(&s3).unwrap_or(wanted.s3),
        };
        has_moved |= node.addresses != wanted;
        sockets.push((udp, http, s3));
    }
    has_moved
}
