//! Hosts and time. Each host is its own tokio runtime with paused time, and one loop advances all
//! of them a millisecond at a time. Called by the simulated cluster.
//!
//! Network latency ensures that no datagram is sent and received within one step, so the order in
//! which hosts are stepped does not matter. Each host has its own time, so its clock and timers can
//! run fast or slow together. A paused host does not run at all and sees the elapsed time when it
//! resumes, like a stopped process.

use crate::harness::network::{HostId, Network};
use crate::harness::panics::PanicCapture;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The time by which one step advances all hosts.
pub const STEP: Duration = Duration::from_millis(1);
/// The rate of a correct clock. Rates are in thousandths of true time.
pub const NORMAL_RATE: u32 = 1_000;

/// All hosts.
pub struct World {
    /// Captures the panics of simulated code.
    _panic_capture: PanicCapture,
    pub network: Network,
    now: Duration,
    hosts: Vec<HostRuntime>,
}

struct HostRuntime {
    /// The running process, if there is one.
    runtime: Option<Runtime>,
    paused: bool,
    rate: u32,
    /// Time that the host has yet to run, in thousandths of a millisecond.
    pending_micros: u64,
}

impl World {
    pub fn new(network: Network, hosts: usize) -> World {
        let host = |_| HostRuntime {
            runtime: None,
            paused: false,
            rate: NORMAL_RATE,
            pending_micros: 0,
        };
        World {
            _panic_capture: PanicCapture::begin(),
            network,
            now: Duration::ZERO,
            hosts: (0..hosts).map(host).collect(),
        }
    }

    /// Returns the true time since the start of the simulation.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Starts a process on a host, killing any previous one. The closure creates the main task
    /// within the context of the new runtime.
    #[allow(clippy::disallowed_methods)] // The main task has no owner.
    pub fn start<F>(&mut self, host: HostId, main_task: impl FnOnce() -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.kill(host);
        let mut builder = Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        let runtime = builder
            .build()
            .expect("a runtime without I/O cannot fail to build");
        {
            let _context = runtime.enter();
            tokio::spawn(main_task());
        }
        self.hosts[host].runtime = Some(runtime);
        self.hosts[host].pending_micros = 0;
    }

    /// Runs a closure in the runtime context of a host's process, if one is running.
    pub fn run_on_host(&self, host: HostId, work: impl FnOnce()) {
        if let Some(runtime) = &self.hosts[host].runtime {
            let _context = runtime.enter();
            work();
        }
    }

    /// Kills a host's process immediately. It runs and sends nothing more.
    pub fn kill(&mut self, host: HostId) {
        self.network.unbind(host);
        self.hosts[host].paused = false;
        drop(self.hosts[host].runtime.take());
    }

    pub fn is_running(&self, host: HostId) -> bool {
        self.hosts[host].runtime.is_some()
    }

    pub fn is_paused(&self, host: HostId) -> bool {
        self.hosts[host].paused
    }

    /// Pauses a process like SIGSTOP, or resumes it. Time passes while it is paused.
    pub fn pause(&mut self, host: HostId, paused: bool) {
        self.hosts[host].paused = paused && self.is_running(host);
    }

    /// Sets the rate of a host's clocks and timers, in thousandths of true time.
    pub fn set_rate(&mut self, host: HostId, rate: u32) {
        self.hosts[host].rate = rate;
    }

    /// Advances everything by [`STEP`]. Returns the panics, each with its host.
    pub fn step(&mut self) -> Vec<(HostId, String)> {
        self.now += STEP;
        self.network.deliver(self.now);
        let mut panics = Vec::new();
        for (number, host) in self.hosts.iter_mut().enumerate() {
            host.step();
            panics.extend(PanicCapture::take().into_iter().map(|text| (number, text)));
        }
        panics
    }
}

impl HostRuntime {
    fn step(&mut self) {
        self.pending_micros += u64::from(self.rate);
        let Some(runtime) = &self.runtime else {
            self.pending_micros = 0;
            return;
        };
        let millis = self.pending_micros / u64::from(NORMAL_RATE);
        if self.paused || millis == 0 {
            return;
        }
        self.pending_micros %= u64::from(NORMAL_RATE);
        let (jump, run) = match millis {
            // Up to two milliseconds come from a fast clock. More mean that a pause has ended.
            0..=2 => (0, millis),
            _ => (millis - 1, 1),
        };
        runtime.block_on(async {
            if jump > 0 {
                // All timers that expired during the pause fire at once.
                tokio::time::advance(Duration::from_millis(jump)).await;
            }
            tokio::time::sleep(Duration::from_millis(run)).await;
        });
    }
}

impl Drop for World {
    fn drop(&mut self) {
        for host in 0..self.hosts.len() {
            self.kill(host);
        }
    }
}
