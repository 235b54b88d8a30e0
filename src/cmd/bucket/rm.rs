//! `dfs bucket rm`: removes an empty bucket.

use crate::args::bucket::BucketOperand;
use crate::args::globals::OpFlag;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use dfs_core::error::Reason;
use dfs_gateway_server::bucket::wait_for_leases;

const EXAMPLES: &str = "\
# Remove the bucket /s3/photos if it has no objects
dfs bucket rm photos";

/// Remove an empty bucket
///
/// If it has objects, versions, delete markers or snapshots, the exit status is 4. The bucket goes to the
/// trash, and `dfs undelete /s3/BUCKET` brings it back with all settings but its notification rules.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    op: OpFlag,
    #[command(flatten)]
    bucket: BucketOperand,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = args.bucket.path(&cx.config)?;
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let removed = client
        .objects()
        .delete_bucket(&path, &args.op.single())
        .await;
    let removed = removed.map_err(|error| match error.reason {
        Some(Reason::NotEmpty { .. }) => replace_hint(
            error,
            &format!("to remove it with its objects, run `dfs rm -r {path}`; add --purge if it is versioned"),
        ),
        _ => error,
    })?;
    // Its documents must not apply to the next bucket of this name.
    wait_for_leases().await;
    show_changed(cx, &path, None, &removed)
}
