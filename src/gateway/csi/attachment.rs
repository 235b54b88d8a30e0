//! Pure: what the two plugins tell each other through Kubernetes: the id of a node, with its public key,
//! and the publish context, with the certificate of a volume. Neither is secret.

use crate::messages::common::Map;
use crate::status::Reply;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dfs_client::volume::VolumeCertificate;
use dfs_client::{host_key_text, parse_host_key};
use tonic::Status;

const CERTIFICATE: &str = "certificate";
const CA: &str = "ca";
const ADDRESSES: &str = "addresses";
const READ_ONLY: &str = "read_only";

/// CSI allows a map 4 KiB, and a host needs only one address that responds.
const ADDRESSES_MAX: usize = 16;
/// CSI allows an id 256 bytes. The name is only for people.
const HOST_NAME_CHARS_MAX: usize = 200;

pub(crate) fn node_id(name: &str, key: &[u8; 32]) -> String {
    format!("{name:.HOST_NAME_CHARS_MAX$}/{}", host_key_text(key))
}

pub(crate) fn key_of_node(id: &str) -> Option<[u8; 32]> {
    parse_host_key(id.rsplit_once('/')?.1)
}

/// The publish context of a volume on a host.
#[derive(Debug, PartialEq)]
pub(crate) struct PublishContext {
    pub issued: VolumeCertificate,
    pub is_read_only: bool,
}

impl PublishContext {
    pub fn to_map(&self) -> Map {
        let VolumeCertificate {
            certificate,
            ca,
            addresses,
        } = &self.issued;
        let addresses = &addresses[..addresses.len().min(ADDRESSES_MAX)];
        Map::from([
            (CERTIFICATE.into(), STANDARD.encode(certificate)),
            (CA.into(), STANDARD.encode(ca)),
            (ADDRESSES.into(), addresses.join(",")),
            (READ_ONLY.into(), self.is_read_only.to_string()),
        ])
    }

    /// # Errors
    /// INVALID_ARGUMENT unless [`PublishContext::to_map`] has made the map.
    pub fn parse(map: &Map) -> Reply<PublishContext> {
        let parse = || {
            let addresses = map.get(ADDRESSES)?.split(',').take(ADDRESSES_MAX);
            let issued = VolumeCertificate {
                certificate: STANDARD.decode(map.get(CERTIFICATE)?).ok()?.into(),
                ca: STANDARD.decode(map.get(CA)?).ok()?.into(),
                addresses: addresses.map(str::to_owned).collect(),
            };
            let is_read_only = map.get(READ_ONLY)?.parse().ok()?;
            Some(PublishContext {
                issued,
                is_read_only,
            })
        };
        let why =
            "the publish context has no certificate; the CSIDriver needs `attachRequired: true`";
        parse().ok_or_else(|| Status::invalid_argument(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_id_carries_its_key_whatever_the_name() {
        for name in ["worker-1", "a/b", &"x".repeat(253)] {
            let id = node_id(name, &[0xff; 32]);
            assert!(id.len() <= 256);
            assert_eq!(key_of_node(&id), Some([0xff; 32]));
        }
        assert_eq!(key_of_node("worker-1"), None);
        assert_eq!(key_of_node("worker-1/AAAA"), None);
    }
}
