//! `dfs bucket`: manages S3 buckets, with one file for each sub-verb. `show` renders them.

mod create;
mod get;
mod ls;
mod rm;
mod set;
mod show;

use crate::output::error::Outcome;
use crate::support::context::Context;

/// Create, list, remove and configure S3 buckets
///
/// A bucket is a directory in /s3, so all verbs for files work in it too. If the nodes have another
/// `s3_directory`, set DFS_S3_DIRECTORY to it.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Create(create::Args),
    Ls(ls::Args),
    Get(get::Args),
    Set(set::Args),
    Rm(rm::Args),
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Create(args) => create::run(args, cx).await,
        Verb::Ls(_) => ls::run(cx).await,
        Verb::Get(args) => get::run(args, cx).await,
        Verb::Set(args) => set::run(args, cx).await,
        Verb::Rm(args) => rm::run(args, cx).await,
    }
}
