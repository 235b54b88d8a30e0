//! Tests of authentication: every kind of identity on every protocol.

use crate::peer::{ALPN_CLIENT, ALPN_JOIN, ALPN_NODE};
use crate::tests::support::{
    Ca, NOW, VALID, WAIT, client, connect, loopback, node_peer, pair, server, server_at,
    server_with,
};
use crate::tls::config::{ClientTls, ServerTls};
use dfs_core::error::Code;
use dfs_core::types::{ClusterId, Subject, WallTime};
use dfs_env::real::OsRng;
use dfs_identity::{ADMIN_DAYS, Authority, CA_DAYS, NODE_DAYS, Validity};
use std::time::Duration;

async fn connect_error(
    server_ca: &Ca,
    alpn: &'static [u8],
    tls: &ClientTls,
) -> dfs_core::error::Error {
    let server = server(&server_ca.node(1)).await;
    connect(&server, alpn, tls).await.unwrap_err()
}

#[tokio::test]
async fn valid_peers_are_admitted_and_identified() {
    let ca = Ca::new(1);
    let server = server(&ca.node(1)).await;
    let user = ClientTls::new(&ca.user()).unwrap();
    let node = ClientTls::new(&ca.node(2)).unwrap();
    let anonymous = ClientTls::without_identity(ca.der()).unwrap();
    let expires = super::support::EXPIRY;
    let alice = format!(
        r#"User {{ name: "alice", group: "staff", admin: false, serial: 77, expires: {expires:?} }}"#
    );
    for (tls, alpn, who) in [
        (&user, ALPN_CLIENT, alice.as_str()),
        (&node, ALPN_CLIENT, "Node { id: NodeId(2), serial: 77 }"),
        (&node, ALPN_NODE, "Node { id: NodeId(2), serial: 77 }"),
        (&anonymous, ALPN_JOIN, "Anonymous"),
    ] {
        let connection = connect(&server, alpn, tls).await.unwrap();
        assert_eq!(connection.peer(), node_peer(1));
        let response = connection.call(b"who", WAIT).await.unwrap();
        let expected = format!("{who} {}", String::from_utf8_lossy(alpn));
        assert_eq!(String::from_utf8_lossy(&response), expected);
    }
}

