//! Checks that a joining node can be reached at its address, before its token is spent.
//!
//! The joiner has no certificate yet. It answers on its listen socket with one from a temporary CA,
//! whose pin is in its join request. A handshake under that pin proves that this very process is at
//! the address. The request itself comes from another socket, so it opens no way through a firewall.

use crate::auth::ca::serial;
use crate::auth::component::Auth;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{CaPin, ClusterId, NodeId, Subject};
use dfs_env::Env;
use dfs_identity::{Authority, CA_DAYS, Validity};
use dfs_net::{
    ALPN_JOIN, ClientTls, Endpoint, Incoming, ListenSocket, ServerParts, ServerTls, Service,
};
use futures::future::BoxFuture;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Time for resolving the address and connecting: enough to resend a lost packet twice, and half of
/// what the joiner waits for its response.
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Answers handshakes on the joiner's socket until the endpoint is closed. Returns it with the pin
/// for the join request.
///
/// # Errors
/// The socket cannot be used.
pub(crate) fn answer(env: &Env, socket: &ListenSocket) -> Result<(Endpoint, CaPin)> {
    answer_with(env, socket, Arc::new(NoService))
}

/// Like [`answer`], and serves requests too.
pub(crate) fn answer_with(
    env: &Env,
    socket: &ListenSocket,
    service: Arc<dyn Service>,
) -> Result<(Endpoint, CaPin)> {
    let cluster = ClusterId(env.rng.bytes16());
    let validity = Validity::until(env.clock.wall(), CA_DAYS);
    let authority = Authority::create(&*env.rng, cluster, validity)?;
    let subject = Subject::Node(NodeId(1));
    let credentials = authority.issue(&*env.rng, &subject, serial(env), validity, &[])?;
    // A member that saw this certificate would take it for another cluster's, and refuse to restart.
    let tls = ServerTls::new(&credentials)?.only_for_joining();
    let parts = ServerParts::new(tls, service);
    let endpoint = Endpoint::serve(env, socket, parts)?;
    Ok((endpoint, CaPin::of(&credentials.ca)))
}

struct NoService;

impl Service for NoService {
    fn serve(&self, _: Incoming) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}

impl Auth {
    /// Connects to a joiner, and returns its resolved address. Call it only for the bearer of a
    /// valid token, so that no one else can make this node send packets to an address.
    ///
    /// # Errors
    /// `failed`, naming the address, if the joiner does not answer there.
    pub(super) async fn dial_back(&self, address: &str, pin: CaPin) -> Result<SocketAddr> {
        let starting = || Error::unavailable("this node is still starting");
        let endpoint = self.cluster.endpoint().ok_or_else(starting)?;
        // The pin proves that the certificate is new, whatever the joiner's clock shows.
        let tls = ClientTls::pinned(pin)?.ignoring_dates();
        let dial = async {
            let to = endpoint.resolve(address).await?;
            endpoint
                .connect(to, ALPN_JOIN, &tls, 2 * DIAL_TIMEOUT)
                .await
        };
        let cause = match tokio::time::timeout(DIAL_TIMEOUT, dial).await {
            Ok(Ok(connection)) => {
                connection.close();
                return Ok(connection.remote());
            }
            Ok(Err(error)) if error.code == Code::Denied => "another node answers there".to_owned(),
            Ok(Err(error)) => error.message,
            Err(_) => format!("no response within {DIAL_TIMEOUT:?}"),
        };
        let id = self.local.id;
        let own = endpoint.local_addr();
        let why =
            format!("node {id}, listening on {own}, cannot reach this node at {address} ({cause})");
        Err(Error::failed(why).hint(
            "give a reachable address with --advertise, or let UDP traffic pass to this one; the \
             token is still valid",
        ))
    }
}
