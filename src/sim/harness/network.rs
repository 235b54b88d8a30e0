//! The simulated network: datagrams in flight and the faults that affect them. Sockets feed it, the
//! world advances it, and the nemesis sets its faults.
//!
//! All random choices come from one generator in send order, so the seed determines them.

use crate::harness::trace::Trace;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// Datagrams that a socket buffers. Further ones are dropped, as with a full socket buffer.
const INBOX_MAX: usize = 2_048;

/// A host's number, from which its address is derived.
pub type HostId = usize;

/// One direction of a host's link to the switch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum HostLink {
    Up(HostId),
    Down(HostId),
}

/// The rate of a link, and its tail-drop queue.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LinkLimit {
    pub bits_per_second: u32,
    /// Datagrams that would wait longer are dropped.
    pub queue: Duration,
}

impl LinkLimit {
    /// Returns a limit with the queue of a typical router.
    pub fn router(bits_per_second: u32) -> LinkLimit {
        LinkLimit {
            bits_per_second,
            queue: Duration::from_millis(200),
        }
    }
}

/// The active network faults. The default is none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NetworkFaults {
    /// Datagrams lost, per thousand.
    pub loss: u32,
    /// Datagrams duplicated, per thousand.
    pub duplication: u32,
    /// Datagrams with one bit flipped, per thousand.
    pub corruption: u32,
    /// Upper bound of a random delay added to each datagram, which causes reordering.
    pub jitter: Duration,
    /// Larger datagrams are dropped; `None` means no limit.
    pub mtu: Option<usize>,
    /// Directed pairs of hosts (from, to) whose datagrams are dropped.
    pub blocked_links: BTreeSet<(HostId, HostId)>,
    /// Additional one-way latency of the links of a host. A link has the higher value of its ends.
    pub distances: BTreeMap<HostId, Duration>,
    /// The links that have a rate. All others are infinitely fast.
    pub limits: BTreeMap<HostLink, LinkLimit>,
}

/// A datagram in flight.
struct Datagram {
    from: SocketAddr,
    to: SocketAddr,
    bytes: Vec<u8>,
    /// It has entered the queue of the receiver's link.
    is_on_downlink: bool,
}

#[derive(Default)]
struct Inbox {
    arrived: VecDeque<(SocketAddr, Vec<u8>)>,
    waker: Option<Waker>,
}

struct State {
    now: Duration,
    /// One-way latency of every link.
    latency: Duration,
    rng: StdRng,
    faults: NetworkFaults,
    /// Ordered by arrival time, then by send order.
    in_flight: BTreeMap<(Duration, u64), Datagram>,
    sent: u64,
    /// When each limited link will have sent its queue, and the bytes that it has accepted.
    queues: BTreeMap<HostLink, (Duration, u64)>,
    inboxes: BTreeMap<SocketAddr, Inbox>,
    trace: Trace,
}

/// The simulated network. Clones share state.
#[derive(Clone)]
pub struct Network(Arc<Mutex<State>>);

impl Network {
    /// Creates a network with the given one-way latency on every link.
    pub fn new(seed: u64, latency: Duration, trace: Trace) -> Network {
        Network(Arc::new(Mutex::new(State {
            now: Duration::ZERO,
            latency,
            rng: StdRng::seed_from_u64(seed),
            faults: NetworkFaults::default(),
            in_flight: BTreeMap::new(),
            sent: 0,
            queues: BTreeMap::new(),
            inboxes: BTreeMap::new(),
            trace,
        })))
    }

    /// Returns the true time as of the last step.
    pub fn now(&self) -> Duration {
        self.0.lock().now
    }

    /// Modifies the network faults.
    pub fn update_faults(&self, change: impl FnOnce(&mut NetworkFaults)) {
        change(&mut self.0.lock().faults);
    }

    /// Returns the bytes that a host has sent while its uplink was limited.
    pub fn carried_bytes(&self, host: HostId) -> u64 {
        let state = self.0.lock();
        state
            .queues
            .get(&HostLink::Up(host))
            .map_or(0, |queue| queue.1)
    }

    /// Returns the active faults.
    pub fn faults(&self) -> NetworkFaults {
        self.0.lock().faults.clone()
    }

    /// Returns how long a datagram would wait for a link now.
    pub fn queue_delay(&self, link: HostLink) -> Duration {
        let state = self.0.lock();
        let idle_at = state.queues.get(&link).map_or(state.now, |queue| queue.0);
        idle_at.saturating_sub(state.now)
    }

    /// Fills the queue of a limited link up to `delay` with the traffic of another program.
    pub fn fill_queue(&self, link: HostLink, delay: Duration) {
        let mut state = self.0.lock();
        let until = state.now + delay;
        let (idle_at, _) = state.queues.entry(link).or_default();
        *idle_at = until.max(*idle_at);
    }

    /// Creates a socket. An existing socket at that address is discarded with its buffered
    /// datagrams.
    pub fn bind(&self, at: SocketAddr) {
        self.0.lock().inboxes.insert(at, Inbox::default());
    }

