//! Opens connections on demand, for the connection pool. One task dials a given node while the
//! others wait for it.

use crate::conn::connection::NodeConnection;
use crate::conn::endpoints::HostPort;
use crate::conn::peers::Reachability;
use crate::conn::pool::ConnectionPool;
use crate::conn::transport::{Dialled, Transport};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{FeatureLevel, GroupId, NodeId};
use dfs_net::{from_reached_node, is_unanswered};
use dfs_proto::call::ClientCall;
use dfs_proto::call::client::Hello;
use dfs_proto::{ClientRequest, HelloResponse, RequestHeader};
use futures::StreamExt;
use futures::future::{BoxFuture, try_join};
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for dialling one address.
pub(super) const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before the next address is dialled in parallel. A nearby live node responds sooner, and a
/// dead one costs only this much.
const DIAL_STAGGER: Duration = Duration::from_millis(50);
/// Time allowed to find another node while a connection to an unresponsive one is open.
const ALTERNATIVE_NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of nodes dialled when any node will do.
const DIAL_CANDIDATES_MAX: usize = 16;

/// What to check if no node responds.
const START_HINT: &str =
    "check that `dfs serve` is running there and that its UDP port is reachable";
/// What to check if only one does not.
const ONE_NODE_HINT: &str = "other nodes respond, so check that this one runs, that its --advertise \
                             address is valid here, and that no firewall drops UDP to it; `dfs \
                             doctor` tests that";

type Failures = Vec<(String, Error)>;

/// The progress of a search for any node, kept so that a timeout can report it.
#[derive(Default)]
struct Search {
    /// The addresses being dialled.
    tried: Vec<String>,
    failures: Failures,
}

impl Search {
    /// Returns the recorded failures, plus a timeout for each address that has not responded.
    fn into_failures(mut self) -> Failures {
        for tried in self.tried {
            if self.failures.iter().all(|(name, _)| *name != tried) {
                let timed_out = Error::unavailable("timed out");
                self.failures.push((tried, timed_out));
            }
        }
        self.failures
    }
}

impl ConnectionPool {
    /// Returns a connection to any node, preferably other than `except`. Dials for at most
    /// `timeout` if none is open.
    ///
    /// # Errors
    /// `unavailable`, listing each address and its failure; `denied` if at least half of them
    /// rejected this client.
    pub(crate) async fn connect_any(
        &self,
        except: Option<NodeId>,
        timeout: Duration,
    ) -> Result<Arc<NodeConnection>> {
        if let Some(conn) = self.state.lock().peers.responsive_conn(except) {
            return Ok(conn);
        }
        let open = self.state.lock().peers.any_open_conn(except);
        let budget = match open {
            Some(_) => timeout.min(ALTERNATIVE_NODE_TIMEOUT),
            None => timeout,
        };
        let search = Mutex::new(Search::default());
        let finding = self.find_any(except, open.is_none(), &search);
        let found = tokio::time::timeout(budget, finding).await;
        match (found, open) {
            (Ok(Ok(conn)), _) | (_, Some(conn)) => Ok(conn),
            (Ok(Err(error)), None) => Err(error),
            (Err(_), None) => Err(combine_dial_errors(&search.into_inner().into_failures())),
        }
    }

