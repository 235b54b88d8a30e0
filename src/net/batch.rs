//! Joins the datagrams that one turn of a QUIC task produces into few segmented sends (UDP GSO).
//! `YieldingRuntime` runs each turn through [`collect`], and `Socket` offers each send to [`add`].
//!
//! quinn passes at most 10 datagrams to one send, and ends its turn after 20. At an MTU of 1,500 that
//! is 14 KB, although the kernel takes 64 KB. Each send costs a pass through the network stack, a
//! wakeup of the receiver and an acknowledgement, which is far more than copying the bytes once more.
//!
//! Invariants:
//! 1. No datagram stays in a batch after the turn, so batching adds no timer and no delay.
//! 2. Datagrams are passed on in their order.

use quinn::udp::{EcnCodepoint, Transmit};
use std::cell::RefCell;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::task::Poll;

/// Bytes in one send. With its headers it must fit the 16-bit length of an IP packet.
const SEND_BYTES_MAX: usize = 65_000;
/// Datagrams in one send: `UDP_MAX_SEGMENTS` of Linux before 6.9.
const SEND_DATAGRAMS_MAX: usize = 64;
/// quinn ends a poll after this many datagrams (`MAX_TRANSMIT_DATAGRAMS`), even if it has more.
const DATAGRAMS_PER_POLL: usize = 20;
/// Polls in one turn: five full sends at an MTU of 1,500, which take less than half a millisecond.
const POLLS_MAX: usize = 11;

thread_local! {
    static BATCH: RefCell<Batch> = RefCell::default();
}

/// Where the sends of a batch go. It cannot refuse them, because quinn counts them as sent.
pub(crate) trait Outlet {
    fn send(self: Arc<Self>, transmit: &Transmit);
}

/// What all datagrams of one send have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Header {
    destination: SocketAddr,
    source: Option<IpAddr>,
    ecn: Option<EcnCodepoint>,
}

/// Consecutive datagrams of one size. Only the last may be shorter.
struct Run {
    outlet: Arc<dyn Outlet>,
    header: Header,
    datagram_bytes: usize,
    /// The bytes of `Batch::bytes` that were passed on.
    sent_bytes: usize,
}

#[derive(Default)]
struct Batch {
    /// A turn is running on this thread.
    is_open: bool,
    run: Option<Run>,
    bytes: Vec<u8>,
    /// Datagrams that the current poll has added.
    added: usize,
}

/// Runs one turn of a task: polls it again while it has more to send, and then sends the rest.
pub(crate) fn collect(mut poll: impl FnMut() -> Poll<()>) -> Poll<()> {
    BATCH.with_borrow_mut(|batch| batch.is_open = true);
    let mut polls = 0;
    loop {
        let result = poll();
        polls += 1;
        let is_done = BATCH.with_borrow_mut(|batch| {
            let has_more = std::mem::take(&mut batch.added) >= DATAGRAMS_PER_POLL;
            batch.is_open = has_more && result.is_pending() && polls < POLLS_MAX;
            if batch.is_open {
                batch.send_full()
            } else {
                batch.send_all()
            }
            !batch.is_open
        });
        if is_done {
            return result;
        }
    }
}

/// Adds datagrams to the batch of this turn. Returns false if the caller must send them itself.
pub(crate) fn add(outlet: Arc<dyn Outlet>, transmit: &Transmit) -> bool {
    BATCH.with_borrow_mut(|batch| batch.is_open && batch.add(outlet, transmit))
}

impl Batch {
    fn add(&mut self, outlet: Arc<dyn Outlet>, transmit: &Transmit) -> bool {
        let header = Header {
            destination: transmit.destination,
            source: transmit.src_ip,
            ecn: transmit.ecn,
        };
        let len = transmit.contents.len();
        let continues = self.run.as_ref().is_some_and(|run| {
            let size = run.datagram_bytes;
            Arc::ptr_eq(&run.outlet, &outlet)
                && run.header == header
                && self.bytes.len().is_multiple_of(size)
                && transmit.segment_size.map_or(len <= size, |own| own == size)
        });
        if !continues {
            self.send_all();
        }
        let run = match (&mut self.run, transmit.segment_size) {
            (Some(run), _) => run,
            // A single datagram is a request or an acknowledgement, and a large send gains nothing.
            (None, Some(datagram_bytes)) if len <= SEND_BYTES_MAX / 2 => self.run.insert(Run {
                outlet,
                header,
                datagram_bytes,
                sent_bytes: 0,
            }),
            (None, _) => return false,
        };
        self.added += len.div_ceil(run.datagram_bytes);
        self.bytes.extend_from_slice(transmit.contents);
        true
    }

