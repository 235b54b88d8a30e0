//! `dfs ceiling`: limits what users may choose below a directory.

use crate::args::globals::{OpFlag, ReadFlag};
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::policy::render_policy;
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use dfs_core::error::Error;
use dfs_core::types::{Ceilings, DfsPath};
use dfs_json::admin::policy::{PolicyJson, ceilings};
use dfs_json::values::parse_ms;

const SET_EXAMPLES: &str = "\
# Let no tenant store what an administrator cannot erase
dfs ceiling set /s3 --no-compliance --max-retention 90d

# Limit the trash of all homes, and remove the other ceilings of /home
dfs ceiling set /home --max-trash 7d --reset";

const GET_EXAMPLES: &str = "\
# Show the ceilings of a bucket, and where each comes from
dfs ceiling get /s3/logs";

const RM_EXAMPLES: &str = "\
# Remove all ceilings that /home sets
dfs ceiling rm /home";

/// Limit the settings that users may choose below a directory
///
/// Only administrators change ceilings. Those of all ancestors apply, and the strictest counts.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Set ceilings for a directory and everything below it
    ///
    /// Existing trash, retentions and snapshots stay. Where a default retention is above a ceiling,
    /// writes fail until one of the two is changed.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        #[command(flatten)]
        limits: Limits,
        /// Remove every ceiling of the directory that this command does not give
        #[arg(long)]
        reset: bool,
        #[command(flatten)]
        op: OpFlag,
        /// Remote directory
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    /// Show the ceilings that apply at a path, and where each comes from
    #[command(after_help = GET_EXAMPLES)]
    Get {
        #[command(flatten)]
        read: ReadFlag,
        /// Remote directory or file
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    /// Remove the ceilings of a directory
    #[command(after_help = RM_EXAMPLES)]
    Rm {
        #[command(flatten)]
        op: OpFlag,
        /// Remote directory
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
}

#[derive(clap::Args)]
struct Limits {
    /// Keep removed entries in the trash for at most this long
    #[arg(long, value_name = "DUR", value_parser = parse_ms)]
    max_trash: Option<u64>,
    /// Reject retentions that are longer than this
    #[arg(long, value_name = "DUR", value_parser = parse_ms)]
    max_retention: Option<u64>,
    /// Reject retentions in compliance mode
    #[arg(long)]
    no_compliance: bool,
    /// Let public bucket policies and S3 ACLs grant nothing
    #[arg(long)]
    no_public_access: bool,
    /// Let only administrators create and schedule snapshots
    #[arg(long)]
    no_snapshots: bool,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Set {
            limits,
            reset,
            op,
            path,
        } => {
            let set = Ceilings {
                trash_ms_max: limits.max_trash,
                retention_ms_max: limits.max_retention,
                forbids_compliance: limits.no_compliance,
                forbids_public_access: limits.no_public_access,
                forbids_snapshots: limits.no_snapshots,
            };
            if set == Ceilings::NONE {
                let error = Error::usage("no ceiling was given");
                return Err(error.hint("`dfs ceiling set --help` lists them").into());
            }
            change(cx, &op, &path, set, reset).await
        }
        Verb::Rm { op, path } => change(cx, &op, &path, Ceilings::NONE, true).await,
        Verb::Get { read, path } => {
            let path = DfsPath::parse(&path)?;
            let client = cx.connect().await?;
            let policies = client.fs().policies(&path, read.level()).await?;
            let found = ceilings(&policies);
            if cx.json() {
                return cx.out.json(&PolicyJson::new(&path, &found));
            }
            cx.out.text(render_policy(&found))
        }
    }
}

async fn change(cx: &Context, op: &OpFlag, path: &str, set: Ceilings, reset: bool) -> Outcome {
    let path = DfsPath::parse(path)?;
    let client = cx.connect_to_change(&op.lock, [&path]).await?;
    let changed = client
        .fs()
        .set_ceilings(&path, set, reset, &op.single())
        .await?;
    show_changed(cx, &path, None, &changed)
}
