//! Reads the variables of an unattended first start, and creates a new cluster's buckets.

use crate::support::context::{Context, env_var};
use crate::support::secret::read_secret;
use dfs_client::{Client, OpIds};
use dfs_core::config::{FirstStart, ServerSettings};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Name, SecretKey, Xattrs};
use dfs_gateway_server::bucket::check_name;
use dfs_identity::NodeMeta;
use dfs_node::NodeHandle;
use std::path::PathBuf;
use std::time::Duration;

const JOIN_SECRET: &str = "DFS_JOIN_SECRET";
const ACCESS_KEY: &str = "DFS_BOOTSTRAP_ACCESS_KEY";
const SECRET_KEY: &str = "DFS_BOOTSTRAP_SECRET_KEY";
const BUCKETS: &str = "DFS_BOOTSTRAP_BUCKETS";
/// Pause before another attempt to create a bucket: about one election.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns the values that this start can use. A restart reads none, so their files may be gone.
///
/// # Errors
/// `usage` for variables that are malformed or contradict each other.
pub(super) async fn read(cx: &Context, settings: &ServerSettings) -> Result<FirstStart> {
    let mut first = FirstStart::default();
    // The node itself reports a directory that it cannot read.
    if matches!(NodeMeta::load(&settings.data), Ok(Some(_))) {
        let mut names = vec![JOIN_SECRET, ACCESS_KEY, SECRET_KEY, BUCKETS];
        names.retain(|name| variable(name).is_some() || file_of(name).is_some());
        if !names.is_empty() {
            tracing::info!("ignoring {}, because this is a restart", names.join(", "));
        }
        return Ok(first);
    }
    let file = cx.config.server.join_secret_file.clone();
    first.join_secret = secret(cx, JOIN_SECRET, file).await?.map(SecretKey::new);
    if !settings.founder && !settings.join.is_empty() {
        return Ok(first);
    }
    let id = secret(cx, ACCESS_KEY, file_of(ACCESS_KEY)).await?;
    let key = secret(cx, SECRET_KEY, file_of(SECRET_KEY)).await?;
    if id.is_some() != key.is_some() {
        let why = format!("only one of {ACCESS_KEY} and {SECRET_KEY} is set");
        return Err(Error::usage(why).hint("set both"));
    }
    first.access_key = id.zip(key.map(SecretKey::new));
    let names = variable(BUCKETS).unwrap_or_default();
    for name in names.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        check_name(name).map_err(|error| error.at(format!("`{name}` in {BUCKETS}")))?;
        first.buckets.push(name.to_owned());
    }
    Ok(first)
}

fn variable(name: &str) -> Option<String> {
    env_var(name).filter(|value| !value.is_empty())
}

fn file_of(name: &str) -> Option<PathBuf> {
    variable(&format!("{name}_FILE")).map(PathBuf::from)
}

async fn secret(cx: &Context, name: &str, file: Option<PathBuf>) -> Result<Option<String>> {
    match (variable(name), file) {
        (Some(_), Some(_)) => {
            Err(Error::usage(format!("both {name} and {name}_FILE are set")).hint("set only one"))
        }
        (None, Some(file)) => read_secret(cx, &file).await.map(Some),
        (value, None) => Ok(value),
    }
}

/// Creates the buckets that the cluster's first start has asked for in `directory`, unless an
/// earlier start has done so. Waits for a quorum.
pub(super) async fn create_buckets(
    node: &NodeHandle,
    client: &Client,
    directory: &DfsPath,
) -> Result<()> {
    let names = node.first_buckets()?;
    if names.is_empty() {
        return Ok(());
    }
    for name in names {
        while let Err(error) = create_bucket(client, directory, &name).await {
            tracing::warn!(%error, "cannot create the bucket {name}");
            // A lasting cause must not keep the node from ever starting.
            if error.code != Code::Unavailable && !error.code.is_retryable() {
                break;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
    node.forget_first_buckets().await
}

async fn create_bucket(client: &Client, directory: &DfsPath, name: &str) -> Result<()> {
    let bucket = directory.join(&Name::parse(name)?)?;
    let objects = client.objects();
    objects.create_bucket_dir(directory).await?;
    match objects
        .create_bucket(&bucket, Xattrs::default(), None, &OpIds::Automatic)
        .await
    {
        Err(error) if error.code == Code::Exists => Ok(()),
        created => created.map(drop),
    }
}
