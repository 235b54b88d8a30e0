//! `dfs cp`: copies files and trees within the cluster, by reference.

use crate::args::globals::OpFlag;
use crate::args::operands;
use crate::args::paths;
use crate::args::targets::{self, Plan, SourceOperand, Target};
use crate::args::transfer::ConditionFlags;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::Context;
use crate::support::operands::expand::expand_sources;
use crate::support::operands::items::{Items, parse_paths, with_op_markers};
use crate::support::operands::remote::{ensure_parent, make_dir, plan_for, probe, write_or_replay};
use crate::support::progress::Bar;
use crate::support::transfer::{show_dry_run, show_put, show_tree, tree_outcome};
use dfs_client::{Client, NotKept, PutOptions};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind, ReadLevel};

const EXAMPLES: &str = "\
# Copy a file
dfs cp /docs/report.pdf /docs/report-draft.pdf

# Copy a tree into the directory /backups, with its times and owners
dfs cp -r -a /photos /backups/";

/// Copy files and directories within the cluster
///
/// If DST ends in `/`, the sources go into that directory, which is created if it is missing.
/// Otherwise a directory is copied as DST, and merged into it if it exists; a file goes into DST if
/// that is a directory. An existing file is replaced only with --overwrite or --if-match.
///
/// A copy shares its data with the original, and keeps symbolic links, modes and extended
/// attributes. A recursive copy is not a snapshot: each entry is copied as it is when the copy
/// reaches it. To resume an interrupted one, run it again with the --op-id shown in the error
/// message.
/// Only data that survives fewer failures than the target's policy demands is stored again.
#[derive(clap::Args)]
#[command(override_usage = "dfs cp [OPTIONS] <SRC>... <DST>", after_help = EXAMPLES)]
pub struct Args {
    /// Copy directories and their contents
    #[arg(short, long)]
    recursive: bool,
    /// Also keep modification times, owners, set-id bits, S3 ETags, special files and hard links, where permitted
    #[arg(short, long)]
    archive: bool,
    #[command(flatten)]
    condition: ConditionFlags,
    /// Print the changes, but make none
    #[arg(short = 'n', long, conflicts_with_all = ["if_match", "op_id"])]
    dry_run: bool,
    #[command(flatten)]
    op: OpFlag,
    /// Remote source paths or quoted patterns, followed by the destination
    #[arg(value_name = "SRC… DST", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let (froms, typed) = operands::split(args.paths.clone(), "DST")?;
    let froms = parse_paths(&froms)?;
    let to = DfsPath::parse(&typed)?;
    let root = if args.recursive && !args.dry_run {
        cx.resumable_op(&args.op)
    } else {
        args.op.clone()
    };
    let client = cx.connect_to_change(&args.op.lock, [&to]).await?;
    let froms = expand_sources(cx, &client, &froms, &root.single()).await?;
    let count = froms.len();
    let mut options = PutOptions {
        overwrite: args.condition.overwrite(count)?,
        archive: args.archive,
        dry_run: args.dry_run,
        ..PutOptions::default()
    };
    let (sources, plan) = prepare(&client, &args, &froms, &typed, &to).await?;
    if args.dry_run {
        ensure_parent(&client, &to).await?;
        let mut items = Items::new(count, cx);
        for ((from, source), to) in froms.iter().zip(&sources).zip(&plan.paths) {
            items.record(dry_run(cx, &client, (from, source), to, &options).await)?;
        }
        return items.finish();
    }
    if let ([from], false) = (&froms[..], sources[0].is_dir) {
        options.root_op = root.single();
        let copy = async |path: &DfsPath| copy_file(cx, &client, from, path, &options).await;
        return write_or_replay(&plan.paths[0], &to, from.name(), copy).await;
    }
    let steps = async {
        let mut items = Items::new(count, cx);
        for (index, (from, to)) in froms.iter().zip(&plan.paths).enumerate() {
            options.op = args.op.nth(index, count);
            options.root_op = root.nth(index, count);
            items.record(if sources[index].is_dir {
                copy_tree(cx, &client, from, to, &options).await
            } else {
                copy_file(cx, &client, from, to, &options).await
            })?;
        }
        items.finish()
    };
    with_op_markers(cx, &client, &root, &args.op, count == 1, steps).await
}

