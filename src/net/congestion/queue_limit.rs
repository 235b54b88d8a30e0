//! Limits a connection's bytes in flight, so that the queue in front of a slow link stays short.
//! Used by `congestion`.
//!
//! Cubic fills any queue until it overflows, and heartbeats and small requests wait in that queue.
//! As in BBR, the bytes in flight are therefore bounded by the delivery rate: a connection may have
//! as many as its peer acknowledges within the *horizon*, which is two base round trips plus
//! `QUEUE_TARGET`. The limit grows like slow start while the queue is short, and shrinks while the
//! round trip exceeds the horizon.

use std::time::{Duration, Instant};

/// The queue delay that senders aim at; the target of LEDBAT (RFC 6817). With less, a busy processor
/// would look like a queue.
const QUEUE_TARGET: Duration = Duration::from_millis(100);
/// The lowest limit.
const BYTES_MIN: u64 = 8 << 10;
/// The first burst, within a rack. A link of 4 Mbit/s carries it in 65 ms.
const INITIAL_BYTES: u64 = 32 << 10;
/// On a longer path the limit applies only once there is a queue, because a smaller first burst
/// would cost round trips.
const NEAR: Duration = Duration::from_millis(10);
/// A delay that lasts this long while the connection sends next to nothing is not its own queue. It
/// becomes the base, so that the connection does not starve beside TCP or on a changed path.
const REBASE_AFTER: Duration = Duration::from_secs(3);

/// The limit of one connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct QueueLimit {
    /// The bytes acknowledged within the horizon, as a decaying sum, and when it was last updated.
    bytes: u64,
    updated_at: Instant,
    /// The limit when it was last used up. A pause does not lower it.
    used_bytes: u64,
    /// The round trip without this connection's queue; `Duration::MAX` before the first sample.
    base: Duration,
    latest: Duration,
    /// The connection had nothing more to send at the last acknowledgement.
    is_app_limited: bool,
    /// Starts with its first sample, so that a single late acknowledgement never becomes the base.
    period: Option<Period>,
}

/// What a connection has seen since it last considered a new base.
#[derive(Clone, Copy, Debug)]
struct Period {
    since: Instant,
    shortest_round_trip: Duration,
    lowest_limit: u64,
    most_in_flight: u64,
}

impl Period {
    fn new(since: Instant) -> Period {
        Period {
            since,
            shortest_round_trip: Duration::MAX,
            lowest_limit: u64::MAX,
            most_in_flight: 0,
        }
    }
}

/// One acknowledgement, which may cover many packets.
pub(crate) struct Ack {
    pub(crate) bytes: u64,
    /// The bytes that are still in flight.
    pub(crate) in_flight: u64,
    /// The round trip of the newest packet, including the time for which the peer held the
    /// acknowledgement back.
    pub(crate) round_trip: Duration,
    /// QUIC's average, which excludes that time.
    pub(crate) smoothed: Duration,
    pub(crate) is_app_limited: bool,
}

impl QueueLimit {
    pub(crate) fn new(now: Instant) -> QueueLimit {
        QueueLimit {
            bytes: INITIAL_BYTES,
            updated_at: now,
            used_bytes: 0,
            base: Duration::MAX,
            latest: Duration::ZERO,
            is_app_limited: true,
            period: None,
        }
    }

    /// Returns the most bytes that may be in flight.
    pub(crate) fn bytes(&self) -> u64 {
        if self.base > NEAR && self.latest <= self.horizon() {
            return u64::MAX;
        }
        self.bytes
    }

    pub(crate) fn record_send(&mut self, now: Instant) {
        self.advance(now, 0);
    }

    pub(crate) fn record_ack(&mut self, now: Instant, ack: &Ack) {
        self.latest = ack.round_trip;
        self.base = self.base.min(ack.round_trip);
        self.is_app_limited = ack.is_app_limited;
        self.advance(now, ack.bytes);
        if !ack.is_app_limited {
            self.used_bytes = self.bytes;
        }
        self.rebase(now, ack);
    }

    fn rebase(&mut self, now: Instant, ack: &Ack) {
        let period = self.period.get_or_insert(Period::new(now));
        let shortest = (period.shortest_round_trip).min(ack.round_trip.min(ack.smoothed));
        period.shortest_round_trip = shortest;
        period.lowest_limit = period.lowest_limit.min(self.bytes);
        period.most_in_flight = period.most_in_flight.max(ack.in_flight);
        if now.saturating_duration_since(period.since) < REBASE_AFTER {
            return;
        }
        let is_idle = ack.is_app_limited && period.most_in_flight <= INITIAL_BYTES;
        // A delay within the horizon is the queue that the senders on this link keep together.
        let is_starved = period.lowest_limit <= INITIAL_BYTES && shortest > self.horizon();
        if is_idle || is_starved {
            self.base = self.base.max(shortest);
        }
        self.period = None;
    }

    fn horizon(&self) -> Duration {
        self.base.saturating_mul(2).saturating_add(QUEUE_TARGET)
    }

    fn advance(&mut self, now: Instant, acknowledged: u64) {
        let passed = now.saturating_duration_since(self.updated_at);
        let kept = 1.0 - passed.div_duration_f64(self.horizon()).min(1.0);
        let floor = if self.is_app_limited {
            INITIAL_BYTES.max(self.used_bytes)
        } else {
            BYTES_MIN
        };
        self.bytes = floor.max((self.bytes as f64 * kept) as u64 + acknowledged);
        self.updated_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const PACKET_BYTES: u64 = 1_000;

    /// Sends for 20 s over a link that carries one packet per millisecond, on a path of 1 ms that
    /// has just become `delay_ms` long. Returns the packets in flight at the end.
    fn packets_in_flight(delay_ms: u64) -> usize {
        let start = tokio::time::Instant::now().into_std();
        let mut limit = QueueLimit::new(start);
        let mut packets = VecDeque::from([(0, 1)]);
        for ms in 1..20_000 {
            let now = start + Duration::from_millis(ms);
            let Some((sent, _)) = packets.pop_front_if(|(_, due)| *due <= ms) else {
                continue;
            };
            let round_trip = Duration::from_millis(ms - sent);
            let ack = Ack {
                bytes: PACKET_BYTES,
                in_flight: packets.len() as u64 * PACKET_BYTES,
                round_trip,
                smoothed: round_trip,
                is_app_limited: false,
            };
            limit.record_ack(now, &ack);
            // Slow start sends two packets for each acknowledged one.
            for _ in 0..2 {
                if packets.len() as u64 * PACKET_BYTES < limit.bytes() {
                    packets.push_back((ms, ms + delay_ms));
                }
            }
        }
        packets.len()
    }

    #[test]
    fn a_sender_keeps_its_queue_near_the_target() {
        let packets = packets_in_flight(1);
        assert!((80..=120).contains(&packets), "{packets}");
    }

    #[test]
    fn a_delay_that_is_not_its_own_does_not_starve_a_sender() {
        for delay_ms in [50, 110, 200, 1_000] {
            let packets = packets_in_flight(delay_ms);
            assert!(packets as u64 >= delay_ms, "{packets} at {delay_ms} ms");
        }
    }
}