#[tokio::test]
async fn a_client_of_another_cluster_is_denied() {
    let here = Ca::new(1);
    let there = Ca::new(2);
    for credentials in [there.user(), there.node(2)] {
        let tls = ClientTls::new(&credentials).unwrap();
        let error = connect_error(&here, ALPN_CLIENT, &tls).await;
        assert_eq!(error.code, Code::Denied);
        assert!(
            error.message.contains("belongs to another cluster"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn forged_client_that_trusts_the_server_is_denied() {
    // The cluster id is the same, so only the CA's signature differs.
    let here = Ca::new(1);
    let forger = Ca::new(1);
    let mut forged = forger.user();
    forged.ca = here.der().to_vec();
    let tls = ClientTls::new(&forged).unwrap();
    let error = connect_error(&here, ALPN_CLIENT, &tls).await;
    assert_eq!(error.code, Code::Denied);
    assert!(error.message.contains("not of this cluster"), "{error}");
}

#[tokio::test]
async fn a_server_that_trusts_the_client_but_is_forged_is_denied() {
    let here = Ca::new(1);
    let forger = Ca::new(1);
    let mut forged = forger.node(1);
    forged.ca = here.der().to_vec();
    let server = server(&forged).await;
    let tls = ClientTls::new(&here.user()).unwrap();
    let error = connect(&server, ALPN_CLIENT, &tls).await.unwrap_err();
    assert_eq!(error.code, Code::Denied);
    assert!(
        error.message.contains("belongs to another cluster"),
        "{error}"
    );
}

#[test]
fn serving_needs_a_node_subject_and_connecting_needs_a_valid_one() {
    let ca = Ca::new(1);
    assert_eq!(ServerTls::new(&ca.user()).err().unwrap().code, Code::Usage);
    for subject in ["alice", "node:0", "user:alice:staff:extra", "node:1:2"] {
        let invalid = ca.issue(subject, VALID);
        assert!(
            ServerTls::new(&invalid).is_err() && ClientTls::new(&invalid).is_err(),
            "{subject}"
        );
    }
    let mut mixed = ca.user();
    mixed.key = ca.user().key;
    assert_eq!(ClientTls::new(&mixed).err().unwrap().code, Code::Corrupt);
}

#[tokio::test]
async fn invalid_certificates_from_the_right_ca_are_denied_on_both_sides() {
    // The CA's signature is not enough if the certificate names another cluster, has an invalid
    // subject, or is a user's used for serving. Only a test CA issues the first two.
    let ca = Ca::new(1);
    let elsewhere = ClusterId([2; 16]);
    let good_server = server(&ca.node(1)).await;
    let good_client = ClientTls::new(&ca.user()).unwrap();
    for invalid in [
        ca.issue_for(elsewhere, "user:alice:staff"),
        ca.issue("alice", VALID),
    ] {
        let tls = ClientTls::unchecked(&invalid, ca.cluster()).unwrap();
        let error = connect(&good_server, ALPN_CLIENT, &tls).await.unwrap_err();
        assert_eq!(error.code, Code::Denied, "{error}");
    }
    for invalid in [
        ca.issue_for(elsewhere, "node:1"),
        ca.user(),
        ca.issue("node-1", VALID),
    ] {
        let server = server_with(ServerTls::unchecked(&invalid, ca.cluster()).unwrap()).await;
        let error = connect(&server, ALPN_CLIENT, &good_client)
            .await
            .unwrap_err();
        assert_eq!(error.code, Code::Denied, "{error}");
    }
}

#[tokio::test]
async fn expired_and_future_identities_are_denied_on_both_sides() {
    let ca = Ca::new(1);
    for valid in [(-10, -1), (1, 10)] {
        let tls = ClientTls::new(&ca.issue("user:alice:staff", valid)).unwrap();
        let error = connect_error(&ca, ALPN_CLIENT, &tls).await;
        assert_eq!(error.code, Code::Denied);
        assert!(
            error.message.contains("the identity has expired"),
            "{error}"
        );
    }
    let server = server(&ca.issue("node:1", (-10, -1))).await;
    let tls = ClientTls::new(&ca.user()).unwrap();
    let error = connect(&server, ALPN_CLIENT, &tls).await.unwrap_err();
    assert_eq!(error.code, Code::Denied);
    assert!(
        error.message.contains("node's certificate has expired"),
        "{error}"
    );
}

#[tokio::test]
async fn a_node_that_ignores_dates_still_checks_the_signature() {
    let ca = Ca::new(1);
    let tls = ClientTls::new(&ca.node(2)).unwrap().ignoring_dates();
    for valid in [(-10, -1), (1, 10)] {
        let server = server(&ca.issue("node:1", valid)).await;
        connect(&server, ALPN_NODE, &tls).await.unwrap();
    }
    let mut forged = Ca::new(1).node(1);
    forged.ca = ca.der().to_vec();
    let server = server(&forged).await;
    let error = connect(&server, ALPN_NODE, &tls).await.unwrap_err();
    assert_eq!(error.code, Code::Denied);
}

#[tokio::test]
async fn a_user_is_denied_on_the_nodes_protocol() {
    let ca = Ca::new(1);
    let tls = ClientTls::new(&ca.user()).unwrap();
    assert_eq!(connect_error(&ca, ALPN_NODE, &tls).await.code, Code::Denied);
}

#[tokio::test]
async fn anonymous_peer_is_denied_except_for_joining() {
    let ca = Ca::new(1);
    let tls = ClientTls::without_identity(ca.der()).unwrap();
    for alpn in [ALPN_CLIENT, ALPN_NODE] {
        assert_eq!(connect_error(&ca, alpn, &tls).await.code, Code::Denied);
    }
}

#[tokio::test]
async fn another_protocol_is_unavailable() {
    let ca = Ca::new(1);
    let tls = ClientTls::new(&ca.user()).unwrap();
    for alpn in ["dfs-client/2", "dfs-node/2", "dfs-join/2", "dfs-client/99"] {
        let error = connect_error(&ca, alpn.as_bytes(), &tls).await;
        assert_eq!(error.code, Code::Unavailable);
        assert!(error.message.contains("another version"), "{error}");
        assert!(error.to_string().contains("upgrade.md"), "{error}");
    }
}

#[tokio::test]
async fn absent_server_times_out_and_the_error_names_the_address() {
    let ca = Ca::new(1);
    let gone = server(&ca.node(1)).await;
    let address = gone.local_addr();
    gone.close(Duration::ZERO).await;
    drop(gone);
    let tls = ClientTls::new(&ca.user()).unwrap();
    let client = client().await;
    let deadline = Duration::from_millis(300);
    let connecting = client.connect(address, ALPN_CLIENT, &tls, deadline);
    let error = connecting.await.unwrap_err();
    assert_eq!(error.code, Code::Unavailable);
    assert!(error.message.contains(&address.to_string()), "{error}");
    assert!(error.message.contains("within 300.0ms"), "{error}");
}

#[tokio::test]
async fn port_in_use_and_invalid_remote_address_are_reported() {
    let (taken, connection, ca) = pair().await;
    let error = server_at(&ca.node(2), taken.local_addr())
        .await
        .err()
        .unwrap();
    assert!(error.to_string().contains("--listen"), "{error}");
    drop(connection);
    let tls = ClientTls::new(&ca.user()).unwrap();
    let client = client().await;
    let error = client
        .connect(loopback(), ALPN_CLIENT, &tls, WAIT)
        .await
        .unwrap_err();
    assert_eq!(error.code, Code::Usage, "{error}");
}

#[tokio::test]
async fn certificates_issued_by_the_authority_are_trusted() {
    let rng = OsRng;
    let now = WallTime(NOW * 1_000);
    let authority = Authority::create(&rng, ClusterId([5; 16]), Validity::days(now, CA_DAYS));
    let authority = authority.unwrap();
    let issue = |subject: &str, days| {
        let subject = Subject::parse(subject).unwrap();
        let addresses = ["127.0.0.1:1".to_owned()];
        authority
            .issue(&rng, &subject, 77, Validity::days(now, days), &addresses)
            .unwrap()
    };
    let server = server(&issue("node:1", NODE_DAYS)).await;
    for (subject, alpn) in [("admin:root:root", ALPN_CLIENT), ("node:2", ALPN_NODE)] {
        let tls = ClientTls::new(&issue(subject, ADMIN_DAYS)).unwrap();
        let connection = connect(&server, alpn, &tls).await.unwrap();
        connection.call(b"who", WAIT).await.unwrap();
    }
    let tls = ClientTls::without_identity(authority.certificate()).unwrap();
    connect(&server, ALPN_JOIN, &tls).await.unwrap();
}
