//! `dfs snapshot` and `dfs mirror`, with one file per verb. `shared` has what several of them use.

mod clone;
mod create;
mod diff;
mod ls;
pub mod mirror;
mod rm;
mod rollback;
mod schedule;
pub mod shared;
mod unmonitor;

use crate::output::error::Outcome;
use crate::support::context::Context;

/// Create, list and use read-only snapshots of directories
///
/// A snapshot shows a directory at one point in time, and nothing changes it later. Read it like any
/// other path, below DIR/.snap/NAME. It shares all unchanged data with the live tree.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    Create(create::Args),
    Ls(ls::Args),
    Rm(rm::Args),
    Diff(diff::Args),
    Clone(clone::Args),
    Rollback(rollback::Args),
    Schedule(schedule::Args),
    Unmonitor(unmonitor::Args),
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        Verb::Create(args) => create::run(args, cx).await,
        Verb::Ls(args) => ls::run(args, cx).await,
        Verb::Rm(args) => rm::run(args, cx).await,
        Verb::Diff(args) => diff::run(args, cx).await,
        Verb::Clone(args) => clone::run(args, cx).await,
        Verb::Rollback(args) => rollback::run(args, cx).await,
        Verb::Schedule(args) => schedule::run(args, cx).await,
        Verb::Unmonitor(args) => unmonitor::run(args, cx).await,
    }
}