/// Finds out which sources are trees and where they go, and creates the directory for them.
async fn prepare(
    client: &Client,
    args: &Args,
    froms: &[DfsPath],
    typed: &str,
    to: &DfsPath,
) -> Result<(Vec<SourceOperand>, Plan<DfsPath>)> {
    let stats = client.fs().stat_many(froms, ReadLevel::Linearizable);
    let (stats, found) = tokio::try_join!(stats, probe(client, to))?;
    let sources = froms.iter().zip(&stats).map(|(from, stat)| SourceOperand {
        name: from.name(),
        is_dir: args.recursive && stat.as_ref().is_ok_and(|info| info.kind() == Kind::Dir),
    });
    let sources: Vec<SourceOperand> = sources.collect();
    let plan = |found| targets::remote(Target { typed, found }, to, &sources);
    let ids = args.op.single();
    let plan = plan_for(client, &ids, to, found, plan).await?;
    if plan.make_dir && !args.dry_run && stats.iter().any(Result::is_ok) {
        make_dir(client, &ids, to, false).await?;
    }
    Ok((sources, plan))
}

async fn dry_run(
    cx: &Context,
    client: &Client,
    (from, source): (&DfsPath, &SourceOperand),
    to: &DfsPath,
    options: &PutOptions,
) -> Outcome {
    if !source.is_dir
        && client
            .fs()
            .stat(from, ReadLevel::Linearizable)
            .await?
            .kind()
            == Kind::Dir
    {
        return Err(hint(Reason::IsDir.at(from), from).into());
    }
    let bar = Bar::for_changes(cx, true);
    let report = client.files().copy_tree(from, to, options, &bar).await;
    bar.finish()?;
    show_dry_run(cx, to.as_str(), &report?)
}

async fn copy_file(
    cx: &Context,
    client: &Client,
    from: &DfsPath,
    to: &DfsPath,
    options: &PutOptions,
) -> Outcome {
    // Use the resumable id, so that a second run finds that this file was copied.
    let mut options = options.clone();
    options.op = options.root_op.clone();
    let file = client.files().copy(from, None, to, &options).await;
    let file = file.map_err(|error| hint(error, from))?;
    show_put(cx, &file, is_worth_a_line(cx, file.not_kept))
}

async fn copy_tree(
    cx: &Context,
    client: &Client,
    from: &DfsPath,
    to: &DfsPath,
    options: &PutOptions,
) -> Outcome {
    let bar = Bar::new(cx, true);
    let tree = client.files().copy_tree(from, to, options, &bar).await;
    bar.finish_tree(to.as_str())?;
    let tree = tree.map_err(|error| cx.with_resume_hint(error))?;
    if cx.json() || is_worth_a_line(cx, tree.not_kept) {
        show_tree(cx, to.as_str(), &tree)?;
    }
    tree_outcome(&tree)
}

/// Like the Unix `cp`, a copy prints nothing, unless something was not kept.
fn is_worth_a_line(cx: &Context, not_kept: NotKept) -> bool {
    !cx.quiet() && not_kept != NotKept::default()
}

fn hint(error: Error, from: &DfsPath) -> Error {
    if error.is(Reason::IsDir) && error.path.as_deref() == Some(from.as_str()) {
        replace_hint(error, "use cp -r to copy a directory")
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_source_directory_gets_the_cp_r_hint() {
        let from = DfsPath::parse("/from").unwrap();
        let hinted = hint(Reason::IsDir.at(&from), &from).hint;
        assert_eq!(hinted.as_deref(), Some("use cp -r to copy a directory"));
        for other in [Reason::IsDir.at("/to"), Reason::NoSuchEntry.at(&from)] {
            assert_eq!(hint(other.clone(), &from), other);
        }
    }
}
