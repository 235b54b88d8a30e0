//! Sends garbage to a node: random datagrams to its port, and malformed frames on authenticated
//! connections. The node must neither panic nor lose data. Called by the nemesis.

use crate::harness::config::PORT;
use crate::harness::connector::Connector;
use crate::harness::network::{HostId, Network, address_of};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::time::Duration;

/// Largest garbage payload.
const BYTES_MAX: usize = 1_500;
/// Timeout for a response to a garbage frame.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(300);

/// Sends datagrams from an unbound port: random bytes, some with a QUIC header.
pub fn send_datagrams(network: &Network, from: HostId, to: HostId, count: usize, rng: &mut StdRng) {
    for _ in 0..count {
        let bytes = if rng.random() {
            noise(rng)
        } else {
            quic_noise(rng)
        };
        network.send(address_of(from, 666), address_of(to, PORT), &bytes);
    }
}

/// Sends this many frames of random bytes over authenticated client connections. About half start
/// with a plausible request tag.
pub async fn send_frames(connector: Connector, to: HostId, count: usize, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let Ok(endpoint) = connector.endpoint() else {
        return;
    };
    let mut left = count;
    while left > 0 {
        left -= 1;
        // The node may be down or may not admit clients.
        let Ok(connection) = connector.connection(&endpoint, to).await else {
            continue;
        };
        for _ in 0..rng.random_range(1..8) {
            let mut bytes = noise(&mut rng);
            if rng.random()
                && let Some(first) = bytes.first_mut()
            {
                // A plausible request tag.
                *first %= 40;
            }
            // The response does not matter.
            let _ = connection.call(&bytes, RESPONSE_TIMEOUT).await;
            left = left.saturating_sub(1);
        }
        connection.close();
    }
}

fn noise(rng: &mut StdRng) -> Vec<u8> {
    let len = rng.random_range(0..BYTES_MAX);
    (0..len).map(|_| rng.random()).collect()
}

/// Returns random bytes with a QUIC version 1 long header, or a short header.
fn quic_noise(rng: &mut StdRng) -> Vec<u8> {
    let mut bytes = noise(rng);
    bytes.resize(bytes.len().max(1_200), 0);
    bytes[0] = rng.random_range(0x40..=0xff);
    if bytes[0] >= 0xc0 {
        bytes[1..5].copy_from_slice(&1u32.to_be_bytes());
        bytes[5] = rng.random_range(0..=20);
    }
    bytes
}