    /// Dials the candidate nodes. Records failures in `search`, so that they survive a timeout.
    async fn find_any(
        &self,
        except: Option<NodeId>,
        is_disconnected: bool,
        search: &Mutex<Search>,
    ) -> Result<Arc<NodeConnection>> {
        search.lock().tried = self.endpoints.iter().map(HostPort::to_string).collect();
        let _guard = self.dialling.lock().await;
        let now = self.env.clock.now();
        let (nodes, mut failed) = {
            let mut state = self.state.lock();
            if let Some(conn) = state.peers.responsive_conn(except) {
                return Ok(conn);
            }
            (
                state.peers.dialable(except, now),
                state.peers.recent_failures(now),
            )
        };
        // The configured endpoints come first, but are used only if no connection is open.
        let mut failures = Vec::new();
        let mut candidates: Vec<DialCandidate> = Vec::new();
        let mut nodes = nodes;
        if is_disconnected {
            let given = self.resolve(&self.endpoints, &mut failures).await;
            nodes.retain(|node| !self.is_covered_by(*node, &given));
            failed.retain(|(node, _)| !self.is_covered_by(*node, &given));
            candidates.extend(given.into_iter().map(DialCandidate::Address));
        }
        let leader = self.last_leader.to_dial_first();
        nodes.sort_by_key(|node| !DialCandidate::Node(*node).is(leader));
        candidates.extend(
            nodes
                .into_iter()
                .take(DIAL_CANDIDATES_MAX)
                .map(DialCandidate::Node),
        );
        candidates.sort_by_key(|candidate| !candidate.is(leader));
        let candidates: Vec<_> = candidates
            .into_iter()
            .map(|candidate| (self.candidate_name(&candidate), candidate))
            .collect();
        {
            let mut search = search.lock();
            search.tried = candidates.iter().map(|(name, _)| name.clone()).collect();
            // Recent failures count too, although these nodes are not dialled again yet.
            let failed = failed.into_iter();
            search.failures = failed.map(|(node, e)| (self.name_of(node), e)).collect();
            search.failures.extend(failures);
        }
        self.dial_first(candidates, search).await
    }

    /// Returns true if all known addresses of the node are in `given`.
    fn is_covered_by(&self, node: NodeId, given: &[SocketAddr]) -> bool {
        let state = self.state.lock();
        state.peers.get(node).is_some_and(|peer| {
            let advertised = match &peer.advertised {
                Some(HostPort::Address(address)) => Some(*address),
                Some(HostPort::Name(_)) => return false,
                None => None,
            };
            let mut known = advertised.into_iter().chain(peer.last_address);
            known.all(|address| given.contains(&address))
        })
    }

    pub(super) async fn resolve(
        &self,
        targets: &[HostPort],
        failures: &mut Failures,
    ) -> Vec<SocketAddr> {
        let mut addresses = Vec::new();
        for target in targets {
            match target.resolve(&self.env).await {
                Ok(found) => addresses.extend(found),
                Err(error) => failures.push((error.path.clone().unwrap_or_default(), error)),
            }
        }
        let mut seen = BTreeSet::new();
        addresses.retain(|address| seen.insert(*address));
        addresses
    }

    async fn dial_first(
        &self,
        candidates: Vec<(String, DialCandidate)>,
        search: &Mutex<Search>,
    ) -> Result<Arc<NodeConnection>> {
        let dial = |(name, candidate): (String, DialCandidate)| async move {
            match candidate {
                DialCandidate::Address(address) => (name, self.dial(address).await),
                DialCandidate::Node(node) => (name, self.get_or_dial(node).await),
            }
        };
        let mut attempts = staggered(DIAL_STAGGER, candidates.into_iter().map(dial).collect());
        while let Some((name, attempt)) = attempts.next().await {
            match attempt {
                Ok(conn) => return Ok(conn),
                Err(error) => search.lock().failures.push((name, error)),
            }
        }
        Err(combine_dial_errors(&search.lock().failures))
    }

    /// Returns a connection to the given node, dialling for at most `timeout` if none is open.
    ///
    /// # Errors
    /// `unavailable` if the node cannot be reached.
    pub(crate) async fn connect_to(
        &self,
        node: NodeId,
        timeout: Duration,
    ) -> Result<Arc<NodeConnection>> {
        if let Some(conn) = self.state.lock().peers.conn_to(node) {
            return Ok(conn);
        }
        self.mark(node, Reachability::Presumed, Reachability::Doubted);
        match tokio::time::timeout(timeout, self.get_or_dial(node)).await {
            // A node that rejects this client may now belong to another cluster, so let the other
            // nodes decide.
            Ok(Err(error)) => Err(Error {
                code: Code::Unavailable,
                ..self.with_network_hint(node, error)
            }),
            Ok(Ok(conn)) => Ok(conn),
            Err(_) => {
                let why = format!("cannot reach {} (timed out)", self.name_of(node));
                Err(self.with_network_hint(node, name_node(node, Error::unavailable(why))))
            }
        }
    }

