//! `dfs fsck`: runs the read-only consistency check and prints its report.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::text::{Count, Escaped};
use crate::support::context::Context;
use dfs_core::config::units::human_size;
use dfs_core::error::Error;
use dfs_core::types::DfsPath;
use dfs_json::admin::FsckJson;
use dfs_proto::FsckReport;

const EXAMPLES: &str = "\
# Check the metadata and verify the stored data
dfs fsck

# Check only the metadata, of the shard that contains /photos
dfs fsck --quick /photos";

/// Check metadata and stored data for corruption
///
/// Checks the metadata, the chunk references and the stored data, and names each affected file with
/// its version. It also compares the replicas of each shard. It changes no file; nodes replace the
/// corrupt copies that it finds, and a replica that differs from a majority. Exits with status 8 if
/// it finds a problem.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Skip reading and verifying the stored data
    #[arg(long)]
    quick: bool,
    /// Any path in the shard to check; `/` checks all shards
    #[arg(value_name = "PATH", default_value = "/", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect().await?;
    let report = client
        .admin()
        .fsck(&path, !args.quick)
        .await
        .map_err(|e| e.at(&path))?;
    show(cx, &path, &report)?;
    let problems = u64::try_from(report.problems.len()).unwrap_or(u64::MAX);
    if problems == 0 {
        return Ok(());
    }
    let count = Count(problems, "problem", "problems");
    Err(Error::corrupt(format!("{count} found"))
        .at(&path)
        .hint(
            "start any nodes that are down; what another node still has is repaired from it (`dfs \
             scrub --now` starts that for metadata); if a file's chunk stays missing while all \
             nodes are up, run `dfs repair --from REPO` with a backup, put the file again, restore an \
             older version, or remove it; if replicas differ, `dfs status` says what to do",
        )
        .into())
}

fn show(cx: &Context, path: &DfsPath, report: &FsckReport) -> Outcome {
    if cx.json() {
        return cx.out.json(&FsckJson(path, report));
    }
    for problem in &report.problems {
        cx.out.line(Escaped::always(problem))?;
    }
    let dirs = Count(report.dirs, "directory", "directories");
    let files = Count(report.files, "file", "files");
    let versions = Count(report.versions, "old version", "old versions");
    let references = Count(report.references, "reference", "references");
    let chunks = Count(report.chunks, "chunk", "chunks");
    let size = human_size(report.chunk_bytes);
    cx.out.line(format_args!(
        "checked {dirs}, {files}, {versions}, {references}, {chunks} ({size})"
    ))
}
