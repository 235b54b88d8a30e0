//! Fixtures for the transport tests: an environment, CAs, and servers that run a test service.

use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::options::EndpointOptions;
use crate::peer::Peer;
use crate::server::admission::AdmissionCheck;
use crate::server::service::{Incoming, ServerParts, Service};
use crate::tls::config::{ClientTls, ServerTls};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, Credentials, NodeId, Subject, WallTime};
use dfs_env::{Clock, Env, real};
use futures::future::BoxFuture;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, PKCS_ED25519,
};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::runtime::Handle;
use zeroize::Zeroizing;

/// The limits of all endpoints in these tests.
pub const OPTIONS: EndpointOptions = EndpointOptions::small();
pub const WAIT: Duration = Duration::from_secs(10);
/// The wall clock of all tests, in seconds.
pub const NOW: i64 = 1_790_000_000;
const DAY: i64 = 86_400;

struct FixedClock;

impl Clock for FixedClock {
    fn now(&self) -> Duration {
        Duration::ZERO
    }
    fn suspended(&self) -> Duration {
        Duration::ZERO
    }
    fn wall(&self) -> WallTime {
        WallTime(NOW * 1_000)
    }
}

/// Returns the real environment with a frozen clock. Must be called within a runtime.
pub fn env() -> Env {
    Env {
        clock: Arc::new(FixedClock),
        ..real::env(Handle::current())
    }
}

/// A CA that signs whatever a test wants.
pub struct Ca {
    cluster: ClusterId,
    params: CertificateParams,
    key: KeyPair,
    der: Vec<u8>,
}

/// Default serial number of certificates.
pub const SERIAL: u64 = 77;
/// Default validity period: start and end in days from now.
pub const VALID: (i64, i64) = (-1, 30);
/// When a certificate that is [`VALID`] expires.
pub const EXPIRY: dfs_core::types::WallTime =
    dfs_core::types::WallTime((NOW + VALID.1 * DAY) * 1_000);

impl Ca {
    pub fn new(cluster: u8) -> Ca {
        Ca::named(cluster, "dfs cluster CA")
    }

    /// Returns a certificate for the name and key of another CA.
    pub fn cross_sign(&self, other: &Ca) -> Vec<u8> {
        let issuer = Issuer::from_params(&self.params, &self.key);
        other
            .params
            .signed_by(&other.key, &issuer)
            .unwrap()
            .der()
            .to_vec()
    }

    pub fn named(cluster: u8, name: &str) -> Ca {
        let cluster = ClusterId([cluster; 16]);
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = params(name, cluster, VALID);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        let der = params.self_signed(&key).unwrap().der().to_vec();
        Ca {
            cluster,
            params,
            key,
            der,
        }
    }

    pub fn der(&self) -> &[u8] {
        &self.der
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub fn issue(&self, subject: &str, valid: (i64, i64)) -> Credentials {
        self.sign(self.cluster, subject, valid, SERIAL)
    }

    /// Issues a certificate with another cluster's id, which a real CA never does.
    pub fn issue_for(&self, cluster: ClusterId, subject: &str) -> Credentials {
        self.sign(cluster, subject, VALID, SERIAL)
    }

    fn sign(
        &self,
        cluster: ClusterId,
        subject: &str,
        valid: (i64, i64),
        serial: u64,
    ) -> Credentials {
        let key = KeyPair::generate_for(&PKCS_ED25519).unwrap();
        let mut params = params(subject, cluster, valid);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if subject.starts_with("node") {
            let server = ExtendedKeyUsagePurpose::ServerAuth;
            params.extended_key_usages.push(server);
            let name = "node.dfs".try_into().unwrap();
            params.subject_alt_names = vec![rcgen::SanType::DnsName(name)];
        }
        params.serial_number = Some(serial.into());
        let issuer = Issuer::from_params(&self.params, &self.key);
        let certificate = params.signed_by(&key, &issuer).unwrap();
        let key = Zeroizing::new(key.serialize_der());
        Credentials::new(certificate.der().to_vec(), key, self.der.clone())
    }

    pub fn node(&self, id: u64) -> Credentials {
        self.issue(&Subject::Node(NodeId(id)).to_string(), VALID)
    }

    /// Issues a renewed certificate for a node.
    pub fn renewed(&self, id: u64, serial: u64) -> Credentials {
        let subject = Subject::Node(NodeId(id)).to_string();
        self.sign(self.cluster, &subject, VALID, serial)
    }

    pub fn user(&self) -> Credentials {
        self.issue("user:alice:staff", VALID)
    }
}

fn params(common: &str, cluster: ClusterId, (from, to): (i64, i64)) -> CertificateParams {
    let date = |days: i64| OffsetDateTime::from_unix_timestamp(NOW + days * DAY).unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    let name = &mut params.distinguished_name;
    name.push(DnType::OrganizationName, cluster.to_string());
    name.push(DnType::CommonName, common);
    params.not_before = date(from);
    params.not_after = date(to);
    params
}

/// A test service. The first frame selects the behaviour:
/// - `who`: responds with the peer and the protocol.
/// - `sink`: reads to the end and responds with the length and hash.
/// - `source N`: sends N bytes.
/// - `count N`: reports whether a response of N bytes fits the budget, and holds the charge until
///   the peer finishes.
/// - `spare N`: the same, but an eighth of the budget must remain.
/// - `later`: responds after 300 ms.
/// - `report`: responds after 3 s, and reports progress meanwhile as if its link were busy.
/// - `never`: never responds.
/// - `hang up`: drops the stream immediately.
/// - anything else is echoed.
pub struct Echo;

impl Service for Echo {
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // Ignore errors: some tests abort streams on purpose.
            let _ = respond(incoming).await;
        })
    }
}