    /// Closes all sockets of a host whose process has stopped.
    pub fn unbind(&self, host: HostId) {
        let gone = |at: &SocketAddr| host_of(at) == host;
        self.0.lock().inboxes.retain(|at, _| !gone(at));
    }

    /// Sends a datagram.
    pub fn send(&self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        self.0.lock().send(from, to, bytes);
    }

    /// Takes the next datagram from a socket. If there is none, registers the waker.
    pub fn receive(&self, at: SocketAddr, waker: &Waker) -> Option<(SocketAddr, Vec<u8>)> {
        let mut state = self.0.lock();
        let inbox = state.inboxes.get_mut(&at)?;
        let first = inbox.arrived.pop_front();
        if first.is_none() {
            inbox.waker = Some(waker.clone());
        }
        first
    }

    /// Advances to `now` and delivers the datagrams that are due.
    pub fn deliver(&self, now: Duration) {
        let mut wakers = Vec::new();
        {
            let mut state = self.0.lock();
            state.now = now;
            while let Some(first) = state.in_flight.first_entry() {
                if first.key().0 > now {
                    break;
                }
                let datagram = first.remove();
                wakers.extend(state.arrive(datagram));
            }
        }
        for waker in wakers {
            waker.wake();
        }
    }
}

impl State {
    fn send(&mut self, from: SocketAddr, to: SocketAddr, bytes: &[u8]) {
        self.trace.datagram("sent", self.now, from, to, bytes.len());
        let link = (host_of(&from), host_of(&to));
        let cut = self.faults.blocked_links.contains(&link);
        let large = self.faults.mtu.is_some_and(|max| bytes.len() > max);
        // Always draw, so that a partition does not shift the random choices for other datagrams.
        let lost = self.rng.random_range(0..1_000) < self.faults.loss;
        if cut || large || lost {
            return;
        }
        let Some(departure) = self.enqueue(HostLink::Up(link.0), bytes.len()) else {
            return;
        };
        let distance = |host| self.faults.distances.get(host).copied().unwrap_or_default();
        let arrival = departure + self.latency + distance(&link.0).max(distance(&link.1));
        let copies = 1 + u32::from(self.rng.random_range(0..1_000) < self.faults.duplication);
        for _ in 0..copies {
            let mut bytes = bytes.to_vec();
            if self.rng.random_range(0..1_000) < self.faults.corruption && !bytes.is_empty() {
                let at = self.rng.random_range(0..bytes.len());
                bytes[at] ^= 1 << self.rng.random_range(0..8);
            }
            let jitter = self.faults.jitter.as_micros() as u64;
            let late = Duration::from_micros(self.rng.random_range(0..=jitter));
            let datagram = Datagram {
                from,
                to,
                bytes,
                is_on_downlink: false,
            };
            self.schedule(arrival + late, datagram);
        }
    }

    fn schedule(&mut self, arrival: Duration, datagram: Datagram) {
        self.sent += 1;
        self.in_flight.insert((arrival, self.sent), datagram);
    }

    /// Returns when a datagram has crossed a link; `None` if the link's queue is full.
    fn enqueue(&mut self, link: HostLink, bytes: usize) -> Option<Duration> {
        let Some(limit) = self.faults.limits.get(&link) else {
            return Some(self.now);
        };
        let (idle_at, carried) = self.queues.entry(link).or_default();
        if *idle_at > self.now + limit.queue {
            return None;
        }
        *idle_at =
            self.now.max(*idle_at) + Duration::from_secs(8 * bytes as u64) / limit.bits_per_second;
        *carried += bytes as u64;
        Some(*idle_at)
    }

    fn arrive(&mut self, mut datagram: Datagram) -> Option<Waker> {
        let downlink = HostLink::Down(host_of(&datagram.to));
        if !datagram.is_on_downlink && self.faults.limits.contains_key(&downlink) {
            let arrival = self.enqueue(downlink, datagram.bytes.len())?;
            datagram.is_on_downlink = true;
            self.schedule(arrival, datagram);
            return None;
        }
        let Datagram {
            from, to, bytes, ..
        } = datagram;
        // A partition also drops datagrams that are in flight.
        let link = (host_of(&from), host_of(&to));
        if self.faults.blocked_links.contains(&link) {
            return None;
        }
        let inbox = self.inboxes.get_mut(&to)?;
        if inbox.arrived.len() >= INBOX_MAX {
            return None;
        }
        self.trace
            .datagram("received", self.now, from, to, bytes.len());
        inbox.arrived.push_back((from, bytes));
        inbox.waker.take()
    }
}

/// Returns the address of a port on a host.
pub fn address_of(host: HostId, port: u16) -> SocketAddr {
    let host = u8::try_from(host + 1).expect("a simulation has fewer than 255 hosts");
    SocketAddr::from(([10, 0, 0, host], port))
}

fn host_of(address: &SocketAddr) -> HostId {
    match address.ip() {
        std::net::IpAddr::V4(ip) => usize::from(ip.octets()[3]).wrapping_sub(1),
        std::net::IpAddr::V6(_) => usize::MAX,
    }
}
