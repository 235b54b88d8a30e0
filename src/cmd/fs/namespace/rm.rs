//! `dfs rm`: removes files and directories.

use crate::args::etag::IfMatch;
use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::changes::Sender;
use crate::support::operands::expand::{expand_all, expand_targets};
use crate::support::operands::items::{parse_paths, show_changed};
use crate::support::operands::retained::{ensure_erasable, find_retained_below};
use dfs_client::Client;
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error, Reason};
use dfs_core::types::{DfsPath, FileVersion, Kind, Precondition, ReadLevel, VersionId};
use dfs_json::values::{parse_version, removal};
use dfs_proto::{EntryInfo, Op};

const EXAMPLES: &str = "\
# Remove the files that match a pattern; the quotes keep it from the shell
dfs rm '/docs/*-draft.pdf'

# Remove a directory and everything in it
dfs rm -r /backups/photos

# Remove a file only if it is still the version that `dfs stat` showed
dfs rm --if-match 3-1042 /app/config.toml

# Erase a file with all its versions
dfs rm --purge /app/secret.key

# Erase one version or delete marker
dfs rm --version 2 /docs/report.pdf";

/// Remove files and directories
///
/// A directory and its contents are removed in one step, however large they are, if you own all its
/// directories or are an administrator. Otherwise the entries are removed one by one, as far as
/// their permissions allow. `dfs undelete` restores removed entries while they are in the trash.
/// Under a quota, the oldest go early once you have removed or replaced more than its size. A
/// symbolic link is removed itself. On a terminal, -r with --purge asks first, unless -f or -y is
/// given.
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
    /// Erase only this version or delete marker, for good. PATH is one name, and never a pattern
    #[arg(long, value_name = "N", value_parser = parse_version, conflicts_with_all = ["recursive", "purge"])]
    version: Option<FileVersion>,
    /// Erase the version despite a retention in governance mode, as the owner of the tree or an
    /// administrator
    #[arg(long, requires = "version", conflicts_with_all = ["recursive", "purge"])]
    bypass_governance: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    if_match: IfMatch,
    #[command(flatten)]
    op: OpFlag,
    /// Remote files, directories or quoted patterns
    #[arg(value_name = "PATH", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let paths = parse_paths(&args.paths)?;
    let etag = args.if_match.etag;
    let client = cx.connect_to_change(&args.op.lock, &paths).await?;
    if let Some(version) = args.version {
        return erase_version(&args, cx, &client, &paths, version).await;
    }
    let is_drastic = args.recursive && args.purge && !args.force;
    if args.confirm.dry_run || (is_drastic && args.confirm.shows_action()) {
        let matches = expand_all(cx, &client, &paths, ReadLevel::Linearizable).await?;
        let action = describe(&args, &client, &matches).await?;
        if args.confirm.dry_run {
            check_locks(&args, cx, &client, &matches).await?;
        }
        if !args.confirm.allow(cx, &action).await? {
            return Ok(());
        }
    }
    let paths = expand_targets(cx, &client, &paths, &args.op.single()).await?;
    let changes = paths.into_iter().map(|path| Op::Remove {
        path,
        what: removal(args.recursive, etag),
        precondition: etag.map_or(Precondition::Any, Precondition::Matches),
        purge: args.purge,
        posix: None,
    });
    let mut sender = Sender::new(cx, &client, &args.op);
    sender.ignore_missing = args.force;
    sender.hint = if args.purge { purge_hint } else { hint };
    sender.send_all(changes).await
}

async fn erase_version(
    args: &Args,
    cx: &Context,
    client: &Client,
    paths: &[DfsPath],
    version: FileVersion,
) -> Outcome {
    let [path] = paths else {
        return Err(Error::usage("--version takes one path").into());
    };
    let versioning = client.versioning();
    if args.confirm.dry_run {
        let id = Some(VersionId::Number(version));
        let file = versioning.stat(path, id, ReadLevel::Linearizable).await?;
        ensure_erasable(cx, &file, args.bypass_governance).map_err(|error| error.at(path))?;
        let action = format!(
            "erase version {version} of {path} ({}) for good",
            file.kind().noun()
        );
        return args.confirm.allow(cx, &action).await.map(drop);
    }
    let precondition = args
        .if_match
        .etag
        .map_or(Precondition::Any, Precondition::Matches);
    let ids = args.op.single();
    match versioning
        .erase(path, version, precondition, args.bypass_governance, &ids)
        .await
    {
        Err(error) if args.force && error.code == Code::NotFound => Ok(()),
        erased => show_changed(cx, path, None, &erased?),
    }
}

