//! `dfs repair --from`: puts lost chunks back from a repository.

use crate::args::transfer::RateFlag;
use crate::backup::repository::KeyFlag;
use crate::output::error::{Failure, Outcome};
use crate::output::text::{Count, Escaped};
use crate::support::context::Context;
use crate::support::progress::Bar;
use dfs_backup::{RepairOptions, RepairReport, repair_chunks};
use dfs_core::config::units::human_size;
use dfs_core::error::Code;
use dfs_json::backup::{RepairedChunksJson, lost_file_json};

/// The options of `dfs repair` that need a repository.
#[derive(clap::Args)]
pub struct FromFlags {
    /// Put lost and offline chunks back from this repository: a local directory or s3://BUCKET/PREFIX
    #[arg(long, value_name = "REPO")]
    pub from: Option<String>,
    #[command(flatten)]
    key: KeyFlag,
    /// Read and verify what --from would put back, but change nothing
    #[arg(short = 'n', long, requires = "from")]
    dry_run: bool,
    /// Number of chunks to put back in parallel
    #[arg(short, long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: u16,
    #[command(flatten)]
    rate: RateFlag,
}

pub async fn run(repo: &str, flags: &FromFlags, cx: &Context) -> Outcome {
    // The limit on reading also bounds what is sent.
    let repository = flags.key.repository(cx, repo, flags.rate.bwlimit).await?;
    let client = cx.connect().await?;
    let options = RepairOptions {
        dry_run: flags.dry_run,
        jobs: flags.jobs.into(),
    };
    let bar = Bar::new(cx, false);
    let report = repair_chunks(&client, &repository, options, &bar).await;
    bar.finish()?;
    let report = report?;
    print_report(&report, flags.dry_run, cx)?;
    if report.omits_files {
        cx.advise("`dfs fsck --quick` lists all unreadable files")?;
    }
    if report.partial > 0 {
        cx.advise(format!(
            "the backups have only parts of {}; `dfs backup restore --overwrite` replaces their files",
            chunks(report.partial)
        ))?;
    }
    if !report.is_complete() {
        return Err(Failure::Reported(Code::Partial));
    }
    cx.advise("corrupt copies that nothing has read yet count as intact; `dfs fsck` finds them")
}

fn print_report(report: &RepairReport, dry_run: bool, cx: &Context) -> Outcome {
    let document = RepairedChunksJson {
        dry_run,
        repaired: report.repaired,
        repaired_bytes: report.repaired_bytes,
        lost: report.lost,
        offline: report.offline,
        failed_shards: report.failed_shards,
        lost_files: report.files.iter().map(lost_file_json).collect(),
        truncated: report.omits_files,
    };
    if !cx.json() {
        for file in &report.files {
            let file = file.to_string();
            let file = Escaped::new(&file, cx.out.terminal);
            cx.out.line(format_args!("unreadable: {file}"))?;
        }
    }
    let verb = if dry_run {
        "dry run: would put back"
    } else {
        "put back"
    };
    let bytes = human_size(report.repaired_bytes);
    let mut summary = format!("{verb} {} ({bytes})", chunks(report.repaired));
    for (count, state) in [(report.lost, "lost"), (report.offline, "offline")] {
        if count > 0 {
            summary += &format!("; {} still {state}", chunks(count));
        }
    }
    cx.show(&document, summary)
}

fn chunks(count: u64) -> Count {
    Count(count, "chunk", "chunks")
}
