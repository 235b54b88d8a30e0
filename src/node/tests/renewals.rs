//! Certificate renewal: only for current users, and for a node only if it extends the validity.

use crate::tests::{TestProcess, run};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::{CertificateInfo, NodeId, Subject, WallTime};
use dfs_env::sim::SimDisk;
use dfs_identity::{KeyRequest, NODE_DAYS, Validity, join_secret_hash, request_key_hash};
use dfs_proto::sign_in::IdentityId;
use dfs_root::{Role, RootCommand};

const TOKEN: u64 = 5;
const DAY_MS: i64 = 24 * 3_600_000;

#[test]
fn a_user_can_renew_until_removed() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(6)).await.unwrap();
        let node = &process.node;
        let request = KeyRequest::new(&*node.env.rng).unwrap();
        let request = Bytes::copy_from_slice(request.request_der());
        let bob = Subject::user("bob", "staff", false).unwrap();
        let renew = |subject: &Subject| {
            let subject = subject.clone();
            let request = request.clone();
            async move {
                node.auth
                    .renew_user_certificate(&subject, IdentityId(1), request)
                    .await
            }
        };
        let rejected = renew(&bob).await.unwrap_err();
        assert_eq!(rejected.code, Code::Denied, "not admitted yet: {rejected}");

        let secret = join_secret_hash(TOKEN, &[1; 16]);
        let add = RootCommand::AddToken {
            id: TOKEN,
            secret,
            role: Role::User {
                name: "bob".into(),
                group: Some("staff".into()),
                admin: false,
            },
            ttl_ms: 60_000,
        };
        let spend = RootCommand::SpendToken {
            token: TOKEN,
            secret,
            key: request_key_hash(&request).unwrap(),
            node: None,
        };
        for command in [add, spend] {
            node.cluster.root_command(command).await.unwrap();
        }
        let now = node.env.clock.wall();
        let certificate = renew(&bob).await.unwrap();
        let facts = CertificateInfo::read(&certificate).unwrap();
        assert_eq!(facts.subject, bob);
        assert!(facts.not_after > Validity::days(now, 364).not_after);

        let as_admin = Subject::user("bob", "staff", true).unwrap();
        for other in [as_admin, Subject::Node(NodeId(1))] {
            let rejected = renew(&other).await.unwrap_err();
            assert_eq!(rejected.code, Code::Denied, "{other}: {rejected}");
        }
        let remove = RootCommand::RemoveUser("bob".into());
        node.cluster.root_command(remove).await.unwrap();
        let rejected = renew(&bob).await.unwrap_err();
        assert_eq!(rejected.code, Code::Denied, "removed: {rejected}");
        process.assert_no_failures();
        process.stop();
    });
}

/// Once the clock is corrected, a ten-year certificate would have expired years ago.
#[test]
fn a_clock_decades_behind_issues_no_expired_node_certificate() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(7)).await.unwrap();
        let node = &process.node;
        let old = node.auth.identity().credentials();
        // As after a GPS week rollover.
        process.handles.clock.skew_wall(-1_024 * 7 * DAY_MS);
        node.auth.renew_node_certificate().await.unwrap();
        let renewed = node.auth.identity().credentials().certificate_info();
        let expires = old.certificate_info().unwrap().not_after;
        assert_eq!(renewed.unwrap().not_after, expires);

        let request = KeyRequest::new(&*node.env.rng).unwrap();
        let signed = node
            .auth
            .sign_node_certificate(request.request_der(), NodeId(2), &[]);
        let facts = CertificateInfo::read(&signed.unwrap()).unwrap();
        assert_eq!(facts.not_after, expires);
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn a_certificate_that_is_not_yet_valid_is_replaced() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(8)).await.unwrap();
        let node = &process.node;
        // The test CA is not valid yet either, as after a first start with a clock that was ahead.
        let now = node.env.clock.wall();
        let ahead = Validity::days(WallTime(now.0 + 30 * DAY_MS), NODE_DAYS);
        let authority = node.auth.authority().unwrap();
        let early = authority.issue(&*node.env.rng, &Subject::Node(node.local.id), 2, ahead, &[]);
        node.auth.identity().replace(early.unwrap()).unwrap();
        node.auth.renew_node_certificate().await.unwrap();
        let facts = node
            .auth
            .identity()
            .credentials()
            .certificate_info()
            .unwrap();
        assert!(facts.not_before <= now);
        process.assert_no_failures();
        process.stop();
    });
}