    /// Changes a node's reachability if it is `from`. Returns whether it was.
    pub(super) fn mark(&self, node: NodeId, from: Reachability, to: Reachability) -> bool {
        self.state.lock().peers.mark(node, from, to)
    }

    /// Adds what to check to the error of a dial, if the node has not responded to it.
    pub(super) fn with_network_hint(&self, node: NodeId, error: Error) -> Error {
        if !is_unanswered(&error) {
            return error;
        }
        let other = self.state.lock().peers.any_open_conn(Some(node));
        if other.is_some_and(|it| it.node != node && !it.is_unresponsive()) {
            return error.hint(ONE_NODE_HINT);
        }
        error.hint(START_HINT)
    }

    /// Returns the node's connection, dialling unless a recent dial failed. Boxed, because dialling
    /// can recurse.
    fn get_or_dial(&self, node: NodeId) -> BoxFuture<'_, Result<Arc<NodeConnection>>> {
        Box::pin(async move {
            let dial_lock = {
                let state = self.state.lock();
                let peer = state.peers.get(node);
                Arc::clone(&peer.ok_or_else(|| unknown_address(node))?.dial_lock)
            };
            let _guard = dial_lock.lock().await;
            let now = self.env.clock.now();
            let (advertised, last_address) = {
                let state = self.state.lock();
                let peer = state.peers.get(node).ok_or_else(|| unknown_address(node))?;
                if let Some(conn) = peer.open_conn() {
                    return Ok(Arc::clone(conn));
                }
                if let Some(error) = peer.recent_failure(now) {
                    return Err(error.clone());
                }
                (peer.advertised.clone(), peer.last_address)
            };
            let found = self.dial_node(node, advertised, last_address).await;
            found.inspect_err(|error| {
                let now = self.env.clock.now();
                self.state
                    .lock()
                    .peers
                    .record_failure(node, now, error.clone());
            })
        })
    }

    async fn dial_node(
        &self,
        node: NodeId,
        advertised: Option<HostPort>,
        last_address: Option<SocketAddr>,
    ) -> Result<Arc<NodeConnection>> {
        let mut failures = Vec::new();
        let known = last_address.map(HostPort::Address).into_iter();
        let targets: Vec<HostPort> = known.chain(advertised).collect();
        let addresses = self.resolve(&targets, &mut failures).await;
        let dial = |address| async move { (address, self.dial(address).await) };
        let mut attempts = staggered(DIAL_STAGGER, addresses.into_iter().map(dial).collect());
        while let Some((address, attempt)) = attempts.next().await {
            match attempt {
                Ok(conn) if conn.node == node => return Ok(conn),
                Ok(conn) => {
                    let why = format!(
                        "found node {} at this address, expected node {node}",
                        conn.node
                    );
                    let hint = "check that the expected node runs, and its --advertise address";
                    failures.push((address.to_string(), Error::unavailable(why).hint(hint)));
                }
                Err(error) => failures.push((address.to_string(), error)),
            }
        }
        let error = match &failures[..] {
            [] => return Err(unknown_address(node)),
            [(_, only)] => only.clone(),
            all => Error {
                message: Vec::from_iter(all.iter().map(|(_, it)| it.message.as_str())).join("; "),
                // One address that responds shows that the node can be reached.
                hint: all.iter().find_map(|(_, it)| it.hint.clone()),
                ..combine_dial_errors(all)
            },
        };
        Err(name_node(node, error))
    }

    /// Dials one address and exchanges a hello, which travels with the greeting.
    async fn dial(&self, address: SocketAddr) -> Result<Arc<NodeConnection>> {
        let Dialled {
            transport,
            greeting,
        } = self.dialer.dial(address, DIAL_TIMEOUT).await?;
        self.first_reads.send(&self.env, &transport);
        let exchanged = try_join(greeting, self.exchange_hello(&*transport, address)).await;
        // A hello has no effect, so its outcome is never unknown.
        let ((), hello) = exchanged.map_err(|error| from_reached_node(error.without_effect()))?;
        let mut state = self.state.lock();
        let load = state.peers.load_of(hello.node);
        let clock = Arc::clone(&self.env.clock);
        let conn = NodeConnection::new(hello.node, address, transport, clock, load);
        Ok(state.peers.adopt(Arc::new(conn)))
    }

    /// Exchanges a hello. A client that already has the routes requests only that of the first
    /// shard.
    async fn exchange_hello(
        &self,
        transport: &dyn Transport,
        address: SocketAddr,
    ) -> Result<HelloResponse> {
        if self.state.lock().hello.is_some() {
            let frame = shard_hello_frame(GroupId::FIRST);
            let reply = transport.call(&frame, DIAL_TIMEOUT).await?;
            if let Ok(hello) = decode_hello(&reply) {
                self.incarnation.check(&self.env, &hello).await?;
                if self.learn_shard(&hello, address) {
                    return Ok(hello);
                }
            }
        }
        let reply = transport.call(&hello_frame(), DIAL_TIMEOUT).await?;
        let hello = decode_hello(&reply)?;
        self.incarnation.check(&self.env, &hello).await?;
        self.learn(&hello, address).await;
        Ok(hello)
    }

    fn candidate_name(&self, candidate: &DialCandidate) -> String {
        match candidate {
            DialCandidate::Address(address) => address.to_string(),
            DialCandidate::Node(node) => self.name_of(*node),
        }
    }

    fn name_of(&self, node: NodeId) -> String {
        let state = self.state.lock();
        let peer = state.peers.get(node);
        let address = peer.and_then(|peer| match (&peer.advertised, peer.last_address) {
            (Some(advertised), _) => Some(advertised.to_string()),
            (None, last_address) => last_address.map(|at| at.to_string()),
        });
        address.unwrap_or_else(|| format!("node {node}"))
    }
}

