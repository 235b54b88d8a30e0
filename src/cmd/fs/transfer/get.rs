//! `dfs get`: downloads files and directory trees.

use crate::args::globals::{ContentFlags, ReadFlag};
use crate::args::operands;
use crate::args::targets::{self, PathState, SourceOperand, Target};
use crate::args::transfer::{RateFlag, TreeFlags};
use crate::fs::transfer::cat;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::Context;
use crate::support::operands::expand::{expand_all, first_to_read};
use crate::support::operands::items::Items;
use crate::support::operands::past::AtFlag;
use crate::support::progress::Bar;
use crate::support::transfer::{show_dry_run, show_get, show_tree, tree_outcome};
use dfs_client::location::{local_path, remote_path};
use dfs_client::names;
use dfs_client::{Client, FirstRead, GetOptions};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind};
use dfs_proto::EntryInfo;
use std::ffi::OsString;
use std::path::Path;

const EXAMPLES: &str = "\
# Download a file into the current directory
dfs get /docs/report.pdf

# Download a directory tree as `photos`, without its raw files
dfs get -r --exclude '*.raw' /photos photos

# Restore a tree with its owners, as root, at no more than 50 MiB per second
dfs get -r -a --bwlimit 50MiB /backup/home /home

# Download an old version under another name
dfs get --version 2 /docs/report.pdf report-v2.pdf";

/// Download files and directories
///
/// A LOCAL that ends in `/` is a directory to download into, and is created if missing; without
/// LOCAL, that is the current directory. Otherwise a remote directory becomes LOCAL, merged into it
/// if it exists, and a file goes into LOCAL if that is a directory. `-` is standard output.
///
/// Symbolic links, permissions, modification times, empty directories and holes are kept, and the
/// summary counts what is not. Nothing is written through a link. A file appears under its name
/// only when it is complete and verified. To resume an interrupted download, run it again.
#[derive(clap::Args)]
#[command(override_usage = "dfs get [OPTIONS] <REMOTE>... [LOCAL]", after_help = EXAMPLES)]
pub struct Args {
    /// Download directories and their contents
    #[arg(short, long, conflicts_with_all = ["version", "range"])]
    recursive: bool,
    #[command(flatten)]
    tree: TreeFlags,
    #[command(flatten)]
    content: ContentFlags,
    /// Number of files to download in parallel with -r
    #[arg(short, long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=256))]
    jobs: Option<u16>,
    /// Replace existing local files and links
    #[arg(long, alias = "force", short_alias = 'f')]
    overwrite: bool,
    /// Print the changes, but make none
    #[arg(short = 'n', long, conflicts_with_all = ["version", "range"])]
    dry_run: bool,
    #[command(flatten)]
    rate: RateFlag,
    #[command(flatten)]
    at: AtFlag,
    #[command(flatten)]
    read: ReadFlag,
    /// Remote files (or directories, with -r) or quoted patterns, followed by the local target
    #[arg(value_name = "REMOTE… LOCAL", required = true)]
    paths: Vec<OsString>,
}

/// The path and the attributes of a source, after following links if that was asked for.
type ResolvedSource = (DfsPath, EntryInfo);

pub async fn run(mut args: Args, cx: &Context) -> Outcome {
    if args.paths.len() == 1 {
        args.paths.push("./".into());
    }
    let options = options(&args, cx)?;
    let mut past = args.at.parse(cx)?;
    let (paths, local) = operands::split(args.paths, "LOCAL")?;
    let parse = |typed: &OsString| remote_path(&names::escape(typed));
    let paths = paths.iter().map(parse).collect::<Result<Vec<_>>>()?;
    let local = local_path(local.as_ref())?;
    // With -r or -L, a stat comes first.
    let is_direct = !args.recursive && !options.follow_links && past.is_live();
    let first = first_to_read(&paths, options.level).filter(|_| is_direct);
    let open = first.map(|path| FirstRead::Open(path, options.version));
    let client = cx.connect_to_read(Vec::from_iter(open)).await?;
    let paths = past.resolve(cx, &client, paths).await?;
    let paths = expand_all(cx, &client, &paths, options.level).await?;
    if local == Path::new("-") {
        if args.dry_run {
            let error = Error::usage("a dry run cannot compare with standard output");
            return Err(error.hint("give a path as LOCAL").into());
        }
        return cat::write_all_files(cx, &client, &paths, &options).await;
    }
    let mut sources = Vec::new();
    let mut first_root = None;
    for path in &paths {
        let is_dir = args.recursive
            && match look_up(&client, path, &options).await {
                Ok(root) if root.1.kind() == Kind::Dir => {
                    // The other sources are looked up again when their turn has come.
                    first_root = first_root.or(sources.is_empty().then_some(root));
                    true
                }
                Err(error) if error.code == Code::Unavailable => return Err(error.into()),
                // The download of a source that is missing reports that.
                _ => false,
            };
        let name = past.name_of(path);
        sources.push(SourceOperand { name, is_dir });
    }
    let typed = &local.to_string_lossy();
    let found = probe(&local)?;
    let plan = targets::local(Target { typed, found }, &local, &sources)?;
    if plan.make_dir && !args.dry_run {
        // A mistyped source must not leave a directory behind.
        match options.version {
            // The name may be a removed one.
            Some(_) => drop(client.fs().versions(&paths[0], options.level).await?),
            None => drop(look_up(&client, &paths[0], &options).await?),
        }
        let made = std::fs::create_dir_all(&local);
        made.map_err(|e| Error::io("make the directory", &local, &e))?;
    }
    let parent = local.parent().filter(|it| !it.as_os_str().is_empty());
    if let Some(parent) = parent.filter(|_| args.dry_run && !plan.make_dir) {
        let found = parent.metadata();
        found.map_err(|e| Error::io("open the directory", parent, &e))?;
    }
    let mut items = Items::new(paths.len(), cx);
    for ((path, source), local) in paths.iter().zip(sources).zip(&plan.paths) {
        past.name_in_json(cx, path)?;
        items.record(if args.dry_run {
            dry_run(cx, &client, (path, source.is_dir), local, &options).await
        } else if source.is_dir {
            get_tree(cx, &client, path, first_root.take(), local, &options).await
        } else {
            get_file(cx, &client, path, local, &options).await
        })?;
    }
    items.finish()
}

