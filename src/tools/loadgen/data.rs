//! The `data` workload: transfers one large file, many medium files and a tree of small files.

use crate::measure::{PhaseLimits, run as measure};
use crate::options::BenchOptions;
use crate::work_dirs::{WorkDirs, subdirectory};
use bytes::Bytes;
use dfs_client::{Client, GetOptions, Input, NoProgress, PutOptions};
use dfs_core::error::{Error, Result};
use dfs_core::limits::{GIB, KIB, MIB};
use dfs_core::types::{DfsPath, Name};
use dfs_env::{Env, Rng};
use dfs_json::admin::Measurement;
use futures::future::BoxFuture;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::io::AsyncWriteExt;

const LARGE_BYTES: u64 = GIB;
const MEDIUM_BYTES: u64 = 128 * KIB;
const MEDIUM_FILES: u64 = 2_000;
const SMALL_BYTES: usize = 4 << 10;
const SMALL_FILES: u64 = 20_000;
const SMALL_DIRS: u64 = 100;
const CLIENTS: usize = 16;
/// Size of each write to the large local file.
const WRITE_BYTES: u64 = MIB;

pub(crate) async fn run(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    dirs: &WorkDirs,
) -> Result<Vec<Measurement>> {
    let WorkDirs { top, scratch } = dirs;
    let io = |e: std::io::Error| Error::io("create", scratch, &e);
    tokio::fs::create_dir_all(scratch).await.map_err(io)?;
    let mut measured = measure_large_file(env, client, options, top, scratch).await?;
    let medium = subdirectory(client, top, "middle").await?;
    let limits = PhaseLimits {
        count: MEDIUM_FILES,
        clients: options.clients.unwrap_or(CLIENTS).max(1),
        duration: options.duration,
        bytes: MEDIUM_BYTES,
    };
    let put = medium_puts(env, client, medium);
    measured.push(measure(env, "put files of 128 KiB", limits, put).await?);
    measured.extend(measure_small_tree(env, client, options, top, scratch).await?);
    Ok(measured)
}

/// Measures put, get and cat of one large file, as the CLI performs them.
async fn measure_large_file(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    top: &DfsPath,
    scratch: &Path,
) -> Result<Vec<Measurement>> {
    let size = options.size.unwrap_or(LARGE_BYTES);
    let local = scratch.join("large");
    write_random(env, &local, size).await?;
    let remote = top.join(&Name::parse("large")?)?;
    let put = PutOptions::default();
    let started = env.clock.now();
    client
        .files()
        .put(Input::File(&local), &remote, &put, &NoProgress)
        .await?;
    let stored = env.clock.now();
    let back = scratch.join("back");
    client
        .files()
        .get_file(&remote, &back, &GetOptions::default(), &NoProgress)
        .await?;
    let fetched = env.clock.now();
    client
        .files()
        .cat(
            &remote,
            &mut tokio::io::sink(),
            &GetOptions::default(),
            &NoProgress,
        )
        .await?;
    let read = env.clock.now();
    let phase = |name: &str, from: std::time::Duration, to: std::time::Duration| {
        Measurement::new(name, 1, size, 1, to.saturating_sub(from))
    };
    Ok(vec![
        phase("put a large file", started, stored),
        phase("get a large file", stored, fetched),
        phase("read a large file", fetched, read),
    ])
}

fn medium_puts(
    env: &Env,
    client: &Client,
    dir: DfsPath,
) -> impl Fn(usize, u64) -> BoxFuture<'static, Result<()>> + use<> {
    let mut content = vec![0; MEDIUM_BYTES as usize];
    env.rng.fill(&mut content);
    let shared = Arc::new((client.clone(), dir, content));
    move |_, number| {
        let shared = shared.clone();
        Box::pin(async move {
            let (client, dir, content) = &*shared;
            // Make each file unique, so that deduplication skips none.
            let mut content = content.clone();
            content[..8].copy_from_slice(&number.to_le_bytes());
            let path = dir.join(&Name::parse(&format!("m{number}"))?)?;
            let options = PutOptions::default();
            client
                .files()
                .put_bytes(Bytes::from(content), &path, &options)
                .await
                .map(drop)
        })
    }
}

/// Measures `dfs put -r` and `dfs get -r` of a tree of small files.
async fn measure_small_tree(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    top: &DfsPath,
    scratch: &Path,
) -> Result<Vec<Measurement>> {
    let files = options.files.unwrap_or(SMALL_FILES);
    let tree = scratch.join("tree");
    write_tree(env, &tree, files).await?;
    let remote = top.join(&Name::parse("tree")?)?;
    let started = env.clock.now();
    let put = client
        .files()
        .put_tree(&tree, &remote, &PutOptions::default(), &NoProgress)
        .await?;
    let stored = env.clock.now();
    let back = scratch.join("tree-back");
    let get = client
        .files()
        .get_tree(&remote, &back, &GetOptions::default(), &NoProgress)
        .await?;
    let fetched = env.clock.now();
    for (what, report) in [("put", &put), ("get", &get)] {
        if report.failures() > 0 || report.files != files {
            let done = report.files;
            let failed = report.failures();
            let message = format!("{what} of the small tree: {done} of {files}, {failed} failed");
            return Err(Error::failed(message));
        }
    }
    let bytes = files * SMALL_BYTES as u64;
    let jobs = PutOptions::default().jobs;
    let phase = |name: &str, took| Measurement::new(name, files, bytes, jobs, took);
    Ok(vec![
        phase("put -r files of 4 KiB", stored.saturating_sub(started)),
        phase("get -r files of 4 KiB", fetched.saturating_sub(stored)),
    ])
}

async fn write_random(env: &Env, path: &PathBuf, size: u64) -> Result<()> {
    let io = |e: std::io::Error| Error::io("write", path, &e);
    let mut file = tokio::fs::File::create(path).await.map_err(io)?;
    let mut piece = vec![0; WRITE_BYTES as usize];
    let mut left = size;
    while left > 0 {
        env.rng.fill(&mut piece);
        let now = left.min(WRITE_BYTES);
        file.write_all(&piece[..now as usize]).await.map_err(io)?;
        left -= now;
    }
    file.sync_all().await.map_err(io)
}

/// Writes the local tree in steps of one file per directory, so that at most one step still runs
/// after cancellation.
async fn write_tree(env: &Env, dir: &Path, files: u64) -> Result<()> {
    tokio::fs::create_dir(dir)
        .await
        .map_err(|e| Error::io("create", dir, &e))?;
    let mut first = 0;
    while first < files {
        let rng = env.rng.clone();
        let dir = dir.to_owned();
        let numbers = first..files.min(first + SMALL_DIRS);
        let written = env.run_blocking(move || write_files(&*rng, &dir, numbers));
        written.await?;
        first += SMALL_DIRS;
    }
    Ok(())
}

fn write_files(rng: &dyn Rng, dir: &Path, numbers: Range<u64>) -> Result<()> {
    let io = |e: std::io::Error| Error::io("write", dir, &e);
    let mut content = vec![0; SMALL_BYTES];
    for number in numbers {
        let sub = dir.join(format!("d{}", number % SMALL_DIRS));
        if number < SMALL_DIRS {
            // Do not create parents: the cleanup may have removed them.
            std::fs::create_dir(&sub).map_err(io)?;
        }
        rng.fill(&mut content);
        std::fs::write(sub.join(format!("f{number}")), &content).map_err(io)?;
    }
    Ok(())
}
