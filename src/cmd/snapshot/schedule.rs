//! `dfs snapshot schedule`: sets, lists and removes snapshot schedules.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::snapshot::shared::{OpIdFlag, available_listings};
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use dfs_core::config::units::{exact_duration, parse_duration};
use dfs_core::types::DfsPath;
use dfs_json::{ScheduleJson, SchedulesJson, Time};
use std::time::Duration;

const SET_EXAMPLES: &str = "\
# Keep hourly snapshots for a day, and daily ones for a month
dfs snapshot schedule set /projects --every 1h --keep 24
dfs snapshot schedule set /projects --every 1d --keep 30";

const LS_EXAMPLES: &str = "\
# List all schedules
dfs snapshot schedule ls -r /";

const RM_EXAMPLES: &str = "\
# Stop the hourly snapshots
dfs snapshot schedule rm /projects --every 1h";

/// Have the cluster take snapshots regularly
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Add a schedule, or replace the one with this interval
    ///
    /// Its snapshots are named auto-DUR-TIME. After each new one, it removes its oldest ones beyond
    /// --keep. It never removes other snapshots. A directory has at most 8 schedules.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        /// Time between snapshots, at least 1s
        #[arg(long, value_name = "DUR", value_parser = parse_duration)]
        every: Duration,
        /// Number of snapshots to keep, 1 to 1024
        #[arg(long, value_name = "N")]
        keep: u32,
        #[command(flatten)]
        op: OpIdFlag,
        /// Remote directory
        #[arg(value_parser = paths::remote())]
        path: String,
    },
    /// List schedules, with their last and next snapshot
    #[command(after_help = LS_EXAMPLES)]
    Ls {
        /// Include the schedules of the directories below
        #[arg(short, long)]
        recursive: bool,
        /// Remote directory
        #[arg(value_parser = paths::remote())]
        path: String,
    },
    /// Remove the schedules of a directory, and keep their snapshots
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        /// Only the schedule with this interval
        #[arg(long, value_name = "DUR", value_parser = parse_duration)]
        every: Option<Duration>,
        #[command(flatten)]
        op: OpIdFlag,
        /// Remote directory
        #[arg(value_parser = paths::remote())]
        path: String,
    },
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Set {
            every,
            keep,
            op,
            path,
        } => {
            let dir = DfsPath::parse(&path)?;
            let client = cx.connect().await?;
            let changed = client
                .snapshots()
                .set_schedule(&dir, every, keep, &op.ids())
                .await?;
            show_changed(cx, &dir, None, &changed)
        }
        Verb::Ls { recursive, path } => list(cx, &DfsPath::parse(&path)?, recursive).await,
        Verb::Rm { every, op, path } => {
            let dir = DfsPath::parse(&path)?;
            let client = cx.connect().await?;
            let changed = client
                .snapshots()
                .remove_schedule(&dir, every, &op.ids())
                .await?;
            show_changed(cx, &dir, None, &changed)
        }
    }
}

async fn list(cx: &Context, top: &DfsPath, recursive: bool) -> Outcome {
    let client = cx.connect().await?;
    let (dirs, outcome) = available_listings(cx, &client, top, recursive).await?;
    let schedules = dirs
        .iter()
        .flat_map(|(dir, listing)| listing.schedules.iter().map(move |it| (dir, it)));
    if cx.json() {
        let documents = schedules.map(|(dir, schedule)| ScheduleJson::new(dir, schedule));
        let schedules = documents.collect();
        return cx.out.json(&SchedulesJson { schedules }).and(outcome);
    }
    let time = |at| Time::human(at).to_string();
    let mut table = Table::new(&["PATH", "EVERY", "KEEP", "LAST", "NEXT", "ERROR"]);
    for (dir, schedule) in schedules {
        table.row(vec![
            dir.to_string(),
            exact_duration(Duration::from_millis(schedule.every_ms)),
            schedule.keep.to_string(),
            schedule.last.map_or_else(|| "never".to_owned(), time),
            time(schedule.next),
            schedule.error.clone().unwrap_or_default(),
        ]);
    }
    cx.out.text(table).and(outcome)
}
