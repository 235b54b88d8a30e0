//! Tests that every node of a real cluster honours the read tickets, pins and chunk proofs of the
//! others. The requests are sent directly, because the command line chooses its own node.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::dialer::{DIAL_TIMEOUT, Dialer, load_credentials};
use crate::support::{bytes, until};
use dfs_core::codec;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{Ack, DfsPath, PinId, ReadLevel};
use dfs_net::ALPN_CLIENT;
use dfs_proto::{
    ClientRequest, ClientResponse, ExtentPage, LocatedExtent, Proof, ReadTicket, RequestHeader,
};
use std::time::Duration;

const CHUNK_BYTES: usize = 4 << 10;
/// More chunks than one page lists.
const CHUNKS: usize = 300;
const LAST_BYTE: u64 = (CHUNKS * CHUNK_BYTES - 1) as u64;
/// Deadline for dropping released pages, which are kept for a minute after `gc --now`.
const DROPPED_WITHIN: Duration = Duration::from_secs(180);
/// How far the cluster time of two nodes may differ: the delay of a message on a busy machine.
const CLOCK_SKEW_MS_MAX: u64 = 1_000;

/// A cluster, and an administrator who sends each request to a node of the test's choice.
struct Reader {
    cluster: Cluster,
    dialer: Dialer,
}

impl Reader {
    /// Starts a cluster in which each of `files` has two pages.
    fn start(nodes: usize, files: &[&str]) -> Reader {
        let cluster = Cluster::start(nodes);
        let policy = "policy set / --chunk-size 4KiB";
        cluster.dfs(&Vec::from_iter(policy.split(' '))).ok();
        cluster.write("local", &bytes(1, CHUNKS * CHUNK_BYTES));
        cluster.dfs(&["mkdir", "/d"]).ok();
        for file in files {
            cluster.dfs(&["put", "--ack", "all", "local", file]).ok();
        }
        let dialer = Dialer::new();
        Reader { cluster, dialer }
    }

    /// Sends a request to one node, and repeats it there while it fails for a transient reason.
    fn call(&self, index: usize, request: &ClientRequest) -> Result<ClientResponse> {
        let credentials = load_credentials(&self.cluster.members[0].data.join("admin.dfs"));
        let address = &self.cluster.members[index].address;
        // An open must succeed even if the node has just lost its leadership.
        let frame = request.encode_with(&RequestHeader::at_level(ReadLevel::Follower));
        let attempt = || {
            let connection = self.dialer.dial(address, ALPN_CLIENT, &credentials)?;
            let reply = connection.call(&frame, DIAL_TIMEOUT);
            match codec::decode(&self.dialer.runtime.block_on(reply)?)? {
                ClientResponse::Failed(error) => Err(error),
                response => Ok(response),
            }
        };
        let mut result = attempt();
        until(HEALTHY_WITHIN, "the node serves the request", || {
            let code = result.as_ref().err().map(|error| error.code);
            let is_transient = matches!(code, Some(Code::Busy | Code::Unavailable));
            if is_transient {
                result = attempt();
            }
            !is_transient
        });
        result
    }

    /// Opens a file of the first shard.
    fn ticket(&self, path: &str) -> ReadTicket {
        let request = ClientRequest::Resolve {
            files: vec![(DfsPath::parse(path).unwrap(), None)],
            as_owner: false,
        };
        match self.call(self.cluster.leader(1), &request).unwrap() {
            ClientResponse::Resolved(mut files) => files.remove(0).unwrap().ticket.unwrap(),
            other => panic!("{other:?}"),
        }
    }

    fn last_page(&self, index: usize, ticket: ReadTicket) -> Result<ExtentPage> {
        let offset = LAST_BYTE;
        match self.call(index, &ClientRequest::Extents { ticket, offset })? {
            ClientResponse::Extents(page) => Ok(page),
            other => panic!("{other:?}"),
        }
    }

    /// Returns a node's fresh proof of the last chunk of a file.
    fn proof(&self, index: usize, ticket: ReadTicket) -> Proof {
        match self.last_page(index, ticket).unwrap().extents.pop() {
            Some(LocatedExtent::Chunk { proof, .. }) => proof,
            other => panic!("{other:?}"),
        }
    }