/// Says what the command would remove. It does not check permissions or conditions.
async fn describe(args: &Args, client: &Client, paths: &[DfsPath]) -> Outcome<String> {
    let mut found = Vec::new();
    let mut entries = 0;
    let mut bytes = 0;
    let mut shards = 0;
    let infos = client
        .fs()
        .stat_many(paths, ReadLevel::Linearizable)
        .await?;
    for (path, info) in paths.iter().zip(infos) {
        match info {
            // A purge also erases the versions behind a delete marker.
            Err(_) if args.purge && has_marker(client, path).await => {}
            Err(_) if purges_hidden_dir(args, client, path).await => {}
            Err(error) if args.force && error.code == Code::NotFound => continue,
            Err(error) => return Err(error.at(path).into()),
            Ok(EntryInfo::File(file)) => bytes = file.size.saturating_add(bytes),
            Ok(EntryInfo::Dir(dir)) if args.recursive => {
                entries += dir.stats.entries;
                bytes = dir.stats.bytes.saturating_add(bytes);
                shards += dir.stats.junctions;
            }
            Ok(_) => {}
        }
        found.push(path);
        entries += 1;
    }
    let what = match found[..] {
        [path] => path.to_string(),
        _ => format!("{} paths", found.len()),
    };
    let mut size = format!(
        "{}, {}",
        Count(entries, "entry", "entries"),
        human_size(bytes)
    );
    if shards > 0 {
        size += &format!(
            ", and all in {}",
            Count(shards, "child shard", "child shards")
        );
    }
    Ok(if args.purge {
        format!("erase {what} ({size}) for good, with all old versions")
    } else {
        format!("remove {what} ({size})")
    })
}

/// Fails if Object Lock forbids one of the removals.
async fn check_locks(args: &Args, cx: &Context, client: &Client, paths: &[DfsPath]) -> Outcome {
    let level = ReadLevel::Linearizable;
    for (path, info) in paths.iter().zip(client.fs().stat_many(paths, level).await?) {
        let is_dir = info.as_ref().is_ok_and(|info| info.kind() == Kind::Dir);
        if !is_dir && purges_hidden_dir(args, client, path).await {
            check_locks_below(args, cx, client, path).await?;
        }
        match info {
            Ok(EntryInfo::File(file)) if !file.history().may_be_locked => {}
            Ok(info) if info.kind() == Kind::Dir => {
                check_locks_below(args, cx, client, path).await?
            }
            _ if args.purge => {
                let versions = match client.fs().versions(path, level).await {
                    Err(error) if matches!(error.code, Code::NotFound | Code::Denied) => continue,
                    versions => versions?,
                };
                for file in &versions {
                    ensure_erasable(cx, file, false).map_err(|error| error.at(path))?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

async fn check_locks_below(args: &Args, cx: &Context, client: &Client, dir: &DfsPath) -> Outcome {
    let Some(parent) = dir.parent().filter(|_| args.recursive) else {
        return Ok(());
    };
    // Inside a versioned tree, a removal only adds delete markers.
    if !args.purge && client.versioning().state(&parent).await?.is_some() {
        return Ok(());
    }
    match find_retained_below(cx, client, dir).await {
        Ok(Some(error)) => Err(error.into()),
        Err(cause) if !cx.json() => cx.advise(format_args!(
            "{dir}: not all versions were checked for locks: {}",
            cause.message
        )),
        _ => Ok(()),
    }
}

async fn has_marker(client: &Client, free: &DfsPath) -> bool {
    let latest = client
        .versioning()
        .stat(free, None, ReadLevel::Linearizable);
    latest.await.is_ok()
}

/// Returns whether the command erases a hidden directory, at a path that has no other directory.
async fn purges_hidden_dir(args: &Args, client: &Client, path: &DfsPath) -> bool {
    args.purge
        && args.recursive
        && client
            .objects()
            .scan_subdirs(path, Vec::new())
            .await
            .is_ok()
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
