//! Follower and bounded reads, and validators, against real nodes.

use crate::support::cluster::Cluster;
use crate::support::dialer::{DIAL_TIMEOUT, Dialer, load_credentials};
use crate::support::relay::{Link, Relay, Shape};
use crate::support::until;
use dfs_core::codec;
use dfs_core::error::Code;
use dfs_core::types::{DfsPath, DirTag, GroupId, LogIndex, ReadLevel, ShardIndex};
use dfs_net::{ALPN_CLIENT, Connection};
use dfs_proto::{ClientRequest, ClientResponse, RequestHeader};
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(60);

/// A connection to one node, as the user `ann`.
struct Direct {
    connection: Connection,
    dialer: Dialer,
}

impl Direct {
    fn to(cluster: &Cluster, index: usize) -> Direct {
        Direct::at(cluster, &cluster.members[index].address)
    }

    fn at(cluster: &Cluster, address: &str) -> Direct {
        let dialer = Dialer::new();
        let ann = load_credentials(&cluster.path("ann"));
        let connection = dialer.dial(address, ALPN_CLIENT, &ann);
        let connection = connection.unwrap();
        Direct { connection, dialer }
    }

    fn exchange(&self, request: &ClientRequest) -> ClientResponse {
        self.exchange_at(ReadLevel::Linearizable, request)
    }

    fn exchange_at(&self, level: ReadLevel, request: &ClientRequest) -> ClientResponse {
        let frame = request.encode_with(&RequestHeader::at_level(level));
        let call = self.connection.call(&frame, DIAL_TIMEOUT);
        let reply = self.dialer.runtime.block_on(call).unwrap();
        match codec::decode(&reply).unwrap() {
            ClientResponse::AsOf { response, .. } => codec::decode(&response).unwrap(),
            response => response,
        }
    }

    fn stat(&self, path: &str, level: ReadLevel) -> Result<(), Code> {
        let path = DfsPath::parse(path).unwrap();
        match self.exchange_at(level, &ClientRequest::Stat { path, known: None }) {
            ClientResponse::Failed(error) => Err(error.code),
            _ => Ok(()),
        }
    }

    /// Returns how many reads at a level the node has served as a follower.
    fn served_as_follower(&self, level: &str) -> u64 {
        let ClientResponse::Metrics(text) = self.exchange(&ClientRequest::Metrics) else {
            panic!("no metrics");
        };
        let name = format!("dfs_replica_reads_total{{level=\"{level}\",role=\"follower\"}} ");
        let count = text.lines().find_map(|line| line.strip_prefix(&name));
        count.map_or(0, |count| count.parse().unwrap())
    }
}

fn cluster_with_ann(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes);
    let token = cluster.token(&["--user", "ann"]);
    let address = &cluster.members[0].address;
    let login = ["login", address, "--token", &token, "--identity", "ann"];
    cluster.dfs(&login).ok();
    cluster
}

fn bounded(ms: u64) -> ReadLevel {
    let since = ShardIndex {
        shard: GroupId::FIRST,
        index: LogIndex(0),
    };
    ReadLevel::BoundedSince { ms, since }
}

#[test]
fn followers_serve_reads_and_only_bounded_ones_when_cut_off() {
    let mut cluster = cluster_with_ann(3);
    let nodes = [0, 1, 2].map(|index| Direct::to(&cluster, index));
    for (flag, level) in [("follower", "follower"), ("bounded:1ms", "bounded")] {
        let mut number = 0;
        until(WITHIN, "two followers have served the command line", || {
            number += 1;
            let path = format!("/{level}{number}");
            cluster.dfs(&["mkdir", &path]).ok();
            cluster.dfs(&["ls", "--read", flag, &path]).ok();
            let served = nodes.iter().map(|node| node.served_as_follower(level));
            served.filter(|count| *count > 0).count() >= 2
        });
    }

    let survivor = (cluster.leader(1) + 1) % 3;
    let node = &nodes[survivor];
    let hour = bounded(3_600_000);
    cluster.dfs(&["mkdir", "/last"]).ok();
    until(WITHIN, "the follower serves a read", || {
        let found = node.stat("/last", ReadLevel::Follower);
        assert_ne!(found, Err(Code::NotFound));
        found.is_ok()
    });
    for index in (0..3).filter(|index| *index != survivor) {
        cluster.kill(index);
    }
    until(WITHIN, "the survivor knows that it has no quorum", || {
        assert_eq!(node.stat("/last", hour), Ok(()));
        assert!(node.stat("/last", bounded(1)).is_err());
        let found = node.stat("/last", ReadLevel::Follower);
        found.expect_err("no leader gives a read index") == Code::Unavailable
    });
    cluster.dfs(&["ls", "--read", "bounded:1h", "/last"]).ok();
    let refused = cluster.dfs(&["ls", "--read", "follower", "/last"]).fails(6);
    assert!(refused.contains("no quorum"), "{refused}");
}

