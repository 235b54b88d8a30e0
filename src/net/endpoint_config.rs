//! Configures quinn for one socket: its connection ids and its stateless reset tokens.

use crate::settings::DATAGRAM_BYTES_MAX;
use dfs_env::{Env, Rng};
use quinn::crypto::{CryptoError, HmacKey};
use quinn::{ConnectionId, ConnectionIdGenerator, EndpointConfig};
use std::sync::Arc;
use std::time::Duration;

pub(crate) fn endpoint_config(secret: &[u8; 32], env: &Env) -> EndpointConfig {
    let reset_key = blake3::derive_key("dfs 1 quic stateless reset", secret);
    let mut config = EndpointConfig::new(Arc::new(ResetKey(reset_key)));
    let rng = env.rng.clone();
    config
        .max_udp_payload_size(DATAGRAM_BYTES_MAX)
        .expect("between 1,200 and 65,527")
        .cid_generator(move || Box::new(ConnectionIds(rng.clone())))
        .rng_seed(Some(random32(&*env.rng)));
    config
}

pub(crate) fn random32(rng: &dyn Rng) -> [u8; 32] {
    let mut bytes = [0; 32];
    rng.fill(&mut bytes);
    bytes
}

/// Derives stateless reset tokens, which stay the same across restarts.
struct ResetKey([u8; 32]);

impl ResetKey {
    fn tag(&self, data: &[u8]) -> blake3::Hash {
        blake3::keyed_hash(&self.0, data)
    }
}

impl HmacKey for ResetKey {
    fn sign(&self, data: &[u8], signature_out: &mut [u8]) {
        signature_out.copy_from_slice(self.tag(data).as_bytes());
    }

    fn signature_len(&self) -> usize {
        blake3::OUT_LEN
    }

    fn verify(&self, data: &[u8], signature: &[u8]) -> Result<(), CryptoError> {
        let tag = <[u8; blake3::OUT_LEN]>::try_from(signature).map_err(|_| CryptoError)?;
        // blake3 compares in constant time.
        if self.tag(data) == tag {
            Ok(())
        } else {
            Err(CryptoError)
        }
    }
}

/// Generates connection ids from the environment's RNG. No id is rejected as foreign, because
/// packets for a previous incarnation of this node must get a stateless reset.
struct ConnectionIds(Arc<dyn Rng>);

impl ConnectionIdGenerator for ConnectionIds {
    fn generate_cid(&mut self) -> ConnectionId {
        ConnectionId::new(&self.0.u64().to_le_bytes())
    }

    fn cid_len(&self) -> usize {
        8
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}
