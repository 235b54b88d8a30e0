//! `dfs gc`: shows or triggers the purge of deleted entries.

use crate::output::error::Outcome;
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use serde::Serialize;

const EXAMPLES: &str = "\
# Show how many deletions are waiting
dfs gc

# Purge them now; they can no longer be undeleted
dfs gc --now";

/// Show the deletions that wait to be purged, or purge them now
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Purge now instead of after the grace period; purged entries cannot be undeleted
    #[arg(long)]
    now: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

#[derive(Serialize)]
struct GcJson {
    /// Deletions whose records are not purged yet.
    left: u64,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let action = "purge the removed files of all users, so that they cannot be undeleted";
    if args.now && !args.confirm.allow(cx, action).await? {
        return Ok(());
    }
    let left = client.gc(args.now).await?;
    if cx.json() {
        return cx.out.json(&GcJson { left });
    }
    cx.out.line(format_args!(
        "{} left to purge",
        Count(left, "deletion", "deletions")
    ))
}