/// An address or a node to dial.
enum DialCandidate {
    Address(SocketAddr),
    Node(NodeId),
}

impl DialCandidate {
    fn is(&self, other: Option<(NodeId, SocketAddr)>) -> bool {
        other.is_some_and(|(node, address)| match self {
            DialCandidate::Address(own) => *own == address,
            DialCandidate::Node(own) => *own == node,
        })
    }
}

/// Runs attempts concurrently, each starting `delay` after the one before.
pub(super) fn staggered<F: Future>(
    delay: Duration,
    attempts: Vec<F>,
) -> FuturesUnordered<impl Future<Output = F::Output>> {
    let start = move |(attempt, rank): (F, u32)| async move {
        tokio::time::sleep(delay * rank).await;
        attempt.await
    };
    attempts.into_iter().zip(0..).map(start).collect()
}

fn hello() -> ClientRequest {
    let feature_level = FeatureLevel::current();
    ClientRequest::Hello { feature_level }
}

pub(crate) fn hello_frame() -> Bytes {
    hello().encode()
}

/// Encodes a hello that requests the route of one shard only.
pub(crate) fn shard_hello_frame(shard: GroupId) -> Bytes {
    hello().encode_with(&RequestHeader::for_shard(shard))
}

pub(crate) fn decode_hello(reply: &[u8]) -> Result<HelloResponse> {
    let hello = Hello::decode_response(reply)?;
    if hello.feature_level < FeatureLevel::OLDEST {
        let error = Error::too_old(format!("a node runs dfs {}", hello.feature_level));
        return Err(error.because(Reason::OtherProtocol));
    }
    Ok(hello)
}

/// Adds the node to the error of a dial to it.
pub(super) fn name_node(node: NodeId, mut error: Error) -> Error {
    error.message = format!("node {node}: {}", error.message);
    error
}

fn unknown_address(node: NodeId) -> Error {
    Error::unavailable(format!("the address of node {node} is not known")).hint("try again")
}