async fn get_tree(
    cx: &Context,
    client: &Client,
    path: &DfsPath,
    root: Option<ResolvedSource>,
    local: &Path,
    options: &GetOptions,
) -> Outcome {
    let bar = Bar::new(cx, true);
    let tree = match root {
        Some(root) => {
            client
                .files()
                .get_found_tree(root, local, options, &bar)
                .await
        }
        None => client.files().get_tree(path, local, options, &bar).await,
    };
    bar.finish_tree(&local.display().to_string())?;
    let tree = tree?;
    show_tree(cx, &local.display().to_string(), &tree)?;
    tree_outcome(&tree)
}

async fn dry_run(
    cx: &Context,
    client: &Client,
    (path, is_tree): (&DfsPath, bool),
    local: &Path,
    options: &GetOptions,
) -> Outcome {
    let root = look_up(client, path, options).await?;
    if !is_tree && root.1.kind() == Kind::Dir {
        return Err(hint(Reason::IsDir.at(path)).into());
    }
    let bar = Bar::for_changes(cx, true);
    let report = client
        .files()
        .get_found_tree(root, local, options, &bar)
        .await;
    bar.finish()?;
    show_dry_run(cx, &local.display().to_string(), &report?)
}

async fn get_file(
    cx: &Context,
    client: &Client,
    path: &DfsPath,
    local: &Path,
    options: &GetOptions,
) -> Outcome {
    let bar = Bar::new(cx, false);
    let file = client.files().get_file(path, local, options, &bar).await;
    bar.finish()?;
    show_get(cx, &file.map_err(|e| hint(e).at(path))?, !cx.quiet())
}

async fn look_up(client: &Client, path: &DfsPath, options: &GetOptions) -> Result<ResolvedSource> {
    if options.follow_links {
        client.fs().follow_links(path, options.level).await
    } else {
        Ok((path.clone(), client.fs().stat(path, options.level).await?))
    }
}

/// Returns what is at the target. A link to a directory counts only with a trailing slash: an
/// earlier run may have put it there, when the source was a link.
fn probe(local: &Path) -> Result<PathState> {
    match std::fs::symlink_metadata(local) {
        Ok(meta) if meta.is_dir() => Ok(PathState::Dir),
        Ok(_) if local.is_dir() => {
            let error = Error::new(Code::Conflict, "is a local symbolic link to a directory");
            let hint = "end it with `/` to download into it, or name the directory itself";
            Err(error.at(local.display()).hint(hint))
        }
        Ok(_) => Ok(PathState::File),
        Err(e) if e.kind() == std::io::ErrorKind::NotADirectory => Ok(PathState::File),
        Err(_) => Ok(PathState::Missing),
    }
}

fn options(args: &Args, cx: &Context) -> Result<GetOptions> {
    Ok(GetOptions {
        version: args.content.version,
        range: args.content.half_open(),
        force: args.overwrite,
        dry_run: args.dry_run,
        archive: args.tree.archive,
        follow_links: args.tree.dereference,
        excludes: args.tree.excludes()?,
        level: args.read.level(),
        window_bytes: cx.window_bytes(),
        bytes_per_second: args.rate.bwlimit,
        jobs: args.jobs.map_or(GetOptions::default().jobs, usize::from),
    })
}

fn hint(error: Error) -> Error {
    if error.is(Reason::IsDir) {
        replace_hint(error, "use get -r to download a directory")
    } else {
        error
    }
}
