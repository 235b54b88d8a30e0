//! Tests that nodes confine the certificate of a volume, whatever its holder sends.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::dialer::{DIAL_TIMEOUT, Dialer, load_credentials};
use crate::support::until;
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_core::types::{
    Ack, Credentials, DfsPath, GroupId, Inode, Name, OpSeq, Precondition, QuotaChange, SessionId,
    SessionSlot, ShardTime, Special,
};
use dfs_identity::HostKey;
use dfs_net::ALPN_CLIENT;
use dfs_proto::volume::NewAttachment;
use dfs_proto::{
    AdminRequest, AdminResponse, AttrChanges, Body, ClientRequest, ClientResponse, EntryRef,
    Located, Mutation, Op, Target, Write,
};
use std::cell::Cell;

fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).unwrap()
}

/// One node, whose directory `/v/own` is attached. `/v/other` is a shard.
struct Site {
    cluster: Cluster,
    dialer: Dialer,
    sessions: Cell<u8>,
}

impl Site {
    fn start() -> (Site, Credentials) {
        let site = Site {
            cluster: Cluster::start(1),
            dialer: Dialer::new(),
            sessions: Cell::new(0),
        };
        site.admin("mkdir -p /v/own/moved /v/other");
        site.admin("shard split /v/other");
        let token = site.cluster.token(&["--user", "controller", "--admin"]);
        let address = &site.cluster.members[0].address;
        site.admin(&format!(
            "login {address} --token {token} --identity controller"
        ));
        let rng = dfs_env::sim::SeededRng::new(1);
        let key = HostKey::load_or_create(&rng, &site.cluster.path("host.key")).unwrap();
        let new = NewAttachment {
            dir: path("/v/own"),
            host: key.public(),
            is_read_only: false,
        };
        let controller = load_credentials(&site.cluster.path("controller"));
        let attached = site.call(
            &controller,
            ClientRequest::Admin(AdminRequest::AttachVolume(new)),
        );
        let Ok(ClientResponse::Admin(AdminResponse::Attached(issued))) = attached else {
            panic!("{attached:?}");
        };
        let identity = key.identity(&issued.certificate, &issued.ca, Vec::new());
        (site, identity.unwrap().credentials)
    }

    fn admin(&self, command: &str) {
        self.cluster.dfs(&Vec::from_iter(command.split(' '))).ok();
    }

    fn call(&self, who: &Credentials, request: ClientRequest) -> Result<ClientResponse> {
        let mut result = None;
        until(HEALTHY_WITHIN, "the node serves the request", || {
            let address = &self.cluster.members[0].address;
            let connection = self.dialer.dial(address, ALPN_CLIENT, who).unwrap();
            let frame = request.encode();
            let reply = self
                .dialer
                .runtime
                .block_on(connection.call(&frame, DIAL_TIMEOUT));
            result = match codec::decode(&reply.unwrap()).unwrap() {
                ClientResponse::Failed(error) if error.code.is_retryable() => None,
                ClientResponse::Failed(error) => Some(Err(error)),
                response => Some(Ok(response)),
            };
            result.is_some()
        });
        result.unwrap()
    }

    fn change(&self, who: &Credentials, shard: GroupId, op: Op) -> Result<()> {
        self.sessions.update(|count| count + 1);
        let mutation = Mutation {
            session: SessionId([self.sessions.get(); 16]),
            slot: SessionSlot(0),
            seq: OpSeq(1),
            first_contact: ShardTime(0),
            digest: 0,
            atomic: false,
            ops: vec![op],
            extensions: Default::default(),
        };
        let request = ClientRequest::Mutate {
            shard,
            mutation,
            proofs: Vec::new(),
            ack: Ack::Quorum,
        };
        match self.call(who, request)? {
            ClientResponse::Mutated { results, .. } => {
                results[0].map(drop).map_err(|it| it.reason.into())
            }
            other => panic!("{other:?}"),
        }
    }

    fn id_of(&self, at: &str) -> dfs_core::types::FileId {
        let controller = load_credentials(&self.cluster.path("controller"));
        match self.call(
            &controller,
            ClientRequest::Stat {
                path: path(at),
                known: None,
            },
        ) {
            Ok(ClientResponse::Stat(info)) => info.id(),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the operation that creates a link in a directory that it names by its inode.
    fn link_in(&self, dir: &str, name: &str) -> Op {
        Op::Write(Box::new(Write {
            target: Target::Entry(EntryRef {
                dir: Inode(self.id_of(dir).0),
                name: Name::parse(name).unwrap(),
            }),
            precondition: Precondition::Absent,
            attrs: AttrChanges::default(),
            body: Body::Special(Special::Symlink(b"x"[..].into())),
            skip_if_equal: false,
            posix: None,
        }))
    }
}

#[test]
fn a_volume_cannot_leave_its_directory_by_an_inode() {
    let (site, volume) = Site::start();
    let first = GroupId::FIRST;
    site.change(&volume, first, site.link_in("/v/own", "link"))
        .unwrap();
    for (shard, dir) in [(first, "/v"), (first.next(), "/v/other")] {
        let denied = site.change(&volume, shard, site.link_in(dir, "link"));
        assert_eq!(denied.unwrap_err().code, Code::Denied, "{dir}");
    }
    let quota = Op::SetQuota {
        path: path("/v/own"),
        change: QuotaChange {
            bytes: Some(None),
            entries: None,
        },
    };
    assert_eq!(
        site.change(&volume, first, quota).unwrap_err().code,
        Code::Denied
    );
    // Nor can it take the name of its own directory.
    site.admin("rm -r /v/own");
    let denied = site.change(&volume, first, site.link_in("/v", "own"));
    assert_eq!(denied.unwrap_err().code, Code::Denied);
}

#[test]
fn a_volume_learns_no_name_outside_its_directory() {
    let (site, volume) = Site::start();
    let id = site.id_of("/v/own/moved");
    site.admin("mv /v/own/moved /v/other/secret");
    let located = site.call(
        &volume,
        ClientRequest::Locate {
            id,
            path: path("/v/own/moved"),
        },
    );
    assert!(
        !matches!(located, Ok(ClientResponse::Located(Located::At(_)))),
        "{located:?}"
    );
    let feature_level = dfs_core::types::FeatureLevel::OLDEST;
    let hello = site
        .call(&volume, ClientRequest::Hello { feature_level })
        .unwrap();
    assert!(!format!("{hello:?}").contains("/v/other"), "{hello:?}");
    let stat = ClientRequest::Stat {
        path: path("/v"),
        known: None,
    };
    for request in [stat, ClientRequest::Metrics, ClientRequest::ClusterStatus] {
        assert_eq!(site.call(&volume, request).unwrap_err().code, Code::Denied);
    }
}
