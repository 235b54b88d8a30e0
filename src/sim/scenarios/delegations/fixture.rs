//! Clients whose calls the test itself polls between the steps of the simulation. So a test can hold
//! back a reply, while the client's background tasks go on.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::network::HostId;
use crate::scenarios::fixture::{START_TIMEOUT, form};
use crate::workload::cross_shard_rename::path;
use crate::workload::delegations::calls;
use crate::workload::modes;
use bytes::Bytes;
use dfs_client::{AttrChanges, Client, DelegationStats, Op, OpIds, Removal};
use dfs_core::error::{Code, Result};
use dfs_core::types::{Precondition, ReadLevel};
use futures::FutureExt;
use std::cell::{RefCell, RefMut};
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;

pub const IDS: &OpIds = &OpIds::Automatic;
pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest that a holder which does not respond may delay another client.
pub const DELAY_MAX: Duration = Duration::from_secs(6);
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A client on a host of its own.
pub struct Process {
    pub client: Client,
    pub number: usize,
    pub host: HostId,
    cluster: Rc<RefCell<SimCluster>>,
}

/// The cluster and the holder of a test.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub nodes: usize,
    pub is_admin: bool,
    pub write_behind: bool,
}

impl Setup {
    pub const READER: Setup = Setup {
        nodes: 1,
        is_admin: false,
        write_behind: false,
    };
    pub const WRITER: Setup = Setup {
        write_behind: true,
        ..Setup::READER
    };

    /// Returns a holder that has created `/top/d/f` and has no delegation yet, and a plain
    /// administrator.
    pub fn start(self) -> (Process, Process) {
        let mut cluster = SimCluster::new(&SimConfig {
            clients: 2,
            ..SimConfig::lan(1, self.nodes)
        });
        if self.nodes == 1 {
            cluster.start_node(0);
            assert!(cluster.run_until(START_TIMEOUT, |it| it.why_not_ready(0).is_none()));
        } else {
            form(&mut cluster);
        }
        let cluster = Rc::new(RefCell::new(cluster));
        let other = Process::connect(&cluster, 0, true);
        other.run(modes::prepare(&other.client)).unwrap();
        other.mkdir("/top");
        other.set_attrs("/top", AttrChanges::mode(0o777));
        let mut holder = Process::connect(&cluster, 1, self.is_admin);
        holder.mkdir("/top/d");
        holder.create("/top/d/f");
        holder.client = calls::holder(&holder.client, "/top", self.write_behind);
        (holder, other)
    }

    /// Like [`start`](Self::start), with a delegation of `/top/d`, whose entries are cached.
    pub fn delegated(self) -> (Process, Process) {
        let (holder, other) = self.start();
        if self.write_behind {
            holder.acquire_to_write("/top/d");
        } else {
            holder.acquire("/top/d");
        }
        assert!(holder.exists("/top/d") && holder.exists("/top/d/f"));
        assert_eq!(holder.cached("/top/d/f"), Some(true));
        (holder, other)
    }
}

/// Time and faults.
impl Process {
    fn connect(shared: &Rc<RefCell<SimCluster>>, number: usize, is_admin: bool) -> Process {
        let cluster = &mut *shared.borrow_mut();
        let user = cluster.user_tls();
        let (sender, mut connected) = tokio::sync::oneshot::channel();
        cluster.start_client(number, CLIENT_TIMEOUT, |mut connector| async move {
            if !is_admin {
                connector = connector.with_identity(user);
            }
            sender
                .send(connector.waiting_for_quorum().connect().await)
                .unwrap();
        });
        cluster.run_until(START_TIMEOUT, |_| !connected.is_empty());
        Process {
            client: connected.try_recv().unwrap(),
            number,
            host: cluster.client(number).id,
            cluster: shared.clone(),
        }
    }

