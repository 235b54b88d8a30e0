//! Congestion control: quinn's Cubic, except that random loss does not shrink the window, and that
//! `queue_limit` caps it. The controller sees every acknowledgement, so it also records the progress
//! that `stall` counts.
//!
//! Cubic takes every loss for congestion. At 2 % loss its window stays near ten packets, which at
//! 200 ms is about 60 KB/s on any link. Like TCP Veno, this controller ignores a loss while the round
//! trip shows no queue. A bottleneck with a very short queue never shows one, so like BBRv2 it also
//! limits the share of packets that may be lost. quinn's own BBR is experimental, and draws random
//! numbers that a simulation cannot control.
//!
//! With [`Congestion::Cubic`] the controller only records progress, and quinn's Cubic decides alone.

mod queue_limit;

use crate::congestion::queue_limit::{Ack, QueueLimit};
use crate::link::Link;
use dfs_core::config::Congestion;
use quinn::congestion::{Controller, ControllerFactory, ControllerMetrics, CubicConfig};
use quinn_proto::RttEstimator;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// 100 packets. With quinn's 10, the first MiB of a connection takes three more round trips. A link
/// of 1 Mbit/s carries these in a second, and slow start overshoots such a link by about as much.
const INITIAL_WINDOW_BYTES: u64 = 100 * 1_200;
/// A smoothed round trip of more than this percentage of the base shows a queue. Cubic then keeps
/// 70 % of its window, which still fills the link.
const QUEUE_PERCENT: u32 = 150;
/// If more than this percentage of the recent packets is lost, the cause is congestion.
const RANDOM_LOSS_PERCENT_MAX: u64 = 5;
/// The packet counts are halved at this total. They start at a quarter of it without any loss, so
/// that one early loss is not a high rate.
const RECENT_PACKETS_MAX: u64 = 512;
/// A packet of this size carries bulk data, not only a keep-alive or a small request.
const BULK_PACKET_BYTES_MIN: u64 = 1_000;

/// The queue limit allows this many packets of any size, so that delayed acknowledgements cannot
/// stall a sender.
const LIMIT_PACKETS_MIN: u64 = 4;

/// The bulk data that a connection has moved in one direction.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Progress {
    pub(crate) bytes: u64,
    /// When the last of them moved; `None`: there were none.
    pub(crate) at: Option<tokio::time::Instant>,
}

/// Returns the bulk data that the peer has acknowledged.
pub(crate) fn delivered(connection: &quinn::Connection) -> Progress {
    let controller = connection.congestion_state().into_any();
    (controller.downcast_ref::<LossTolerantCubic>())
        .map_or_else(Progress::default, |it| it.delivered)
}

/// Returns the number of packets that the peer has acknowledged.
pub(crate) fn acknowledged_packets(connection: &quinn::Connection) -> u64 {
    let controller = connection.congestion_state().into_any();
    (controller.downcast_ref::<LossTolerantCubic>()).map_or(0, |it| it.acknowledged_packets)
}

/// Returns the smoothed round-trip time, without what a past pause has added to it.
pub(crate) fn round_trip(connection: &quinn::Connection) -> Duration {
    let smoothed = connection.rtt();
    let controller = connection.congestion_state().into_any();
    (controller.downcast_ref::<LossTolerantCubic>())
        .map_or(smoothed, |it| it.signals.without_pauses(smoothed))
}

/// Builds the controllers.
pub(crate) struct Factory {
    pub(crate) congestion: Congestion,
    /// Receives the progress of the controllers.
    pub(crate) link: Option<Link>,
}

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut cubic = CubicConfig::default();
        let is_plain = self.congestion == Congestion::Cubic;
        if !is_plain {
            cubic.initial_window(INITIAL_WINDOW_BYTES);
        }
        Box::new(LossTolerantCubic {
            cubic: Arc::new(cubic).build(now, mtu),
            is_plain,
            signals: Signals::new(),
            limit: QueueLimit::new(now),
            mtu,
            acknowledged_packets: 0,
            ack_bytes: 0,
            delivered: Progress::default(),
            unmetered_bytes: 0,
            link: self.link.clone(),
        })
    }
}

/// The signals that tell congestion from random loss.
#[derive(Clone, Copy, Debug)]
struct Signals {
    /// The shortest round trip since the connection was last idle. The path may have changed since
    /// an earlier one.
    base: Duration,
    latest: Duration,
    smoothed: Duration,
    /// Recent packets, and the lost ones among them.
    packets: u64,
    lost: u64,
}

impl Signals {
    fn new() -> Signals {
        Signals {
            base: Duration::MAX,
            latest: Duration::MAX,
            smoothed: Duration::ZERO,
            packets: RECENT_PACKETS_MAX / 4,
            lost: 0,
        }
    }

    fn record_ack(&mut self, round_trip: Duration, smoothed: Duration) {
        self.latest = round_trip;
        self.smoothed = smoothed;
        self.base = self.base.min(round_trip);
        self.packets += 1;
        if self.packets >= RECENT_PACKETS_MAX {
            self.packets /= 2;
            self.lost /= 2;
        }
    }

    /// Limits a smoothed round trip to twice the latest sample. A peer that was paused for seconds
    /// acknowledges old packets, and the average needs dozens of samples to forget that. Distance
    /// and queues show in every sample.
    fn without_pauses(&self, smoothed: Duration) -> Duration {
        smoothed.min(self.latest.saturating_mul(2))
    }

    fn record_idle(&mut self) {
        self.base = self.latest;
    }

