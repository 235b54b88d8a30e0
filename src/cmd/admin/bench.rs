//! `dfs bench`: runs a benchmark workload and prints one result row per phase.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::support::context::Context;
use crate::support::runtime::shutdown::interrupted;
use crate::support::runtime::signals::stop_signal;
use clap::ValueEnum;
use dfs_core::config::units::{parse_duration, parse_size};
use dfs_core::types::DfsPath;
use dfs_json::admin::Measurement;
use dfs_loadgen::{BenchOptions, Workload};
use std::path::PathBuf;
use std::time::Duration;

const EXAMPLES: &str = "\
# Measure data and metadata performance, at most 10 seconds per phase
dfs bench --duration 10s

# Measure metadata operations on 10,000 files with 32 concurrent requests
dfs bench meta --files 10000 --clients 32

# Measure throughput with a 4 GiB file
dfs bench data --size 4GiB";

/// Benchmark the cluster
///
/// The benchmark works in its own directory, `/dfs-bench-…`, and removes it at the end. The space
/// is freed after the cluster's grace period, or earlier with `dfs gc --now`.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Workload: file contents (data), metadata operations (meta), both (mixed), operations
    /// across shards (shards; administrators only), or locks, watches and read levels (sharing)
    #[arg(value_enum, default_value = "mixed")]
    workload: WorkloadArg,
    /// File size: of the large file in `data` [default: 1GiB], of each file in `meta` and
    /// `sharing` [default: 1KiB], of the files created in `shards` [default: 0]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    size: Option<u64>,
    /// Number of files: in `meta` [default: 100000], in the tree of `data` and the large directory
    /// of `shards` [default: 20000], in each phase of `sharing` [default: 30000]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    files: Option<u64>,
    /// Number of concurrent requests [default: 128 for `meta`, 16 for `data`, 64 for the others]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=4096))]
    clients: Option<u32>,
    /// Stop each phase after this time, such as 30s
    #[arg(long, value_name = "D", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// In `meta`, put all files in one directory instead of one directory per client
    #[arg(long)]
    one_directory: bool,
    /// Remote directory in which the benchmark creates its own; you must be able to write there
    #[arg(long, value_name = "PATH", default_value = "/", value_parser = paths::remote())]
    dir: String,
    /// Directory for temporary local files [default: the system's temporary directory]
    #[arg(long, value_name = "DIR", value_parser = paths::local())]
    scratch: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
enum WorkloadArg {
    Data,
    Meta,
    Mixed,
    Shards,
    Sharing,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let options = BenchOptions {
        workload: match args.workload {
            WorkloadArg::Data => Workload::Data,
            WorkloadArg::Meta => Workload::Meta,
            WorkloadArg::Mixed => Workload::Mixed,
            WorkloadArg::Shards => Workload::Shards,
            WorkloadArg::Sharing => Workload::Sharing,
        },
        size: args.size,
        files: args.files,
        clients: args.clients.map(|clients| clients as usize),
        duration: args.duration,
        one_directory: args.one_directory,
        dir: DfsPath::parse(&args.dir)?,
        scratch: args.scratch.unwrap_or_else(std::env::temp_dir),
    };
    let stop = stop_signal();
    tokio::pin!(stop);
    let client = tokio::select! {
        biased;
        () = &mut stop => return Err(interrupted(None).into()),
        client = cx.connect() => client?,
    };
    let measured = dfs_loadgen::run(&cx.env, &client, &options, stop).await?;
    if cx.json() {
        return cx.out.json(&measured);
    }
    cx.out.line(format_args!(
        "{:<24} {:>9} {:>9} {:>11} {:>9} {:>9} {:>9} {:>9}",
        "PHASE", "COUNT", "SECONDS", "PER SECOND", "MiB/S", "P50 MS", "P99 MS", "MAX MS"
    ))?;
    for phase in &measured {
        show(cx, phase)?;
    }
    Ok(())
}

fn show(cx: &Context, phase: &Measurement) -> Outcome {
    let head = format!(
        "{:<24} {:>9} {:>9.3} {:>11.1} {:>9.1}",
        phase.phase, phase.count, phase.seconds, phase.per_second, phase.mib_per_second
    );
    match phase.latency {
        Some(l) => cx.out.line(format_args!(
            "{head} {:>9.3} {:>9.3} {:>9.3}",
            l.p50_ms, l.p99_ms, l.max_ms
        )),
        None => cx.out.line(head),
    }
}