    pub fn cluster(&self) -> RefMut<'_, SimCluster> {
        self.cluster.borrow_mut()
    }

    pub fn now(&self) -> Duration {
        self.cluster().world.now()
    }

    /// Runs the simulation until `done` holds.
    #[track_caller]
    pub fn wait_until(&self, mut done: impl FnMut() -> bool) {
        let deadline = self.now() + WAIT_MAX;
        while !done() {
            assert!(self.now() < deadline, "the wait has timed out");
            self.cluster().step();
            assert_eq!(self.cluster().take_panics(), Vec::<String>::new());
        }
    }

    pub fn pass_ms(&self, ms: u64) {
        let end = self.now() + Duration::from_millis(ms);
        self.wait_until(|| self.now() >= end);
    }

    /// Polls a call once, and drops it.
    pub fn poll<T>(&self, call: impl Future<Output = T>) -> Option<T> {
        let mut output = None;
        self.cluster()
            .world
            .run_on_host(self.host, || output = call.now_or_never());
        output
    }

    /// Runs a call to its end.
    #[track_caller]
    pub fn run<T>(&self, call: impl Future<Output = T>) -> T {
        let mut call = Box::pin(call);
        let mut output = None;
        self.wait_until(|| {
            output = self.poll(&mut call);
            output.is_some()
        });
        output.unwrap()
    }

    /// Has the first request of a call executed. The call sees the reply only when it is run.
    pub fn begin<F: Future>(&self, call: F) -> Pin<Box<F>> {
        let mut call = Box::pin(call);
        for ms in [1, 30] {
            assert!(self.poll(&mut call).is_none());
            self.pass_ms(ms);
        }
        call
    }

    pub fn freeze(&self, is_frozen: bool) {
        self.cluster().world.pause(self.host, is_frozen);
    }

    pub fn kill(&self) {
        self.cluster().stop_client(self.number);
    }

    pub fn cut_off(&self) {
        let links = (0..self.host).flat_map(|other| [(other, self.host), (self.host, other)]);
        self.cluster()
            .world
            .network
            .update_faults(|it| it.blocked_links.extend(links));
    }

    /// Adds latency to the host's links.
    pub fn move_away(&self, latency_ms: u64) {
        let distances = [(self.host, Duration::from_millis(latency_ms))].into();
        self.cluster()
            .world
            .network
            .update_faults(|it| it.distances = distances);
    }

    pub fn reconnect(&self) {
        self.cluster()
            .world
            .network
            .update_faults(|it| it.blocked_links.clear());
    }
}

/// Calls.
impl Process {
    pub fn stats(&self) -> DelegationStats {
        self.run(async { self.client.delegations().stats() })
    }

    /// Returns how many requests of these kinds the client has made.
    pub fn requests(&self, kinds: &[&str]) -> u64 {
        let counts = self.client.request_counts().into_iter();
        counts
            .filter(|it| kinds.contains(&it.0))
            .map(|it| it.1)
            .sum()
    }

    /// Asks for a read delegation, and returns whether it is granted.
    pub fn try_acquire(&self, dir: &str) -> bool {
        let grants = self.stats().grants;
        self.run(calls::ask_to_read(&self.client, dir));
        self.pass_ms(30);
        self.stats().grants > grants
    }

    #[track_caller]
    pub fn acquire(&self, dir: &str) {
        assert!(self.try_acquire(dir), "no delegation of {dir}");
    }

    #[track_caller]
    pub fn acquire_to_write(&self, dir: &str) {
        self.run(calls::ask_to_write(&self.client, dir));
        self.pass_ms(30);
        assert_eq!(self.stats().write_held, 1);
    }

    pub async fn look_up(&self, at: &str) -> Result<bool> {
        match self.client.fs().stat_without_ranges(&path(at)).await {
            Err(error) if error.code == Code::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    #[track_caller]
    pub fn exists(&self, at: &str) -> bool {
        self.run(self.look_up(at)).unwrap()
    }

    /// Returns whether a path exists, if the client can tell without a request.
    pub fn cached(&self, at: &str) -> Option<bool> {
        self.poll(self.look_up(at)).and_then(Result::ok)
    }

    /// Returns whether a node has an entry. Recalls nothing.
    pub fn is_committed(&self, at: &str) -> bool {
        self.run(self.client.fs().stat(&path(at), ReadLevel::Stale))
            .is_ok()
    }

    #[track_caller]
    pub fn read(&self, file: &str) -> Bytes {
        self.run(calls::read(
            &self.client,
            &path(file),
            ReadLevel::Linearizable,
        ))
        .unwrap()
        .1
    }

    #[track_caller]
    pub fn change(&self, op: Op) {
        self.run(calls::change(&self.client, op)).unwrap();
    }

    /// Asserts that a change returns without a request.
    #[track_caller]
    pub fn queue(&self, op: Op) {
        self.poll(calls::change(&self.client, op))
            .expect("it is queued")
            .unwrap();
    }

    pub fn flush(&self) -> Result<()> {
        self.run(self.client.delegations().flush(&path("/")))
    }

    pub fn create(&self, file: &str) {
        self.change(create(file));
    }

    pub fn mkdir(&self, dir: &str) {
        self.change(calls::mkdir(path(dir)));
    }

    pub fn set_attrs(&self, at: &str, attrs: AttrChanges) {
        self.run(self.client.fs().set_attrs(&path(at), attrs, IDS))
            .unwrap();
    }
}

/// Returns the creation of a file whose content is its path.
pub fn create(file: &str) -> Op {
    calls::put(path(file), Precondition::Absent, file.to_owned().into())
}

pub fn remove(file: &str) -> Op {
    calls::remove(path(file), Removal::File)
}

pub fn rename(from: &str, to: &str) -> Op {
    calls::rename(path(from), path(to))
}
