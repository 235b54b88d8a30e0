//! Leader election by lock: the holder of the lock on a file leads, and writes its name there.
//!
//! A leader that is paused may wake up after another was elected. It does no harm within dfs,
//! because its changes carry the token of a lease that has ended. Any other system that it writes to
//! must reject a fence that is lower than one it has seen.

use dfs_client::types::DfsPath;
use dfs_client::{Client, LockGuard, LockOptions, Overwrite, PutOptions, Result};
use std::time::Duration;

/// How long a leader that has died keeps the others waiting.
const TTL: Duration = Duration::from_secs(10);

/// Campaigns, and campaigns again whenever the leadership is lost.
pub async fn run(client: &Client, path: &DfsPath, name: &str) -> Result<()> {
    loop {
        let lock = campaign(client, path, name).await?;
        println!("{name} leads with fence {}", lock.fence());
        // The leader's work belongs here, in a `select!` that cancels it when the lock is lost.
        let cause = lock.lost().await;
        println!("{name} no longer leads: {cause}");
    }
}

/// Waits until this process leads. It does so until the guard is lost, released or dropped.
pub async fn campaign(client: &Client, path: &DfsPath, name: &str) -> Result<LockGuard> {
    let options = LockOptions {
        ttl: TTL,
        wait: Duration::MAX,
        ..LockOptions::default()
    };
    let lock = client.locks().acquire(path, &options).await?;
    announce(&lock, path, name).await?;
    Ok(lock)
}

/// Writes the leader's name. Fails with `locked` if its lease has ended.
pub async fn announce(lock: &LockGuard, path: &DfsPath, name: &str) -> Result<()> {
    let options = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    let content = format!("{name} {}\n", lock.fence());
    let written = lock
        .client()
        .files()
        .put_bytes(content.into(), path, &options);
    written.await.map(drop)
}