    /// Passes on the sends that can take no more datagrams.
    fn send_full(&mut self) {
        if let Some(run) = &mut self.run {
            for full in self.bytes[run.sent_bytes..].chunks_exact(run.send_bytes()) {
                run.send(full);
            }
        }
    }

    fn send_all(&mut self) {
        if let Some(mut run) = self.run.take() {
            for part in self.bytes[run.sent_bytes..].chunks(run.send_bytes()) {
                run.send(part);
            }
            self.bytes.clear();
        }
    }
}

impl Run {
    /// Returns the size of a full send.
    fn send_bytes(&self) -> usize {
        (SEND_BYTES_MAX / self.datagram_bytes).min(SEND_DATAGRAMS_MAX) * self.datagram_bytes
    }

    fn send(&mut self, contents: &[u8]) {
        self.sent_bytes += contents.len();
        Arc::clone(&self.outlet).send(&Transmit {
            destination: self.header.destination,
            ecn: self.header.ecn,
            contents,
            segment_size: Some(self.datagram_bytes).filter(|size| *size < contents.len()),
            src_ip: self.header.source,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use proptest::prelude::*;

    /// Records each datagram with its port, and the number of datagrams in each send.
    #[derive(Default)]
    struct Recorder {
        datagrams: Mutex<Vec<(u16, Vec<u8>)>>,
        sends: Mutex<Vec<usize>>,
    }

    impl Outlet for Recorder {
        fn send(self: Arc<Self>, transmit: &Transmit) {
            let size = transmit.segment_size.unwrap_or(transmit.contents.len());
            let datagrams = transmit.contents.chunks(size);
            assert!(transmit.contents.len() <= SEND_BYTES_MAX);
            assert!(datagrams.len() <= SEND_DATAGRAMS_MAX);
            self.sends.lock().push(datagrams.len());
            let port = transmit.destination.port();
            (self.datagrams.lock()).extend(datagrams.map(|bytes| (port, bytes.to_vec())));
        }
    }

    fn transmit(port: u16, contents: &[u8], size: usize) -> Transmit<'_> {
        Transmit {
            destination: SocketAddr::from(([10, 0, 0, 1], port)),
            ecn: None,
            contents,
            segment_size: Some(size).filter(|size| *size < contents.len()),
            src_ip: None,
        }
    }

    /// Sends as `Socket` does.
    fn offer(recorder: &Arc<Recorder>, transmit: &Transmit) {
        if !add(recorder.clone(), transmit) {
            recorder.clone().send(transmit);
        }
    }

    #[test]
    fn a_stream_goes_out_in_full_sends_and_its_turn_is_bounded() {
        let recorder = Arc::<Recorder>::default();
        let turn = collect(|| {
            (0..2).for_each(|_| offer(&recorder, &transmit(1, &[7; 14_520], 1_452)));
            Poll::Pending
        });
        assert!(turn.is_pending());
        assert_eq!(*recorder.sends.lock(), [44; 5]);
    }

    proptest! {
        /// Invariants 1 and 2. A send is a port, a datagram size, a count, and the bytes that its
        /// last datagram lacks.
        #[test]
        fn each_turn_sends_exactly_its_datagrams_in_order(
            polls in prop::collection::vec(prop::collection::vec((
                prop_oneof![9 => Just(1u16), 1 => Just(2)],
                prop_oneof![9 => Just(1_452usize), 1 => Just(6_500), 3 => Just(100)],
                prop_oneof![3 => Just(10usize), 1 => 1..10usize],
                prop_oneof![5 => Just(0usize), 1 => 1..100usize],
            ), 0..12), 1..20),
        ) {
            let batched = Arc::<Recorder>::default();
            let direct = Arc::<Recorder>::default();
            let mut polls = polls.into_iter();
            let mut number = 0u8;
            let mut poll = || {
                let Some(sends) = polls.next() else {
                    return Poll::Ready(());
                };
                for (port, size, count, missing) in sends {
                    number = number.wrapping_add(1);
                    let contents = vec![number; size * count - missing];
                    offer(&batched, &transmit(port, &contents, size));
                    direct.clone().send(&transmit(port, &contents, size));
                }
                Poll::Pending
            };
            let mut is_done = false;
            while !is_done {
                is_done = collect(&mut poll).is_ready();
                prop_assert!(*batched.datagrams.lock() == *direct.datagrams.lock());
            }
        }
    }
}