    fn accepts(&self, index: usize, proof: Proof) -> bool {
        let proofs = vec![proof];
        let ack = Ack::Quorum;
        match self.call(index, &ClientRequest::Confirm { proofs, ack }) {
            Ok(ClientResponse::Proofs(proofs)) => proofs[0].is_some(),
            other => panic!("{other:?}"),
        }
    }

    fn pin(&self, index: usize, ticket: ReadTicket, release: bool) {
        let pin = PinId([1; 16]);
        let request = ClientRequest::Pin {
            ticket,
            pin,
            release,
        };
        self.call(index, &request).unwrap();
    }

    /// Returns the index of a node without a replica of the first shard.
    fn outsider(&self) -> usize {
        let mut found = None;
        until(HEALTHY_WITHIN, "a node has no replica", || {
            let shards = self.cluster.dfs(&["--json", "shard", "ls"]).json();
            let replicas = shards[0]["replicas"].as_array().unwrap();
            let mut members = self.cluster.members.iter();
            found = members.position(|member| !replicas.contains(&member.id.into()));
            found.is_some()
        });
        found.unwrap()
    }

    fn until_dropped(&self, index: usize, ticket: ReadTicket) {
        until(DROPPED_WITHIN, "the pages are dropped", || {
            self.cluster.dfs(&["gc", "--now"]).ok();
            let page = self.last_page(index, ticket);
            page.is_err_and(|error| error.is(Reason::VersionExpired))
        });
    }
}

#[test]
fn a_restarted_node_and_its_peers_accept_each_others_proofs() {
    let mut reader = Reader::start(3, &["/d/f"]);
    let ticket = reader.ticket("/d/f");
    let oldest = reader.proof(0, ticket);
    for restarted in 0..3 {
        let peers = [(restarted + 1) % 3, (restarted + 2) % 3];
        reader.cluster.kill(restarted);
        let meanwhile = reader.proof(peers[0], ticket);
        reader.cluster.run(restarted);

        let before = reader.proof(peers[0], ticket).expires;
        let own = reader.proof(restarted, ticket);
        let after = reader.proof(peers[1], ticket).expires;
        assert!(
            before <= own.expires.plus_ms(CLOCK_SKEW_MS_MAX),
            "{before:?} {own:?}"
        );
        assert!(
            own.expires <= after.plus_ms(CLOCK_SKEW_MS_MAX),
            "{own:?} {after:?}"
        );
        assert!(reader.accepts(restarted, oldest) && reader.accepts(restarted, meanwhile));
        assert!(peers.iter().all(|peer| reader.accepts(*peer, own)));
    }
    (0..3).for_each(|index| reader.cluster.kill(index));
    reader.cluster.run_all(&[0, 1, 2]);
    assert!((0..3).all(|index| reader.accepts(index, oldest)));
}

mod slow {
    use super::*;

    #[test]
    fn any_node_serves_a_ticket_and_its_pin_after_a_split() {
        let reader = Reader::start(4, &["/d/pinned", "/d/control"]);
        let cluster = &reader.cluster;
        let pinned = reader.ticket("/d/pinned");
        let control = reader.ticket("/d/control");
        let last_chunk =
            blake3::hash(&bytes(1, CHUNKS * CHUNK_BYTES)[(CHUNKS - 1) * CHUNK_BYTES..]);
        let assert_readable = || {
            for index in 0..4 {
                let hash = reader.proof(index, pinned).right.chunk.hash;
                assert_eq!(hash.0, *last_chunk.as_bytes(), "through node {index}");
            }
        };
        assert_readable();
        // From here on, the tickets name a shard that no longer has the pages.
        cluster.dfs(&["shard", "split", "/d"]).ok();
        assert_readable();

        let outsider = reader.outsider();
        reader.pin(outsider, pinned, false);
        cluster.dfs(&["rm", "--purge", "/d/pinned"]).ok();
        cluster.dfs(&["rm", "--purge", "/d/control"]).ok();
        reader.until_dropped(outsider, control);
        assert_readable();

        let leader = cluster.leader(1);
        let follower = (0..4).find(|index| ![leader, outsider].contains(index));
        reader.pin(follower.unwrap(), pinned, true);
        reader.until_dropped(outsider, pinned);
    }
}
