//! The flags and listings that several snapshot verbs share.

use crate::output::error::{Failure, Outcome, report};
use crate::output::text::Escaped;
use crate::support::context::Context;
use dfs_client::{ApplyOptions, Client, DirSnapshots, OpIds, SnapshotInfo};
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, Name};
use std::collections::BTreeMap;

/// `--op-id` without `--lock-token`, because no lock covers a snapshot.
#[derive(clap::Args)]
pub struct OpIdFlag {
    /// Operation id for safe retries: if the same user repeats it within an hour, the operation is
    /// applied only once
    #[arg(long, value_name = "ID")]
    op_id: Option<String>,
}

impl OpIdFlag {
    pub fn ids(&self) -> OpIds {
        OpIds::from_flag(self.op_id.clone())
    }
}

/// `--jobs` of a clone, a rollback, a mirror or `policy apply`.
#[derive(clap::Args)]
pub struct JobsFlag {
    /// Number of large files, or batches of small ones, to write in parallel
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
}

impl JobsFlag {
    /// Returns the options of the command, and sets its hint for an interruption.
    pub fn options(&self, cx: &Context, dry_run: bool) -> ApplyOptions {
        cx.interrupt_hint
            .get_or_init(|| "run the same command again to complete it");
        let defaults = ApplyOptions::default();
        ApplyOptions {
            dry_run,
            jobs: self.jobs.map_or(defaults.jobs, usize::from),
            window_bytes: cx.window_bytes(),
            ..defaults
        }
    }
}

/// Prints `text` and the path of a snapshot, if there is one and `--quiet` is not set.
pub fn show_snapshot(cx: &Context, text: &str, dir: &DfsPath, name: Option<&Name>) -> Outcome {
    let Some(name) = name.filter(|_| !cx.quiet()) else {
        return Ok(());
    };
    let path = dir.snapshot(name)?;
    let path = Escaped::new(path.as_str(), cx.out.terminal);
    cx.out.line(format_args!("{text} {path}"))
}

/// Returns the listing of a directory, and with `recursive` those of the directories below it.
pub async fn listings(
    client: &Client,
    dir: &DfsPath,
    recursive: bool,
) -> Result<BTreeMap<DfsPath, DirSnapshots>> {
    if recursive {
        return client.snapshots().list_tree(dir).await;
    }
    Ok([(dir.clone(), client.snapshots().list(dir).await?)].into())
}

/// Like [`listings`], but reports each shard below `dir` that fails, and goes on. Also returns the
/// outcome of the command.
pub async fn available_listings(
    cx: &Context,
    client: &Client,
    dir: &DfsPath,
    recursive: bool,
) -> Result<(BTreeMap<DfsPath, DirSnapshots>, Outcome)> {
    let mut failures = Vec::new();
    let dirs = if recursive {
        client
            .snapshots()
            .list_available(dir, &mut failures)
            .await?
    } else {
        listings(client, dir, false).await?
    };
    let mut outcome = Ok(());
    for error in &failures {
        report(error, cx.json());
        outcome = Err(Failure::Reported(Code::Partial));
    }
    Ok((dirs, outcome))
}

/// Returns the snapshots of all listings with their directories, oldest first.
pub fn oldest_first(listings: BTreeMap<DfsPath, DirSnapshots>) -> Vec<(DfsPath, SnapshotInfo)> {
    // The order within one listing is exact, even if a clock has been set back.
    let needs_sort = listings.len() > 1;
    let mut all = Vec::new();
    for (dir, listing) in listings {
        all.extend(listing.snapshots.into_iter().map(|it| (dir.clone(), it)));
    }
    if needs_sort {
        all.sort_by_key(|(_, snapshot)| snapshot.attrs.created);
    }
    all
}
