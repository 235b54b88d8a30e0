//! Forms the cluster of a demo, gives it an access key and sample files, and waits until it is
//! redundant.

use super::directory::Directory;
use super::node::{Node, start_nodes};
use crate::output::error::Outcome;
use dfs_client::{Client, ConnectOptions, OpIds, Overwrite, PutOptions, admin};
use dfs_core::types::DfsPath;
use dfs_env::Env;
use dfs_identity::Identity;
use dfs_net::ClientTls;
use dfs_proto::{ClusterStatus, KeyActions, NewKey, TokenRole};
use futures::future::try_join_all;
use std::path::PathBuf;
use std::time::Duration;

/// Interval between checks whether the cluster is redundant.
const STATUS_INTERVAL: Duration = Duration::from_millis(25);
/// A token is redeemed at once.
const TOKEN_TTL_MS: u64 = 120_000;

/// The files of a new demo. A repeated path gets another version.
const SAMPLES: [(&str, &str); 5] = [
    ("/docs/plan.md", "# Plan\n\n- Start a cluster\n"),
    (
        "/docs/plan.md",
        "# Plan\n\n- Start a cluster\n- Store files\n",
    ),
    (
        "/docs/plan.md",
        "# Plan\n\n- Start a cluster\n- Store files\n- Kill a node\n",
    ),
    (
        "/s3/demo/hello.txt",
        "This is s3://demo/hello.txt, and also /s3/demo/hello.txt.\n",
    ),
    (
        "/s3/demo/trees.csv",
        "name,height_m\nash,35\nbirch,25\ncedar,40\n",
    ),
];

/// How to use a running demo as its administrator.
pub struct Access {
    pub identity: PathBuf,
    pub access_key: String,
    pub secret_key: String,
}

/// Starts all nodes, and returns once any one of three or more may fail.
pub async fn start(env: &Env, directory: &Directory, nodes: &mut [Node]) -> Outcome<Access> {
    let identity = nodes[0].data().join("admin.dfs");
    let count = nodes.len();
    let is_new = !nodes[0].is_member();
    let (mut old, mut new): (Vec<_>, Vec<_>) = nodes.iter_mut().partition(|it| it.is_member());
    if is_new {
        old.push(new.remove(0));
    }
    // Old members start at once, because each waits for a quorum. Their ports may have changed.
    start_nodes(&mut old, &[], None).await?;
    let running = Vec::from_iter(old.iter().map(|node| node.addresses.listen));
    let tls = ClientTls::new(&Identity::load(&identity)?.credentials)?;
    let options = ConnectOptions::new(running.iter().map(ToString::to_string).collect(), tls);
    let client = Client::connect(env.clone(), options).await?;
    // Before the others join, so that their gateways know the key from the start.
    let (access_key, secret_key) = create_key(&client, directory.saved.key_nonce).await?;
    let joins = new.into_iter().map(async |node| -> Outcome {
        let token = create_token(&client).await?;
        Ok(start_nodes(&mut [node], &running, Some(&token)).await?)
    });
    let samples = async {
        if is_new {
            store_samples(&client).await
        } else {
            Ok(())
        }
    };
    tokio::try_join!(try_join_all(joins), samples)?;
    while !client
        .admin()
        .status()
        .await
        .is_ok_and(|it| is_redundant(&it, count))
    {
        tokio::time::sleep(STATUS_INTERVAL).await;
    }
    Ok(Access {
        identity,
        access_key,
        secret_key,
    })
}

/// Returns whether the cluster survives a failure, if it has enough nodes for that. The health may
/// stay yellow, for example on a disk that is nearly full.
fn is_redundant(status: &ClusterStatus, nodes: usize) -> bool {
    status.nodes.len() >= nodes && (nodes < 3 || status.failures_tolerated > 0)
}

async fn create_token(client: &Client) -> Outcome<String> {
    let request = admin::CreateToken {
        role: TokenRole::Node,
        ttl_ms: TOKEN_TTL_MS,
    };
    let (token, _) = client.admin().call(request).await?;
    Ok(token)
}

async fn create_key(client: &Client, nonce: [u8; 16]) -> Outcome<(String, String)> {
    let request = admin::CreateKey(NewKey {
        nonce,
        user: None,
        prefix: DfsPath::root(),
        actions: KeyActions::ALL,
        ttl_ms: None,
    });
    let (key, secret) = client.admin().call(request).await?;
    Ok((key.id, secret.expose().to_owned()))
}

async fn store_samples(client: &Client) -> Outcome {
    let options = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    for dir in ["/docs", "/s3/demo"] {
        let dir = DfsPath::parse(dir)?;
        client
            .fs()
            .mkdir(&dir, 0o755, true, &OpIds::Automatic)
            .await?;
    }
    for (path, text) in SAMPLES {
        let path = DfsPath::parse(path)?;
        client
            .files()
            .put_bytes(text.into(), &path, &options)
            .await?;
    }
    Ok(())
}