async fn respond(incoming: Incoming) -> Result<()> {
    let Incoming {
        peer,
        alpn,
        mut stream,
        ..
    } = incoming;
    let Some(request) = stream.recv_frame().await? else {
        return Ok(());
    };
    match &*request {
        b"who" => {
            let text = format!("{peer:?} {}", String::from_utf8_lossy(alpn));
            stream.send_frame(text.as_bytes()).await?;
        }
        b"sink" => {
            let mut length = 0;
            let mut hash = blake3::Hasher::new();
            while let Some(part) = stream.recv_bytes(1 << 20).await? {
                length += part.len();
                hash.update(&part);
            }
            let text = format!("{length} {}", hash.finalize());
            stream.send_frame(text.as_bytes()).await?;
        }
        b"later" => {
            tokio::time::sleep(Duration::from_millis(300)).await;
            stream.send_frame(b"here").await?;
        }
        b"report" => {
            let link = crate::Link::default();
            let work = async {
                for _ in 0..30 {
                    link.add(1 << 20);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            stream.report_progress(&link, work).await;
            stream.send_frame(b"done").await?;
        }
        b"abandoned" => {
            stream.abandoned().await;
            ABANDONED.notify_one();
        }
        b"never" => std::future::pending().await,
        b"hang up" => return Ok(()),
        other if other.starts_with(b"source ") => {
            let text = std::str::from_utf8(&other[7..]).unwrap();
            stream.send_bytes(pattern(text.parse().unwrap())).await?;
        }
        other if other.starts_with(b"count ") || other.starts_with(b"spare ") => {
            let text = std::str::from_utf8(&other[6..]).unwrap();
            let eighths = usize::from(other.starts_with(b"spare "));
            let counted = stream
                .charge_response_with_reserve(text.parse().unwrap(), eighths, Duration::ZERO)
                .await;
            let verdict: &[u8] = if counted.is_ok() { b"fits" } else { b"busy" };
            stream.send_frame(verdict).await?;
            while stream.recv_bytes(1 << 10).await?.is_some() {}
        }
        other => stream.send_frame(other).await?,
    }
    stream.finish()
}

/// Returns bytes in which a reordered or lost block is detectable.
pub fn pattern(length: usize) -> Bytes {
    let mut out = vec![0; length];
    for (index, block) in out.chunks_mut(8).enumerate() {
        block.copy_from_slice(&(index as u64).to_le_bytes()[..block.len()]);
    }
    out.into()
}

pub fn loopback() -> SocketAddr {
    "127.0.0.1:0".parse().unwrap()
}

pub async fn bind(listen: SocketAddr, server: Option<ServerParts>) -> Result<Endpoint> {
    Endpoint::bind_with_options(&env(), listen, server, OPTIONS).await
}

pub async fn server(credentials: &Credentials) -> Endpoint {
    server_at(credentials, loopback()).await.unwrap()
}

pub async fn server_at(credentials: &Credentials, listen: SocketAddr) -> Result<Endpoint> {
    let tls = ServerTls::new(credentials).unwrap();
    bind(listen, Some(ServerParts::new(tls, Arc::new(Echo)))).await
}

/// Starts a server that evicts, at a limit, a connection that has been idle for this long.
pub async fn server_evicting_after(credentials: &Credentials, idle: Duration) -> Endpoint {
    let parts = ServerParts::new(ServerTls::new(credentials).unwrap(), Arc::new(Echo));
    let options = EndpointOptions {
        evict_idle_after: idle,
        ..OPTIONS
    };
    let bound = Endpoint::bind_with_options(&env(), loopback(), Some(parts), options).await;
    bound.unwrap()
}

pub async fn server_with(tls: ServerTls) -> Endpoint {
    let parts = ServerParts::new(tls, Arc::new(Echo));
    bind(loopback(), Some(parts)).await.unwrap()
}

pub async fn server_with_admission(
    credentials: &Credentials,
    admission: Arc<dyn AdmissionCheck>,
) -> Endpoint {
    let tls = ServerTls::new(credentials).unwrap();
    let parts = ServerParts::new(tls, Arc::new(Echo)).with_admission_check(admission);
    bind(loopback(), Some(parts)).await.unwrap()
}

/// Returns the peer that a connection to node `id` reports.
pub fn node_peer(id: u64) -> Peer {
    Peer::Node {
        id: NodeId(id),
        serial: SERIAL,
    }
}

pub async fn client() -> Endpoint {
    bind(loopback(), None).await.unwrap()
}

pub async fn connect(
    to: &Endpoint,
    alpn: &'static [u8],
    tls: &ClientTls,
) -> Result<Connection, Error> {
    let client = client().await;
    client.connect(to.local_addr(), alpn, tls, WAIT).await
}

/// Returns a server, a user's connection to it, and their CA.
pub async fn pair() -> (Endpoint, Connection, Ca) {
    let ca = Ca::new(1);
    let server = server(&ca.node(1)).await;
    let tls = ClientTls::new(&ca.user()).unwrap();
    let connection = connect(&server, crate::peer::ALPN_CLIENT, &tls)
        .await
        .unwrap();
    assert_eq!(connection.peer(), node_peer(1));
    (server, connection, ca)
}

/// Notified once the stream of the request `abandoned` has lost its requester.
pub static ABANDONED: tokio::sync::Notify = tokio::sync::Notify::const_new();
