//! `dfs put`: uploads files, directory trees and standard input.

use crate::args::globals::OpFlag;
use crate::args::operands;
use crate::args::sources::{self, LocalKind, local_kind};
use crate::args::targets::{self, PathState, Plan, Target};
use crate::args::transfer::{AckFlag, ConditionFlags, RateFlag, TreeFlags};
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::{Context, lock_tokens};
use crate::support::operands::items::{Items, with_op_markers};
use crate::support::operands::remote::{
    ensure_parent, guess, make_dir, plan_for, probe, write_or_replay,
};
use crate::support::progress::Bar;
use crate::support::transfer::{show_dry_run, show_put, show_tree, tree_outcome};
use dfs_client::location::{local_path, without_scheme};
use dfs_client::names;
use dfs_client::{Client, FirstRead, Input, PutOptions};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::DfsPath;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
# Upload a file into the directory /docs, which is created if it is missing
dfs put report.pdf /docs/

# Upload a tree with its owners and extended attributes, but without .git
dfs put -r -a -p --exclude .git site /projects/site

# Replace a file only if it is still the version that `dfs stat` showed
dfs put --if-match 3-1042 config.toml /app/config.toml

# Upload standard input, at no more than 5 MiB per second
tar -cz src | dfs put --bwlimit 5MiB - /src.tar.gz";

/// Upload files and directories
///
/// If REMOTE ends in `/`, the sources go into that directory, which is created if it is missing.
/// Otherwise a directory is uploaded as REMOTE, and merged into it if it exists; a file goes into
/// REMOTE if that is a directory. An existing file is replaced only with --overwrite or --if-match.
///
/// Modes, modification times and holes are kept, and with -r also symbolic links and empty
/// directories. With -a, so are the hard links within a directory; others become separate files
/// that share their content. The summary counts what
/// was not kept.
///
/// To resume an interrupted upload, run the same command again, on any machine; for a directory, add
/// the --op-id shown in the error message. That id covers no single file: one that has been removed
/// since is uploaded again. An --op-id that the first run was given covers each file.
#[derive(clap::Args)]
#[command(override_usage = "dfs put [OPTIONS] <LOCAL>... <REMOTE>", after_help = EXAMPLES)]
pub struct Args {
    /// Upload directories and their contents
    #[arg(short, long)]
    recursive: bool,
    #[command(flatten)]
    tree: TreeFlags,
    /// Create the missing directories above the destination
    #[arg(short, long)]
    parents: bool,
    #[command(flatten)]
    condition: ConditionFlags,
    /// Print the changes, but make none
    #[arg(short = 'n', long, conflicts_with_all = ["if_match", "op_id"])]
    dry_run: bool,
    #[command(flatten)]
    ack: AckFlag,
    /// Number of files to upload in parallel with -r
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    #[command(flatten)]
    rate: RateFlag,
    #[command(flatten)]
    op: OpFlag,
    /// Local files (or directories, with -r; `-` is standard input), followed by the remote
    /// destination
    #[arg(value_name = "LOCAL… REMOTE", required = true)]
    paths: Vec<OsString>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let (locals, target) = operands::split(args.paths.clone(), "REMOTE")?;
    let target = names::escape(&target);
    let typed = without_scheme(&target)?;
    let to = DfsPath::parse(typed)?;
    let count = locals.len();
    let mut options = options(&args, cx, count)?;
    let kind = |local: &Path| local_kind(local, args.recursive, args.tree.dereference);
    let locals = locals.iter().map(|local| local_path(local.as_ref()));
    let locals = locals.collect::<Result<Vec<PathBuf>>>()?.into_iter();
    let locals: Vec<_> = locals.map(|local| (local.clone(), kind(&local))).collect();
    if let [(_, Err(error))] = &locals[..] {
        return Err(error.clone().into());
    }
    // A wrong guess takes a second write, which a stream or a supplied id does not allow.
    let may_guess = !args.recursive
        && !args.dry_run
        && !args.parents
        && args.op.op_id.is_none()
        && matches!(&locals[..], [(local, _)] if local != Path::new("-") && local.is_file());
    to.ensure_live()?;
    let tokens = lock_tokens(&args.op.lock, [&to])?;
    let reads = Vec::from_iter(may_guess.then(|| FirstRead::Guess(to.clone())));
    let client = cx.connect_to_read(reads).await?.with_lock_tokens(tokens);
    let plan = |found| sources::plan(&locals, Target { typed, found }, &to);
    if may_guess && put_by_guess(cx, &client, &locals[0].0, &to, plan, &options).await? {
        return Ok(());
    }
    let found = probe(&client, &to).await?;
    if args.dry_run {
        let plan = plan(found)?;
        if !args.parents {
            ensure_parent(&client, &to).await.map_err(hint)?;
        }
        return dry_run(cx, &client, &locals, &plan.paths, options).await;
    }
    let ids = args.op.single();
    let plan = plan_for(&client, &ids, &to, found, plan).await?;
    if let Some(dir) = plan.paths[0]
        .parent()
        .filter(|_| plan.make_dir || args.parents)
    {
        make_dir(&client, &ids, &dir, args.parents)
            .await
            .map_err(hint)?;
    }
    // The files of a tree share requests, which a fixed id does not allow. A generated id therefore
    // covers only its start.
    let root = if args.recursive {
        cx.resumable_op(&args.op)
    } else {
        args.op.clone()
    };
    if let [(local, Ok(LocalKind::Content))] = &locals[..] {
        options.root_op = root.single();
        let put = async |path: &DfsPath| put_file(cx, &client, local, path, &options).await;
        // A stream cannot be read twice.
        let name = targets::local_name(local)
            .ok()
            .flatten()
            .filter(|_| local.is_file());
        return write_or_replay(&plan.paths[0], &to, name, put).await;
    }
    let steps = async {
        let mut items = Items::new(count, cx);
        for (index, ((local, kind), path)) in locals.iter().zip(&plan.paths).enumerate() {
            options.op = args.op.nth(index, count);
            options.root_op = root.nth(index, count);
            items.record(match kind {
                Ok(LocalKind::Content) => put_file(cx, &client, local, path, &options).await,
                Ok(_) => put_tree(cx, &client, local, path, &options).await,
                Err(error) => Err(error.clone().into()),
            })?;
        }
        items.finish()
    };
    with_op_markers(cx, &client, &root, &args.op, count == 1, steps).await
}

