//! `dfs snapshot ls`: lists snapshots.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::snapshot::shared::{available_listings, oldest_first};
use crate::support::context::Context;
use dfs_core::config::units::human_size;
use dfs_core::types::DfsPath;
use dfs_json::{SnapshotJson, SnapshotsJson, Time};

const EXAMPLES: &str = "\
# List the snapshots of a directory
dfs snapshot ls /projects

# List all snapshots
dfs snapshot ls -r /";

/// List snapshots, oldest first
///
/// SIZE is the total size of a snapshot's files. `dfs df` shows the space that only snapshots hold.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Include the snapshots of the directories below
    #[arg(short, long)]
    recursive: bool,
    /// Remote directory
    #[arg(value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect().await?;
    let (dirs, outcome) = available_listings(cx, &client, &path, args.recursive).await?;
    let snapshots = oldest_first(dirs);
    let names = client.fs().all_account_names().await?;
    if cx.json() {
        let documents = snapshots
            .iter()
            .map(|(dir, snapshot)| SnapshotJson::new(dir, snapshot, &names));
        cx.out.json(&SnapshotsJson {
            path: &path,
            snapshots: documents.collect(),
        })?;
        return outcome;
    }
    let mut table = Table::new(&[
        "PATH", "NAME", "CREATED", "AUTHOR", "ORIGIN", "ENTRIES", "SIZE",
    ]);
    for (dir, snapshot) in snapshots {
        let attrs = snapshot.attrs;
        table.row(vec![
            dir.to_string(),
            snapshot.name.to_string(),
            Time::human(attrs.created).to_string(),
            names.user(attrs.author).into_owned(),
            attrs.origin.as_str().to_owned(),
            attrs.entries.to_string(),
            human_size(attrs.bytes),
        ]);
    }
    cx.out.text(table).and(outcome)
}
