//! A UDP relay that makes loopback behave like a real link: with delay, jitter, loss, a rate limit
//! and an MTU. It needs no privileges. A node behind a relay advertises the relay's address.

use crate::support::cluster::free_address;
use parking_lot::{Condvar, Mutex};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, HashMap};
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

/// A packet that would wait longer than this for a link with a rate limit is dropped.
const QUEUE_TIME_MAX: Duration = Duration::from_millis(400);
/// Interval at which idle threads check whether their relay or link is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// IPv4 and UDP headers.
const HEADER_BYTES: u64 = 28;

/// How a link treats packets. The default passes all of them at once.
#[derive(Clone, Copy, Debug, Default)]
pub struct Shape {
    pub round_trip: Duration,
    /// Each packet's delay varies by up to this much either way, which reorders packets.
    pub jitter: Duration,
    /// The share of packets that is lost in each direction, from 0 to 1.
    pub loss: f64,
    /// The rate of each direction; `None`: unlimited.
    pub bits_per_second: Option<u64>,
    /// Larger UDP payloads are dropped; `None`: unlimited.
    pub datagram_bytes_max: Option<usize>,
}

impl Shape {
    /// The worst distance that is supported: 200 ms with jitter, 2 % loss and an IPv6 MTU of 1,280.
    pub fn far() -> Shape {
        Shape {
            round_trip: Duration::from_millis(200),
            jitter: Duration::from_millis(10),
            loss: 0.02,
            bits_per_second: None,
            datagram_bytes_max: Some(1_232),
        }
    }

    /// A slow link of 20 ms with an MTU of 1,500.
    pub fn megabits(per_second: u64) -> Shape {
        Shape {
            round_trip: Duration::from_millis(20),
            bits_per_second: Some(per_second * 1_000_000),
            datagram_bytes_max: Some(1_472),
            ..Shape::default()
        }
    }
}

/// Bytes that have crossed a link, with their headers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Carried {
    /// From the side that connected to the node behind the relay.
    pub up: u64,
    pub down: u64,
}

/// A link, which any number of relays may share. Cheap to clone.
#[derive(Clone)]
pub struct Link(Arc<Shared>);

struct Shared {
    /// Whether the link lies between a sender and the listen address of a node.
    is_between: Box<dyn Fn(SocketAddr, SocketAddr) -> bool + Send + Sync>,
    state: Mutex<State>,
    queued: Condvar,
}

struct State {
    shape: Shape,
    rng: StdRng,
    /// For each direction, up first: when the link is free again, and the bytes carried.
    directions: [(Instant, u64); 2],
    /// The packets in flight, by arrival time and number.
    packets: BTreeMap<(Instant, u64), Packet>,
    last_number: u64,
}

struct Packet {
    socket: Arc<UdpSocket>,
    to: SocketAddr,
    bytes: Vec<u8>,
}

impl Packet {
    fn deliver(self) {
        // The receiver may be gone.
        let _ = self.socket.send_to(&self.bytes, self.to);
    }
}

impl Link {
    /// Returns a link for all traffic through its relays.
    pub fn new(shape: Shape) -> Link {
        Link::between(shape, |_, _| true)
    }

    /// Returns a link for the traffic of clients only. They send from 127.0.0.1, unlike nodes.
    pub fn of_clients(shape: Shape) -> Link {
        Link::between(shape, |from, _| from.ip() == Ipv4Addr::LOCALHOST)
    }

    /// Returns a link for the traffic between nodes only.
    pub fn of_nodes(shape: Shape) -> Link {
        Link::between(shape, |from, _| from.ip() != Ipv4Addr::LOCALHOST)
    }

