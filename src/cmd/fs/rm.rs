//! `dfs rm`: removes files and directories.

use crate::args::etag::IfMatch;
use crate::args::globals::OpFlag;
use crate::output::error::Outcome;
use crate::support::changes::{Change, Sender};
use crate::support::context::Context;
use crate::support::expand::expand_targets;
use crate::support::items::parse_paths;
use dfs_core::error::{Error, Reason};
use dfs_core::types::Precondition;
use dfs_json::values::removal;
use dfs_proto::Op;

const EXAMPLES: &str = "\
# Remove the files that match a pattern; the quotes keep it from the shell
dfs rm '/docs/*-draft.pdf'

# Remove a directory and everything in it
dfs rm -r /backups/photos

# Remove a file only if it is still the version that `dfs stat` showed
dfs rm --if-match 3-1042 /app/config.toml

# Erase a file with all its versions
dfs rm --purge /app/secret.key";

/// Remove files and directories
///
/// A directory and its contents are removed in one step, however large they are, if you own all its
/// directories or are an administrator. Otherwise the entries are removed one by one, as far as
/// their permissions allow. `dfs undelete` restores removed entries while they are in the trash. A
/// symbolic link is removed itself.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Remove directories and their contents
    #[arg(short, long)]
    recursive: bool,
    /// Ignore paths that do not exist
    #[arg(short, long)]
    force: bool,
    /// Bypass the trash: erase the entries with their old versions, so that they cannot be
    /// undeleted. To erase what is in the trash already, undelete it first
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    if_match: IfMatch,
    #[command(flatten)]
    op: OpFlag,
    /// Remote files, directories or quoted patterns
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let (paths, etag) = (parse_paths(&args.paths)?, args.if_match.etag);
    let client = cx.connect_to_change(&args.op.lock, &paths).await?;
    let paths = expand_targets(cx, &client, &paths, &args.op.single()).await?;
    let changes = paths.into_iter().map(|path| {
        Change::at(path, |path| Op::Remove {
            path,
            what: removal(args.recursive, etag),
            precondition: etag.map_or(Precondition::Any, Precondition::Matches),
            purge: args.purge,
        })
    });
    let mut sender = Sender::new(cx, &client, &args.op);
    sender.ignore_missing = args.force;
    sender.hint = if args.purge { purge_hint } else { hint };
    sender.send_all(changes).await
}

fn hint(mut error: Error) -> Error {
    match error.reason {
        Some(Reason::IsDir) => error.hint = Some("omit --if-match: only a file has an ETag".into()),
        // Its hint is for writers.
        Some(Reason::ExpectedFileGone) => error.hint = None,
        _ => {}
    }
    error
}

fn purge_hint(mut error: Error) -> Error {
    if error.reason == Some(Reason::NoSuchEntry) {
        error.hint = Some("if it is in the trash, `dfs undelete` it and then purge it".into());
    }
    hint(error)
}