/// Combines the failures of all addresses into one error. It is `denied` if at least half of them
/// rejected this client: one node with a wrong clock must not cause that alone, and nodes that are
/// down must not hide it. It is `failed`, and so not retried, if all use another protocol version.
fn combine_dial_errors(failures: &[(String, Error)]) -> Error {
    let listed: Vec<String> = failures
        .iter()
        .map(|(address, error)| format!("{address}: {}", error.message))
        .collect();
    let listed = listed.join("; ");
    if let [(_, first), ..] = failures
        && failures.iter().all(|(_, e)| e.is(Reason::OtherProtocol))
    {
        return Error {
            code: Code::Failed,
            message: format!("cannot use any node ({listed})"),
            ..first.clone()
        };
    }
    let rejections = failures.iter().filter(|(_, e)| e.code == Code::Denied);
    let rejected = rejections.clone().count();
    let tried = failures.len();
    match rejections.map(|(_, error)| error).next() {
        Some(first) if rejected * 2 >= tried => {
            let by = if rejected == tried {
                "by every node".to_owned()
            } else {
                format!("at {rejected} of {tried} addresses")
            };
            let error = Error {
                reason: first.reason,
                ..Error::new(Code::Denied, format!("rejected {by} ({listed})"))
            };
            error.hint(
                first
                    .hint
                    .clone()
                    .unwrap_or_else(|| "check --identity, or log in again".into()),
            )
        }
        _ => {
            let error = Error::unavailable(format!("cannot reach any node ({listed})"));
            if failures.iter().any(|(_, it)| is_unanswered(it)) {
                return error.hint(START_HINT);
            }
            let hint = failures.iter().find_map(|(_, it)| it.hint.clone());
            error.hint(hint.unwrap_or_else(|| "try again".into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timed_out(address: &str) -> (String, Error) {
        (address.into(), Error::unavailable("no answer in 5 s"))
    }

    fn rejected(address: &str) -> (String, Error) {
        (address.into(), Error::new(Code::Denied, "revoked"))
    }

    #[test]
    fn error_lists_every_address_and_its_failure() {
        for others in [&[][..], &[timed_out("10.0.0.3:7400")]] {
            let pair = [timed_out("10.0.0.1:7400"), rejected("10.0.0.2:7400")];
            let error = combine_dial_errors(&[&pair, others].concat());
            assert!(error.message.contains("10.0.0.1:7400: no answer in 5 s"));
            assert!(error.message.contains("10.0.0.2:7400: revoked"));
        }
    }

    #[test]
    fn rejection_by_at_least_half_of_the_addresses_is_denied() {
        let code = |failures: &[(String, Error)]| combine_dial_errors(failures).code;
        assert_eq!(code(&[rejected("a:1")]), Code::Denied);
        assert_eq!(code(&[timed_out("a:1"), rejected("b:1")]), Code::Denied);
        let one = [timed_out("a:1"), rejected("b:1"), timed_out("c:1")];
        assert_eq!(code(&one), Code::Unavailable);
        assert_eq!(code(&[timed_out("a:1")]), Code::Unavailable);
        assert_eq!(code(&[]), Code::Unavailable);
    }

    #[test]
    fn the_network_is_suspected_only_if_an_address_does_not_respond() {
        let starting = Error::unavailable("this node is starting").hint("wait");
        let starting = ("a:1".to_owned(), starting);
        let hint = |failures: &[(String, Error)]| combine_dial_errors(failures).hint.unwrap();
        assert_eq!(hint(&[starting.clone(), starting.clone()]), "wait");
        assert_eq!(hint(&[starting, timed_out("b:1")]), START_HINT);
    }

    #[test]
    fn another_protocol_version_at_all_addresses_is_not_retried() {
        let old = || ("a:1".to_owned(), Error::from(Reason::OtherProtocol));
        assert_eq!(combine_dial_errors(&[old(), old()]).code, Code::Failed);
        assert_eq!(
            combine_dial_errors(&[old(), timed_out("b:1")]).code,
            Code::Unavailable
        );
    }

    #[test]
    fn addresses_without_a_response_count_as_failures() {
        let search = Search {
            tried: ["a:1", "b:1", "c:1"].map(str::to_owned).to_vec(),
            failures: vec![rejected("b:1")],
        };
        let error = combine_dial_errors(&search.into_failures());
        assert_eq!(error.code, Code::Unavailable);
        assert!(error.message.contains("a:1: timed out"), "{error}");
    }
}