/// Uploads a file without first waiting for a linearizable read of the target. Returns false if there
/// is no usable guess, or it was wrong; nothing has changed then.
///
/// A write succeeds only after a right guess: it cannot replace a directory, nor go into anything
/// else.
async fn put_by_guess(
    cx: &Context,
    client: &Client,
    local: &Path,
    to: &DfsPath,
    plan: impl Fn(PathState) -> Result<Plan<DfsPath>>,
    options: &PutOptions,
) -> Outcome<bool> {
    let guessed = guess(client, to).await.and_then(|found| plan(found).ok());
    let Some(guessed) = guessed.filter(|plan| !plan.make_dir) else {
        return Ok(false);
    };
    let bar = Bar::new(cx, false);
    let file = client
        .files()
        .put(Input::File(local), &guessed.paths[0], options, &bar)
        .await;
    bar.finish()?;
    if let Err(error) = &file
        && !error.may_have_happened
        && error.code != Code::Unavailable
        && plan(probe(client, to).await?).ok() != Some(guessed)
    {
        return Ok(false);
    }
    show_put(cx, &file.map_err(hint)?, !cx.quiet()).map(|()| true)
}

async fn dry_run(
    cx: &Context,
    client: &Client,
    locals: &[(PathBuf, Result<LocalKind>)],
    targets: &[DfsPath],
    mut options: PutOptions,
) -> Outcome {
    let follows_links = options.follow_links;
    let mut items = Items::new(locals.len(), cx);
    for ((local, kind), to) in locals.iter().zip(targets) {
        let is_content = matches!(kind, Ok(LocalKind::Content));
        options.follow_links = follows_links || is_content;
        let run = async {
            kind.as_ref().map_err(Clone::clone)?;
            if is_content && !local.is_file() {
                let error = Error::usage("a dry run cannot read a stream");
                return Err(error.at(local.display()).hint("name a file").into());
            }
            let bar = Bar::for_changes(cx, true);
            let report = client.files().put_tree(local, to, &options, &bar).await;
            bar.finish()?;
            show_dry_run(cx, to.as_str(), &report?)
        };
        items.record(run.await)?;
    }
    items.finish()
}

async fn put_file(
    cx: &Context,
    client: &Client,
    local: &Path,
    to: &DfsPath,
    options: &PutOptions,
) -> Outcome {
    // Use the resumable id, so that a second run finds that this file was uploaded.
    let bar = Bar::new(cx, false);
    let mut options = options.clone();
    options.op = options.root_op.clone();
    let mut stdin = tokio::io::stdin();
    let input = if local == Path::new("-") {
        Input::Reader(&mut stdin)
    } else {
        Input::File(local)
    };
    let file = client.files().put(input, to, &options, &bar).await;
    bar.finish()?;
    show_put(cx, &file.map_err(hint)?, !cx.quiet())
}

async fn put_tree(
    cx: &Context,
    client: &Client,
    local: &Path,
    to: &DfsPath,
    options: &PutOptions,
) -> Outcome {
    let bar = Bar::new(cx, true);
    let tree = client.files().put_tree(local, to, options, &bar).await;
    bar.finish_tree(to.as_str())?;
    let tree = tree.map_err(|error| cx.with_resume_hint(hint(error)))?;
    show_tree(cx, to.as_str(), &tree)?;
    tree_outcome(&tree)
}

fn options(args: &Args, cx: &Context, sources: usize) -> Result<PutOptions> {
    let defaults = PutOptions::default();
    Ok(PutOptions {
        overwrite: args.condition.overwrite(sources)?,
        archive: args.tree.archive,
        follow_links: args.tree.dereference,
        excludes: args.tree.excludes()?,
        dry_run: args.dry_run,
        ack: args.ack.ack,
        window_bytes: cx.window_bytes(),
        bytes_per_second: args.rate.bwlimit,
        jobs: args.jobs.map_or(defaults.jobs, usize::from),
        ..defaults
    })
}

fn hint(error: Error) -> Error {
    match error.reason {
        Some(Reason::NoSuchAncestor { .. }) => replace_hint(error, "add -p to create it"),
        _ => error,
    }
}
