//! The `meta` workload: create, stat, list, rename and remove.

use crate::measure::{PhaseLimits, run as measure};
use crate::options::BenchOptions;
use crate::work_dirs::subdirectory;
use bytes::Bytes;
use dfs_client::{Client, ListOptions, OpIds, PutOptions};
use dfs_core::error::{Error, Result};
use dfs_core::limits::KIB;
use dfs_core::types::{DfsPath, Name, Precondition, ReadLevel, Replacement};
use dfs_env::Env;
use dfs_json::admin::Measurement;
use dfs_proto::{Effect, Removal};
use std::sync::Arc;
use std::time::Duration;

const FILES: u64 = 100_000;
const CLIENTS: usize = 128;
/// Number of creates in the single-client phase.
pub(crate) const SINGLE_CLIENT_CREATES: u64 = 2_000;
/// How long to wait for the background purge after `rm -r`.
const PURGE_TIMEOUT: Duration = Duration::from_secs(120);

/// The files of a phase: `top/dN/fM`.
pub(crate) struct Files {
    client: Client,
    dirs: Vec<DfsPath>,
    content: Bytes,
}

impl Files {
    /// Creates `dirs` directories in `top`, for files of `size` random bytes.
    pub(crate) async fn new(
        env: &Env,
        client: &Client,
        top: &DfsPath,
        dirs: usize,
        size: u64,
    ) -> Result<Arc<Files>> {
        let mut content = vec![0; size as usize];
        env.rng.fill(&mut content);
        let mut files = Files {
            client: client.clone(),
            dirs: Vec::new(),
            content: content.into(),
        };
        for at in 0..dirs {
            let dir = subdirectory(client, top, &format!("d{at}")).await?;
            files.dirs.push(dir);
        }
        Ok(Arc::new(files))
    }

    pub(crate) fn path(&self, number: u64) -> Result<DfsPath> {
        let dir = &self.dirs[number as usize % self.dirs.len()];
        dir.join(&Name::parse(&format!("f{number:08}"))?)
    }
}

pub(crate) async fn run(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    top: &DfsPath,
) -> Result<Vec<Measurement>> {
    let clients = options.clients.unwrap_or(CLIENTS).max(1);
    let size = options.size.unwrap_or(KIB);
    let create_limits = PhaseLimits {
        count: options.files.unwrap_or(FILES),
        clients,
        duration: options.duration,
        bytes: size,
    };
    let names_only = PhaseLimits {
        bytes: 0,
        ..create_limits
    };
    let dirs = if options.one_directory { 1 } else { clients };
    let files = Files::new(env, client, top, dirs, size).await?;

    let mut measured = Vec::new();
    let single_client = single_client_files(client, top, &files.content).await?;
    let single_limits = PhaseLimits {
        count: SINGLE_CLIENT_CREATES.min(create_limits.count),
        clients: 1,
        ..create_limits
    };
    measured.push(
        measure(
            env,
            "create, 1 client",
            single_limits,
            creates(single_client),
        )
        .await?,
    );
    let created = measure(env, "create", create_limits, creates(files.clone())).await?;
    let file_count = created.count;
    measured.push(created);

    let stat_limits = PhaseLimits {
        count: file_count.max(1) * 2,
        ..names_only
    };
    let stat = stats(files.clone(), file_count, ReadLevel::Linearizable);
    measured.push(measure(env, "stat, linearizable", stat_limits, stat).await?);
    measured.push(list(env, &files, file_count).await?);

    let renames = files.clone();
    let rename = move |_: usize, number: u64| -> futures::future::BoxFuture<'static, Result<()>> {
        let files = renames.clone();
        Box::pin(async move {
            let from = files.path(number)?;
            let dir = from.parent().expect("a file has a parent");
            let to = dir.join(&Name::parse(&format!("r{number:08}"))?)?;
            let client = &files.client;
            let ids = OpIds::Automatic;
            client
                .fs()
                .rename(&from, &to, Replacement::Never, &ids)
                .await
                .map(drop)
        })
    };
    let rename_limits = PhaseLimits {
        count: file_count / 2,
        ..names_only
    };
    measured.push(measure(env, "rename", rename_limits, rename).await?);
    measured.extend(remove_tree(env, client, top).await?);
    Ok(measured)
}

async fn single_client_files(
    client: &Client,
    top: &DfsPath,
    content: &Bytes,
) -> Result<Arc<Files>> {
    let dirs = vec![subdirectory(client, top, "lone").await?];
    Ok(Arc::new(Files {
        client: client.clone(),
        dirs,
        content: content.clone(),
    }))
}

/// Stats the first `count` files, over and over.
pub(crate) fn stats(
    files: Arc<Files>,
    count: u64,
    level: ReadLevel,
) -> impl Fn(usize, u64) -> futures::future::BoxFuture<'static, Result<()>> {
    move |_, number| {
        let files = files.clone();
        Box::pin(async move {
            let path = files.path(number % count.max(1))?;
            files.client.fs().stat(&path, level).await.map(drop)
        })
    }
}

pub(crate) fn creates(
    files: Arc<Files>,
) -> impl Fn(usize, u64) -> futures::future::BoxFuture<'static, Result<()>> {
    let options = Arc::new(PutOptions::default());
    move |_, number| {
        let files = files.clone();
        let options = options.clone();
        Box::pin(async move {
            let path = files.path(number)?;
            files
                .client
                .files()
                .put_bytes(files.content.clone(), &path, &options)
                .await
                .map(drop)
        })
    }
}

/// Lists every directory once, with attributes.
async fn list(env: &Env, files: &Arc<Files>, file_count: u64) -> Result<Measurement> {
    let started = env.clock.now();
    let mut seen = 0;
    for dir in &files.dirs {
        let options = ListOptions {
            attrs: true,
            ..ListOptions::default()
        };
        let mut pages = files.client.fs().list(dir, options);
        while let Some(page) = pages.next_page().await? {
            seen += page.entries.len() as u64;
        }
    }
    let took = env.clock.now().saturating_sub(started);
    if seen != file_count {
        return Err(Error::failed(format!(
            "list: found {seen} entries, but {file_count} files were created"
        )));
    }
    Ok(Measurement::new("list with attributes", seen, 0, 1, took))
}

/// Removes the tree at `top` with one request, then waits for the background purge.
async fn remove_tree(env: &Env, client: &Client, top: &DfsPath) -> Result<Vec<Measurement>> {
    let started = env.clock.now();
    let ids = OpIds::Automatic;
    let report = client
        .fs()
        .remove(top, Removal::Tree, Precondition::Any, &ids)
        .await?;
    let removed = env.clock.now();
    let mut measured = vec![Measurement::new(
        "remove the tree",
        1,
        0,
        1,
        removed.saturating_sub(started),
    )];
    // The purge starts at once only if the policy keeps no trash, and only administrators see it.
    if report.done.effect != (Effect::Removed { trash_ms: 0 }) || !client.who_am_i().admin {
        return Ok(measured);
    }
    loop {
        let status = client.admin().status().await?;
        // Only administrators see the shards.
        if status.groups.is_empty() {
            return Ok(measured);
        }
        if status.groups.iter().all(|group| group.deletions == 0) {
            break;
        }
        if env.clock.now().saturating_sub(removed) > PURGE_TIMEOUT {
            let waited = PURGE_TIMEOUT.as_secs();
            return Err(Error::failed(format!(
                "the purge did not finish within {waited} s"
            )));
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let took = env.clock.now().saturating_sub(removed);
    measured.push(Measurement::new("cleaned up after it", 1, 0, 1, took));
    Ok(measured)
}
