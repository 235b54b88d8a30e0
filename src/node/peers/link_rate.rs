//! Finds out whether the link to a peer is slow, and so how long its queue can get.
//!
//! Another program can fill a queue faster than any measurement of the round trip can follow, and
//! until the first packet has passed that queue, the peer looks dead. But only a slow link can delay
//! a packet for long. Timeouts on such a link therefore always allow for a full queue, while a fast
//! link keeps its fast failover.
//!
//! The rate follows from how much longer a padded request takes than a plain one, as in pathchar.

use crate::peers::link_state::PeerLink;
use crate::peers::{DIAL_TIMEOUT, Peers, TrafficClass};
use dfs_core::error::Result;
use dfs_core::types::NodeId;
use dfs_net::Connection;
use dfs_proto::call::{self, PeerCall};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Less than ten packets, which QUIC sends without pacing.
const PADDING_BYTES: u32 = 10_000;
/// A link is slow if the padding takes this long, which is below 27 Mbit/s. Shorter times cannot be
/// told from the work of the two nodes.
const SLOW_FROM: Duration = Duration::from_millis(3);
/// The allowance is the time for this many bytes. Timeouts add it four times, for a queue of 1 MiB.
const ALLOWANCE_BYTES: u32 = 256 << 10;
/// The allowance at 4 Mbit/s and below. It covers a queue of 2 s.
const ALLOWANCE_MAX: Duration = Duration::from_millis(500);
/// A link counts as slow only if this many samples agree. A rate gives the same delay each time,
/// and a busy processor does not.
const SAMPLES: usize = 4;
/// Delay before a measurement, so that it does not compete with the start of a connection.
const START_DELAY: Duration = Duration::from_secs(1);
/// Interval between measurements of one link. It grows with the number of peers, which limits a
/// node on a fast network to 50 KB/s of padding.
const INTERVAL_MIN: Duration = Duration::from_secs(20);
const INTERVAL_PER_PEER: Duration = Duration::from_millis(200);

/// The result of a measurement.
#[derive(Debug, PartialEq, Eq)]
enum Rate {
    Fast,
    /// The padding takes this long.
    Slow(Duration),
    /// Other traffic or a busy node has disturbed the samples.
    Unknown,
}

impl Peers {
    /// Returns the least round-trip time that timeouts assume for a node; zero unless the link to it
    /// is slow.
    pub fn queue_allowance(&self, node: NodeId) -> Duration {
        let links = self.links.lock();
        links
            .get(&node)
            .map_or(Duration::ZERO, PeerLink::queue_allowance)
    }

    /// Starts to measure the link to one of this many `peers`, unless that was done recently.
    pub(super) fn measure_rate_if_due(
        self: &Arc<Self>,
        node: NodeId,
        link: &mut PeerLink,
        peers: usize,
    ) {
        let now = Instant::now();
        if link.measure_at.is_some_and(|at| now < at) {
            return;
        }
        link.measure_at = Some(now + INTERVAL_MIN.max(INTERVAL_PER_PEER * peers as u32));
        // The random part keeps the measurements of several nodes apart.
        let delay = START_DELAY + START_DELAY * (self.env.rng.u64() % 100) as u32 / 100;
        let this = Arc::downgrade(self);
        let task = async move {
            sleep(delay).await;
            if let Some(this) = this.upgrade()
                && let Err(error) = this.measure_rate(node).await
            {
                tracing::debug!(%node, %error, "cannot measure the link to a node");
            }
        };
        self.env.spawn.spawn("measure link", Box::pin(task));
    }

    async fn measure_rate(&self, node: NodeId) -> Result<()> {
        let connection = self.connection(node, TrafficClass::Requests).await?;
        let mut samples = Vec::new();
        let rate = loop {
            let plain = self.time_handshake(&connection, 0).await?;
            let padded = self.time_handshake(&connection, PADDING_BYTES).await?;
            samples.push((plain, padded));
            if let Some(rate) = rate_from(&samples, connection.min_rtt()) {
                break rate;
            }
        };
        tracing::debug!(%node, ?rate, ?samples, "measured the link to a node");
        if let Some(link) = self.links.lock().get_mut(&node) {
            match rate {
                Rate::Fast => link.slow_rate = None,
                Rate::Slow(took) => {
                    let allowance = ALLOWANCE_MAX.min(took * ALLOWANCE_BYTES / PADDING_BYTES);
                    link.slow_rate = Some((allowance, Instant::now()));
                }
                Rate::Unknown => {}
            }
        }
        Ok(())
    }

    /// Repeats the handshake, which a node answers at once, whatever its padding.
    async fn time_handshake(&self, connection: &Connection, padding: u32) -> Result<Duration> {
        let mut request = self.handshake_request();
        request.padding = vec![0; padding as usize].into();
        let frame = call::Handshake { request }.encode();
        let started = Instant::now();
        connection.call(&frame, DIAL_TIMEOUT).await?;
        Ok(started.elapsed())
    }
}

/// Evaluates the times of plain and padded requests on a path whose shortest round trip is `distance`.
/// `None`: another sample is needed.
fn rate_from(samples: &[(Duration, Duration)], distance: Duration) -> Option<Rate> {
    let plain = samples.iter().map(|(plain, _)| *plain).min()?;
    let padded = samples.iter().map(|(_, padded)| *padded).min()?;
    if padded < distance + SLOW_FROM {
        return Some(Rate::Fast);
    }
    // A queue or jitter explains a difference that is small beside the round trip.
    let took = padded.saturating_sub(plain);
    let agreeing = samples.iter().filter(|(_, it)| *it <= padded + took / 4);
    if took >= SLOW_FROM.max(plain / 8) && agreeing.count() >= SAMPLES {
        return Some(Rate::Slow(took));
    }
    let is_hopeless = samples.len() > 1 && took < SLOW_FROM;
    (is_hopeless || samples.len() >= 2 * SAMPLES).then_some(Rate::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(plain_ms: u64, padded_ms: &[u64]) -> Option<Rate> {
        let ms = Duration::from_millis;
        let samples: Vec<_> = padded_ms.iter().map(|it| (ms(plain_ms), ms(*it))).collect();
        rate_from(&samples, ms(1))
    }

    #[test]
    fn a_link_is_slow_only_if_the_padding_takes_the_same_time_repeatedly() {
        assert_eq!(rate(1, &[30, 2]), Some(Rate::Fast));
        assert_eq!(rate(1, &[21, 22, 21]), None);
        let slow = Rate::Slow(Duration::from_millis(20));
        assert_eq!(rate(1, &[21, 22, 60, 21, 23]), Some(slow));
        let busy_node = [9, 30, 5, 14, 8, 50, 12, 7];
        assert_eq!(rate(1, &busy_node), Some(Rate::Unknown));
        assert_eq!(rate(900, &[890, 900]), Some(Rate::Unknown), "a full queue");
    }
}
