//! Measures the limits of this process and the file systems of its directories.

use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::Encryption;
use dfs_env::real::{encryption, limits, mounts};
use dfs_env::{DiskFile, Env, OpenMode, WRITE_ALIGN};
use dfs_net::Endpoint;
use dfs_proto::{DirectoryFacts, MachineFacts};
use futures::future::join_all;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of syncs whose median is reported. Fewer are made once they have taken `SYNCS_TIME`.
const SYNCS_MAX: usize = 9;
const SYNCS_TIME: Duration = Duration::from_secs(1);
/// A directory that takes longer than this to measure is reported as stuck.
const DIRECTORY_TIMEOUT: Duration = Duration::from_secs(6);

/// Measures this process, the socket of its endpoint, and these directories, which must exist.
pub async fn measure_machine(
    env: &Env,
    endpoint: &Endpoint,
    mut directories: Vec<PathBuf>,
) -> MachineFacts {
    directories.dedup();
    let directories = directories.into_iter().map(|dir| async move {
        let facts = tokio::time::timeout(DIRECTORY_TIMEOUT, measure_directory(env, &dir)).await;
        let why = format!("the disk did not respond within {DIRECTORY_TIMEOUT:?}");
        let facts = facts.unwrap_or_else(|_| Err(Error::failed(why)));
        (dir.display().to_string(), facts)
    });
    let limits = env.run_blocking(limits::current).await;
    MachineFacts {
        socket_buffer_bytes: endpoint.socket_buffer_bytes(),
        open_files: limits.open_files,
        address_space_bytes: limits.address_space_bytes,
        file_bytes: limits.file_bytes,
        memory_bytes: limits.memory_bytes,
        directories: join_all(directories).await,
    }
}

/// Finds out what encrypts each of these directories.
pub async fn measure_encryption(
    env: &Env,
    mut directories: Vec<PathBuf>,
) -> Vec<(String, Encryption)> {
    directories.dedup();
    let directories = directories.into_iter().map(|dir| async move {
        let path = dir.display().to_string();
        let found = env.run_blocking(move || encryption::of_directory(&dir));
        let found = tokio::time::timeout(DIRECTORY_TIMEOUT, found).await;
        let stuck = |_| Encryption::Unknown("the disk does not respond".into());
        (path, found.unwrap_or_else(stuck))
    });
    join_all(directories).await
}

async fn measure_directory(env: &Env, dir: &Path) -> Result<DirectoryFacts> {
    let space = env.disk.space(dir).await;
    let space = space.map_err(|e| Error::io("get the free space", dir, &e))?;
    let path = dir.to_owned();
    let file_system = env.run_blocking(move || {
        let mounted = mounts::mounted();
        let (_, kind) = mounts::innermost(&mounted, &path.canonicalize().ok()?)?;
        Some(kind.clone())
    });
    let file_system = file_system.await;
    let sync_us = measure_sync(env, dir).await;
    Ok(DirectoryFacts {
        file_system,
        total_bytes: space.total,
        available_bytes: space.available,
        sync_us: sync_us.map_err(|e| Error::io("write and sync a file", dir, &e)),
    })
}

/// Returns the median time of a synced write, in microseconds.
async fn measure_sync(env: &Env, dir: &Path) -> io::Result<u64> {
    let path = dir.join(format!(".dfs-doctor-{:016x}", env.rng.u64()));
    let file = env.disk.open(&path, OpenMode::CreateNew).await?;
    // At once, so that an interruption leaves nothing behind.
    env.disk.remove(&path).await?;
    // Like the log, overwrite a block that is allocated already.
    write_and_sync(&*file).await?;
    let mut times = Vec::new();
    while times.len() < SYNCS_MAX && times.iter().sum::<Duration>() < SYNCS_TIME {
        let start = env.clock.now();
        write_and_sync(&*file).await?;
        times.push(env.clock.now().saturating_sub(start));
    }
    times.sort_unstable();
    Ok(u64::try_from(times[times.len() / 2].as_micros()).unwrap_or(u64::MAX))
}

/// Does not use `write_sync`, whose threads are reserved for the log.
async fn write_and_sync(file: &dyn DiskFile) -> io::Result<()> {
    let block = Bytes::from_static(&[1; WRITE_ALIGN]);
    file.write_at(0, vec![block]).await?;
    file.sync().await
}