    /// Records lost packets, and returns whether congestion is the likely cause.
    fn record_loss(&mut self, packets: u64) -> bool {
        self.packets += packets;
        self.lost += packets;
        let has_queue = self.smoothed.saturating_mul(100) > self.base.saturating_mul(QUEUE_PERCENT);
        has_queue || self.lost * 100 > self.packets * RANDOM_LOSS_PERCENT_MAX
    }
}

struct LossTolerantCubic {
    cubic: Box<dyn Controller>,
    /// Every loss counts as congestion, and `limit` gets no samples and so stays unlimited.
    is_plain: bool,
    signals: Signals,
    limit: QueueLimit,
    mtu: u16,
    acknowledged_packets: u64,
    /// All bytes of the acknowledgement that is being processed.
    ack_bytes: u64,
    delivered: Progress,
    /// Bulk bytes of the acknowledgement that is being processed.
    unmetered_bytes: u64,
    link: Option<Link>,
}

impl Controller for LossTolerantCubic {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.limit.record_send(now);
        self.cubic.on_sent(now, bytes, last_packet);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        app_limited: bool,
        rtt: &RttEstimator,
    ) {
        let round_trip = now.saturating_duration_since(sent);
        self.signals.record_ack(round_trip, rtt.get());
        if bytes >= BULK_PACKET_BYTES_MIN {
            self.unmetered_bytes += bytes;
        }
        self.acknowledged_packets += 1;
        self.ack_bytes += bytes;
        // A window that is not used up must not grow.
        let is_unused =
            app_limited || self.limit.bytes().saturating_add(self.ack_bytes) < self.cubic.window();
        self.cubic.on_ack(now, sent, bytes, is_unused, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, app_limited: bool, last: Option<u64>) {
        if self.ack_bytes > 0 {
            let ack = Ack {
                bytes: std::mem::take(&mut self.ack_bytes),
                in_flight,
                round_trip: self.signals.latest,
                smoothed: self.signals.smoothed,
                is_app_limited: app_limited,
            };
            if !self.is_plain {
                self.limit.record_ack(now, &ack);
            }
        }
        let bytes = std::mem::take(&mut self.unmetered_bytes);
        if bytes > 0 {
            self.delivered.bytes += bytes;
            self.delivered.at = Some(now.into());
            if let Some(link) = self.link.as_ref().filter(|_| !app_limited) {
                link.add(bytes);
            }
        }
        if app_limited && in_flight == 0 {
            self.signals.record_idle();
        }
        self.cubic.on_end_acks(now, in_flight, app_limited, last);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, persistent: bool, lost: u64) {
        let is_congested = self.signals.record_loss(lost.div_ceil(self.mtu.into()));
        // Without lost bytes, a router has signalled congestion explicitly (ECN).
        if self.is_plain || is_congested || persistent || lost == 0 {
            self.cubic.on_congestion_event(now, sent, persistent, lost);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        let floor = LIMIT_PACKETS_MIN * u64::from(self.mtu);
        self.cubic.window().min(self.limit.bytes().max(floor))
    }

    fn metrics(&self) -> ControllerMetrics {
        self.cubic.metrics()
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(LossTolerantCubic {
            cubic: self.cubic.clone_box(),
            link: self.link.clone(),
            ..*self
        })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Loses every `one_in`th of 5,000 packets, and returns whether a loss counted as congestion.
    fn sees_congestion(signals: &mut Signals, round_trip_ms: u64, one_in: u64) -> bool {
        let round_trip = Duration::from_millis(round_trip_ms);
        let mut seen = false;
        for packet in 1..=5_000u64 {
            if packet.is_multiple_of(one_in) {
                seen |= signals.record_loss(1);
            } else {
                signals.record_ack(round_trip, round_trip)
            }
        }
        seen
    }

    #[test]
    fn loss_is_congestion_only_with_a_queue_or_at_a_high_rate() {
        let mut signals = Signals::new();
        assert!(!sees_congestion(&mut signals, 200, 50));
        assert!(!sees_congestion(&mut signals, 260, 50), "jitter");
        assert!(sees_congestion(&mut signals, 320, 1_000), "a queue");
        assert!(sees_congestion(&mut signals, 200, 12), "a short queue");
    }

    #[test]
    fn only_plain_cubic_shrinks_its_window_after_one_loss() {
        for congestion in [Congestion::LossTolerant, Congestion::Cubic] {
            let now = tokio::time::Instant::now().into_std();
            let link = None;
            let mut controller = Arc::new(Factory { congestion, link }).build(now, 1_200);
            let before = controller.window();
            let later = now + Duration::from_secs(1);
            controller.on_congestion_event(later, later, false, 1_200);
            let has_shrunk = controller.window() < before;
            assert_eq!(has_shrunk, congestion == Congestion::Cubic);
        }
    }

    #[test]
    fn one_fast_sample_ends_the_effect_of_a_pause_but_jitter_has_none() {
        let ms = Duration::from_millis;
        let mut signals = Signals::new();
        assert_eq!(signals.without_pauses(ms(200)), ms(200), "no sample yet");
        signals.record_ack(ms(150), ms(200));
        assert_eq!(signals.without_pauses(ms(200)), ms(200), "jitter");
        signals.record_ack(ms(4_000), ms(500));
        signals.record_ack(ms(1), ms(440));
        assert_eq!(signals.without_pauses(ms(440)), ms(2));
    }

    #[test]
    fn a_longer_path_is_no_queue_once_the_connection_has_been_idle() {
        let mut signals = Signals::new();
        assert!(!sees_congestion(&mut signals, 1, 50));
        assert!(sees_congestion(&mut signals, 200, 51));
        signals.record_idle();
        assert!(!sees_congestion(&mut signals, 200, 50));
    }
}
