//! `dfs backup verify`: checks that backups can be restored.

use crate::args::transfer::RateFlag;
use crate::backup::repository::KeyFlag;
use crate::output::error::Outcome;
use crate::output::text::{Count, Escaped};
use crate::support::context::Context;
use crate::support::progress::Bar;
use dfs_backup::repository::{VerifyOptions, VerifyReport};
use dfs_core::config::units::human_size;
use dfs_core::error::Error;
use dfs_json::backup::{AffectedPathJson, VerifyJson};

const EXAMPLES: &str = "\
# Read and check everything
dfs backup verify /mnt/backups

# Check only that nothing of the newest backup is missing
dfs backup verify --quick s3://backups/dfs latest";

/// Check that backups can be restored
///
/// Corruption gives exit status 8, with the affected paths. It is recorded in the repository, so that
/// the next backup stores that data again. This also repairs the earlier backups that share the data.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    key: KeyFlag,
    /// Check only the listings and the presence of packs
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    rate: RateFlag,
    /// A local directory or s3://BUCKET/PREFIX
    repo: String,
    /// Only this backup: its id, a unique prefix of it, or `latest`
    id: Option<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let repository = args
        .key
        .repository(cx, &args.repo, args.rate.bwlimit)
        .await?;
    let options = VerifyOptions {
        backup: args.id,
        is_quick: args.quick,
    };
    let bar = Bar::new(cx, false);
    let report = repository.verify(&options, &bar).await;
    bar.finish()?;
    let report = report?;
    print_report(&report, cx)?;
    if report.is_ok {
        return Ok(());
    }
    let error = match report.affected.len() as u64 {
        0 => Error::corrupt("the repository has corrupt files, but no backup is affected")
            .hint("check the storage; `dfs backup prune` replaces them"),
        _ if report
            .corrupt_files
            .iter()
            .any(|file| file.starts_with("backups/")) =>
        {
            Error::corrupt("the manifest of a backup is corrupt or missing")
                .hint("replace the file from a copy, or remove that backup with `dfs backup rm`")
        }
        paths => Error::corrupt(format!(
            "{} cannot be restored",
            Count(paths, "path", "paths")
        ))
        .hint("make a new backup, which repairs what the cluster still has, and verify again"),
    };
    Err(error.at(&args.repo).into())
}

fn print_report(report: &VerifyReport, cx: &Context) -> Outcome {
    if cx.json() {
        let affected = report.affected.iter().map(|(id, path)| AffectedPathJson {
            backup: id.to_string(),
            path,
        });
        return cx.out.json(&VerifyJson {
            ok: report.is_ok,
            backups: report.backups,
            packs: report.packs,
            read_bytes: report.read_bytes,
            affected: affected.collect(),
            corrupt_files: &report.corrupt_files,
        });
    }
    for file in &report.corrupt_files {
        let state = if report.is_ok {
            "corrupt, and a prune will replace it"
        } else {
            "corrupt or missing"
        };
        cx.out.line(format_args!("{file} is {state}"))?;
    }
    for (id, path) in &report.affected {
        let path = Escaped::new(path.as_str(), cx.out.terminal);
        cx.out
            .line(format_args!("backup {id:.12} cannot restore {path}"))?;
    }
    cx.out.line(format_args!(
        "{}: checked {} and {}, read {}",
        if report.is_ok { "ok" } else { "corrupt" },
        Count(report.backups, "backup", "backups"),
        Count(report.packs, "pack", "packs"),
        human_size(report.read_bytes),
    ))
}
