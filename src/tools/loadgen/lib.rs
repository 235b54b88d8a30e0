//! `dfs bench`: measures a cluster through the client library, as an application would load it.
//! Called by `cmd`. Works in its own directory, `/dfs-bench-…`, and always removes that directory
//! and its local files at the end.
//!
//! The clients are tasks of one process that share one `Client`. Each request is timed from call to
//! response, including retries; a failed request ends the benchmark with its error. The removed
//! files occupy space until the cluster's grace period expires (`dfs gc --now` frees it at once).
//!
//! `data`, `meta`, `shards` and `sharing` are the workloads, which `options` selects. `measure` runs
//! and times one phase, and `work_dirs` removes what the workloads created.

mod data;
mod measure;
mod meta;
mod options;
mod shards;
mod sharing;
mod work_dirs;

pub use options::{BenchOptions, Workload};

use crate::work_dirs::{WorkDirs, clean_up, subdirectory, with_leftovers};
use dfs_client::{Client, OpIds};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::Name;
use dfs_env::Env;
use dfs_json::admin::Measurement;

/// Runs a workload until it completes or `stop` resolves, and returns one result per phase, in the
/// order run. Removes the local and remote files that it created before it returns.
///
/// # Errors
/// The error of the first failed request, prefixed with its phase; `interrupted` after `stop`. If
/// the cleanup fails, the error names the leftovers and how to remove them.
pub async fn run(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    stop: impl Future<Output = ()>,
) -> Result<Vec<Measurement>> {
    let name = format!("dfs-bench-{:016x}", env.rng.u64());
    let dirs = WorkDirs {
        top: options.dir.join(&Name::parse(&name)?)?,
        scratch: options.scratch.join(&name),
    };
    // Not cancellable: a cancelled mkdir could still be applied after the cleanup.
    let ids = OpIds::Automatic;
    client.fs().mkdir(&dirs.top, 0o755, false, &ids).await?;
    let measured = tokio::select! {
        biased;
        () = stop => Err(Error::new(Code::Interrupted, "interrupted")
            .hint("the results were discarded; run the benchmark again")),
        measured = run_phases(env, client, options, &dirs) => measured,
    };
    let left = clean_up(client, &dirs).await;
    with_leftovers(measured, &left)
}

async fn run_phases(
    env: &Env,
    client: &Client,
    options: &BenchOptions,
    dirs: &WorkDirs,
) -> Result<Vec<Measurement>> {
    let mut measured = Vec::new();
    if options.workload == Workload::Shards {
        return shards::run(env, client, options, &dirs.top).await;
    }
    if options.workload == Workload::Sharing {
        return sharing::run(env, client, options, &dirs.top).await;
    }
    if options.workload != Workload::Data {
        let names = subdirectory(client, &dirs.top, "names").await?;
        measured.extend(meta::run(env, client, options, &names).await?);
    }
    if options.workload != Workload::Meta {
        measured.extend(data::run(env, client, options, dirs).await?);
    }
    Ok(measured)
}
