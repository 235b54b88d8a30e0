//! `dfs snapshot rm`: removes snapshots.

use crate::args::paths;
use crate::output::error::{Failure, Outcome};
use crate::output::text::Count;
use crate::snapshot::shared::{OpIdFlag, listings, oldest_first};
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::items::Items;
use dfs_client::{AccountNames, Client, OpIds, SnapshotReport};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Name};
use dfs_json::SnapshotJson;

const EXAMPLES: &str = "\
# Remove one snapshot
dfs snapshot rm /projects before-cleanup

# Count the snapshots in a tree, then remove them
dfs snapshot rm -r --all -n /projects
dfs snapshot rm -r --all /projects";

/// Remove snapshots for good
///
/// Garbage collection then frees the space that only they held.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    // A repeated `--all` would remove the snapshots created since, so it cannot honour an id.
    /// Remove all snapshots of the directory
    #[arg(long, conflicts_with_all = ["names", "op_id"])]
    all: bool,
    /// With --all, include the directories below
    #[arg(short, long, conflicts_with = "names")]
    recursive: bool,
    /// Also remove snapshots that a running command holds, or that a mirror needs for its next run
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    op: OpIdFlag,
    /// Remote directory
    #[arg(value_parser = paths::remote())]
    path: String,
    /// Names of its snapshots
    #[arg(value_name = "NAME", required_unless_present = "all")]
    names: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let dir = DfsPath::parse(&args.path)?;
    let names = args.names.iter().map(|name| Name::parse(name));
    let names = names.collect::<Result<Vec<_>>>()?;
    let client = cx.connect().await?;
    if args.all {
        return remove_all(&args, cx, &client, &dir).await;
    }
    if args.confirm.dry_run {
        for name in &names {
            client.snapshots().get(&dir, name).await?;
        }
    }
    let action = format!(
        "remove {} of {dir} for good ({})",
        count(names.len()),
        args.names.join(", ")
    );
    if !args.confirm.allow(cx, &action).await? {
        return Ok(());
    }
    let accounts = client.fs().all_account_names().await?;
    let mut items = Items::new(names.len(), cx);
    for (index, name) in (0..).zip(&names) {
        let ids = match names.len() {
            1 => args.op.ids(),
            _ => args.op.ids().part(index),
        };
        let removed = client
            .snapshots()
            .remove(&dir, name, args.force, &ids)
            .await;
        if let Some(removed) = items.record(removed.map_err(Failure::from))? {
            show(cx, &dir, &removed, &accounts)?;
        }
    }
    items.finish()
}

async fn remove_all(args: &Args, cx: &Context, client: &Client, top: &DfsPath) -> Outcome {
    let snapshots = oldest_first(listings(client, top, args.recursive).await?);
    if snapshots.is_empty() && !args.confirm.dry_run {
        return Ok(());
    }
    let place = if args.recursive { "at and below" } else { "of" };
    let action = format!("remove {} {place} {top} for good", count(snapshots.len()));
    if !args.confirm.allow(cx, &action).await? {
        return Ok(());
    }
    let accounts = client.fs().all_account_names().await?;
    let mut items = Items::new(snapshots.len(), cx);
    for (dir, snapshot) in &snapshots {
        let removed = client
            .snapshots()
            .remove_listed(dir, snapshot, args.force, &OpIds::Automatic)
            .await;
        let removed = match removed {
            // Its schedule or its backup may have removed it meanwhile.
            Err(error) if error.is(Reason::NoSuchSnapshot) => Ok(None),
            removed => removed.map(Some).map_err(Failure::from),
        };
        if let Some(removed) = items.record(removed)?.flatten() {
            show(cx, dir, &removed, &accounts)?;
        }
    }
    items.finish()
}

fn count(snapshots: usize) -> String {
    Count(snapshots as u64, "snapshot", "snapshots").to_string()
}

fn show(cx: &Context, dir: &DfsPath, removed: &SnapshotReport, names: &AccountNames) -> Outcome {
    cx.note_op(&removed.path, &removed.op_id);
    if !cx.json() {
        return Ok(());
    }
    let document = SnapshotJson::new(dir, &removed.snapshot, names);
    cx.out.json(&document.with_op_id(&removed.op_id))
}