#[test]
fn a_validator_holds_until_something_changes_and_opens_nothing() {
    let cluster = cluster_with_ann(1);
    let create = |number| format!("{{\"op\":\"put\",\"path\":\"/d/f{number}\",\"data\":\"\"}}\n");
    cluster.dfs(&["mkdir", "/d"]).ok();
    // As one batch, these take an unoptimised build on a busy machine longer than a request may.
    for first in (0..10_000).step_by(1_000) {
        let batch = String::from_iter((first..first + 1_000).map(create));
        cluster.write("batch", batch.as_bytes());
        cluster.dfs(&["-q", "batch", "batch"]).ok();
    }
    let run = |verb: &[&str], known: Option<&str>| {
        let mut args = vec!["--identity", "ann", "--json"];
        args.extend(verb);
        args.extend(
            known
                .into_iter()
                .flat_map(|known| ["--if-none-match", known]),
        );
        cluster.dfs(&args)
    };
    let verbs: [&[&str]; 3] = [
        &["ls", "--limit=1", "/d"],
        &["stat", "/d/f1"],
        &["stat", "/d"],
    ];
    let validator = |verb| {
        run(verb, None).json()["validator"]
            .as_str()
            .unwrap()
            .to_owned()
    };
    let mut known = verbs.map(validator);

    let link = Link::new(Shape::default());
    let relay = Relay::start(&cluster.members[0].address, &link);
    let node = Direct::at(&cluster, &relay.address);
    let request = ClientRequest::List {
        path: DfsPath::parse("/d").unwrap(),
        after: None,
        limit: 10_000,
        attrs: true,
        known: DirTag::parse(&known[0]),
        with_position: false,
    };
    // Both directions, with IP, UDP and QUIC headers. An average would depend on the load, because
    // each side sends an ACK of 59 bytes on its own if it has nothing else to send for 5 ms.
    until(WITHIN, "an exchange takes less than 200 bytes", || {
        (0..100).any(|_| {
            assert_eq!(node.exchange(&request), ClientResponse::NotModified);
            let carried = link.carried();
            carried.up + carried.down < 200
        })
    });

    cluster.write("line", b"more");
    let changes: [(&[&str], [bool; 3]); 6] = [
        (&["mkdir", "/elsewhere"], [false, false, false]),
        (&["chmod", "444", "/d/f1"], [true, true, true]),
        (
            &["xattr", "set", "/d/f1", "user.a", "b"],
            [true, true, true],
        ),
        (&["append", "line", "/d/f2"], [true, false, true]),
        (&["mv", "/d/f3", "/d/g3"], [true, false, true]),
        (&["chmod", "775", "/d"], [true, false, true]),
    ];
    for (change, modifies) in changes {
        cluster.dfs(change).ok();
        for ((verb, known), modifies) in verbs.iter().zip(&mut known).zip(modifies) {
            let result = run(verb, Some(known)).json();
            let now = result["validator"].as_str().unwrap();
            let seen = (result["not_modified"] != true, now != known);
            assert_eq!(seen, (modifies, modifies), "{verb:?} after {change:?}");
            *known = now.to_owned();
        }
    }

    cluster.dfs(&["mkdir", "-p", "/d/sub/deep"]).ok();
    let with_subdirectory = validator(verbs[0]);
    let is_current = || run(verbs[0], Some(&with_subdirectory)).json()["not_modified"] == true;
    assert!(is_current());
    cluster.dfs(&["put", "line", "/d/sub/deep/f"]).ok();
    assert!(!is_current());
    let known = verbs.map(validator);

    // This changes no validator.
    cluster.dfs(&["chmod", "700", "/"]).ok();
    for (verb, known) in verbs.iter().zip(&known) {
        run(verb, Some(known)).fails(5);
        run(verb, Some("3-7")).fails(2);
    }
}

mod slow {
    use super::*;

    #[test]
    fn an_ordinary_user_runs_the_sharing_benchmark() {
        let cluster = cluster_with_ann(1);
        cluster.dfs(&["mkdir", "--mode", "777", "/tmp"]).ok();
        let bench = "--identity ann --json bench sharing --dir /tmp --files 20 --duration 2s";
        let phases = cluster.dfs(&Vec::from_iter(bench.split(' '))).json();
        let phases = phases.as_array().unwrap();
        let complete = phases
            .iter()
            .filter(|phase| phase["count"].as_u64() > Some(0));
        assert!(complete.count() >= 8, "{phases:?}");
        assert_eq!(cluster.dfs(&["ls", "/tmp"]).ok(), "");
    }
}