    /// Returns a link for the connections that `is_between(sender, node)` selects by their listen
    /// addresses. The others pass unchanged.
    pub fn between(
        shape: Shape,
        is_between: impl Fn(SocketAddr, SocketAddr) -> bool + Send + Sync + 'static,
    ) -> Link {
        let shared = Arc::new(Shared {
            is_between: Box::new(is_between),
            state: Mutex::new(State {
                shape,
                rng: StdRng::seed_from_u64(1),
                directions: [(now(), 0); 2],
                packets: BTreeMap::new(),
                last_number: 0,
            }),
            queued: Condvar::new(),
        });
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || {
            while let Some(shared) = weak.upgrade() {
                shared.deliver_next();
            }
        });
        Link(shared)
    }

    /// Changes the link for all further packets.
    pub fn set(&self, shape: Shape) {
        self.0.state.lock().shape = shape;
    }

    /// Returns the bytes carried since the last call.
    pub fn carried(&self) -> Carried {
        let [(_, up), (_, down)] = &mut self.0.state.lock().directions;
        let up = std::mem::take(up);
        let down = std::mem::take(down);
        Carried { up, down }
    }

    fn carry(&self, sender: SocketAddr, node: SocketAddr, is_down: bool, packet: Packet) {
        if !(self.0.is_between)(sender, node) {
            return packet.deliver();
        }
        let state = &mut *self.0.state.lock();
        let shape = state.shape;
        let now = now();
        let (free_at, carried) = &mut state.directions[usize::from(is_down)];
        let is_too_large = (shape.datagram_bytes_max).is_some_and(|max| packet.bytes.len() > max);
        if is_too_large || *free_at > now + QUEUE_TIME_MAX {
            return;
        }
        let bytes = packet.bytes.len() as u64 + HEADER_BYTES;
        let nanos = (shape.bits_per_second).map_or(0, |rate| bytes * 8_000_000_000 / rate);
        *free_at = now.max(*free_at) + Duration::from_nanos(nanos);
        *carried += bytes;
        if state.rng.random_bool(shape.loss) {
            return;
        }
        let delay = shape.round_trip / 2 + shape.jitter.mul_f64(state.rng.random_range(0.0..2.0));
        state.last_number += 1;
        let arrival = *free_at + delay.saturating_sub(shape.jitter);
        state.packets.insert((arrival, state.last_number), packet);
        self.0.queued.notify_one();
    }
}

impl Shared {
    /// Delivers the next packet if it is due, and otherwise waits a while.
    fn deliver_next(&self) {
        let mut state = self.state.lock();
        let next = state.packets.first_key_value().map(|((at, _), _)| *at);
        match next {
            Some(at) if at <= now() => {
                let (_, packet) = state.packets.pop_first().unwrap();
                drop(state);
                packet.deliver();
            }
            _ => {
                let until = next.unwrap_or_else(|| now() + POLL_INTERVAL);
                self.queued.wait_until(&mut state, until);
            }
        }
    }
}

/// Passes datagrams between their senders and one node, until it is dropped.
pub struct Relay {
    /// The address to send to.
    pub address: String,
    /// The node's listen address.
    pub target: String,
    _alive: Arc<()>,
}

impl Relay {
    pub fn start(target: &str, link: &Link) -> Relay {
        let address = free_address();
        let alive = Arc::new(());
        let front = Arc::new(UdpSocket::bind(&address).unwrap());
        let node: SocketAddr = target.parse().unwrap();
        let link = link.clone();
        let weak = Arc::downgrade(&alive);
        let mut backs = HashMap::new();
        receive(front.clone(), weak.clone(), move |sender, bytes| {
            // Each sender gets its own socket, so that the node can tell them apart.
            let back: &Arc<UdpSocket> = backs.entry(sender).or_insert_with(|| {
                let back = Arc::new(UdpSocket::bind((node.ip(), 0)).unwrap());
                let front = front.clone();
                let link = link.clone();
                receive(back.clone(), weak.clone(), move |_, bytes| {
                    let socket = front.clone();
                    let to = sender;
                    link.carry(sender, node, true, Packet { socket, to, bytes });
                });
                back
            });
            let socket = back.clone();
            let to = node;
            link.carry(sender, node, false, Packet { socket, to, bytes });
        });
        Relay {
            address,
            target: target.to_owned(),
            _alive: alive,
        }
    }
}

/// Starts a thread that handles the datagrams of a socket while its relay is alive.
fn receive(
    socket: Arc<UdpSocket>,
    alive: Weak<()>,
    mut handle: impl FnMut(SocketAddr, Vec<u8>) + Send + 'static,
) {
    socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
    std::thread::spawn(move || {
        let mut buffer = vec![0; 1 << 16];
        while alive.strong_count() > 0 {
            if let Ok((len, from)) = socket.recv_from(&mut buffer) {
                handle(from, buffer[..len].to_vec());
            }
        }
    });
}

#[allow(clippy::disallowed_methods)] // The relay runs in real time.
fn now() -> Instant {
    Instant::now()
}
