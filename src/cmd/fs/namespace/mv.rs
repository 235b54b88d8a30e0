//! `dfs mv`: renames files and directories, or exchanges two.

use crate::args::etag::IfMatch;
use crate::args::globals::OpFlag;
use crate::args::operands;
use crate::args::paths;
use crate::output::error::{Failure, Outcome, print_note, replace_hint};
use crate::support::context::Context;
use crate::support::operands::changes::Sender;
use crate::support::operands::expand::expand_targets;
use crate::support::operands::items::parse_paths;
use dfs_client::{Client, OpState};
use dfs_core::error::{Code, Error, Reason, Result, VersioningReason};
use dfs_core::types::{DfsPath, Kind, Policy, ReadLevel, Redundancy, Replacement};
use dfs_proto::{EntryInfo, Op, is_rejected};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a finished command reads policies in order to warn.
const WARNING_TIMEOUT: Duration = Duration::from_secs(5);

const EXAMPLES: &str = "\
# Rename a directory
dfs mv /photos /pictures

# Move the files that match a pattern into a directory
dfs mv '/docs/*.pdf' /backups/

# Replace a file atomically, if it is still the version that was read
dfs mv --if-match 3-1042 /app/config.new /app/config.toml

# Swap two trees atomically
dfs mv --exchange /site/next /site/live";

/// Move or rename files and directories
///
/// Each move is atomic, and keeps inode numbers, versions and ETags. If DST is an existing
/// directory, the sources are moved into it. Moving a large directory is as fast as moving a file,
/// unless it moves to another shard. A name can have up to 255 bytes, and a path up to 4,096 bytes
/// and 255 components; these limits also apply to everything inside a moved directory.
/// Files keep their redundancy; `dfs policy apply` converts them.
///
/// A file that enters or leaves a versioned tree, or takes a name with versions, is copied and
/// removed in one atomic step. It gets a new inode number, and its versions stay with the old name.
#[derive(clap::Args)]
#[command(override_usage = "dfs mv [OPTIONS] <SRC>... <DST>", after_help = EXAMPLES)]
#[command(group(
    clap::ArgGroup::new("condition").args(["if_absent", "overwrite", "if_match", "exchange"])
))]
pub struct Args {
    /// Fail if the destination exists (the default)
    #[arg(long)]
    if_absent: bool,
    /// Let a file replace a file, and a directory replace an empty directory
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    if_match: IfMatch,
    /// Swap SRC and DST, which must both exist
    #[arg(long)]
    exchange: bool,
    /// Take DST as the new name, even if it is a directory
    #[arg(short = 'T', long)]
    no_target_directory: bool,
    #[command(flatten)]
    op: OpFlag,
    /// Remote source paths or quoted patterns, followed by the destination
    #[arg(value_name = "SRC… DST", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let (sources, typed) = operands::split(args.paths.clone(), "DST")?;
    let sources = parse_paths(&sources)?;
    let to = DfsPath::parse(&typed)?;
    let replace = match args.if_match.etag {
        Some(etag) => Replacement::Matching(etag),
        None if args.exchange => Replacement::Exchange,
        None if args.overwrite => Replacement::Posix,
        None => Replacement::Never,
    };
    let client = cx
        .connect_to_change(&args.op.lock, sources.iter().chain([&to]))
        .await?;
    let sources = expand_targets(cx, &client, &sources, &args.op.single()).await?;
    let is_exact = args.exchange || args.no_target_directory;
    if is_exact && sources.len() > 1 {
        let error = Error::usage("--exchange and -T take exactly two paths");
        return Err(error.hint("name one source").into());
    }
    let targets = if is_exact || !goes_into(&client, &sources, &typed, &args.op).await? {
        vec![to.clone()]
    } else {
        names_in(&to, &sources)?
    };
    let mut sender = Sender::new(cx, &client, &args.op);
    sender.hint = hint;
    // The targets depend on what DST is, which may differ when the command is repeated.
    sender.command = Some(format!("mv {sources:?} {to:?} {replace:?} {is_exact}"));
    let mut moves = Vec::from_iter(sources.into_iter().zip(targets));
    let changes = Vec::from_iter(moves.iter().cloned().map(|(from, to)| Op::Rename {
        from,
        to,
        replace,
        posix: None,
    }));
    let moved = sender.send_all(changes.into_iter()).await;
    if args.exchange {
        moves.extend(moves.first().cloned().map(|(from, to)| (to, from)));
    }
    if !cx.quiet() && matches!(moved, Ok(()) | Err(Failure::Reported(Code::Partial))) {
        // The moves have happened, so a failed read only loses the warning.
        let _ = tokio::time::timeout(WARNING_TIMEOUT, warn_if_weaker(&client, &moves)).await;
    }
    moved
}

/// Warns about each entry that has moved to a policy which survives more failures than its former
/// one. A move keeps the chunks.
async fn warn_if_weaker(client: &Client, moves: &[(DfsPath, DfsPath)]) -> Result<()> {
    let mut redundancies = BTreeMap::new();
    for (from, to) in moves {
        let Some(dirs) = from
            .parent()
            .zip(to.parent())
            .filter(|(old, new)| old != new)
        else {
            continue;
        };
        let (old, new) = match redundancies.get(&dirs) {
            Some(known) => *known,
            None => tokio::try_join!(
                redundancy_in(client, &dirs.0),
                redundancy_in(client, &dirs.1)
            )?,
        };
        redundancies.insert(dirs, (old, new));
        if old.tolerance() >= new.tolerance() {
            continue;
        }
        let is_affected = match client.fs().stat(to, ReadLevel::Linearizable).await {
            Ok(EntryInfo::File(file)) => file.chunks() > 0,
            Ok(EntryInfo::Dir(dir)) => dir.own_policy().redundancy.is_none(),
            _ => false,
        };
        if is_affected {
            print_note(format_args!(
                "{to}: moved from a directory with {old}, which survives fewer failures than {new}; run `dfs policy apply` on it"
            ));
        }
    }
    Ok(())
}

async fn redundancy_in(client: &Client, dir: &DfsPath) -> Result<Redundancy> {
    let policies = client.fs().policies(dir, ReadLevel::Linearizable).await?;
    let policy = Policy::inherited(policies.into_iter().map(|(_, own)| own));
    Ok(policy.settings().redundancy)
}

/// Returns whether the sources go into the destination, by the rules of coreutils.
async fn goes_into(client: &Client, sources: &[DfsPath], typed: &str, op: &OpFlag) -> Result<bool> {
    let to = DfsPath::parse(typed)?;
    let stat = async |path: &DfsPath| client.fs().stat_without_ranges(path).await;
    let kind_of = async |path: &DfsPath| stat(path).await.map(|info| info.kind());
    let is_single = sources.len() == 1;
    let has_slash = typed.ends_with('/');
    // An earlier run may have made DST what it is now. Its result tells what it took DST for.
    if let OpState::Applied(results) = client.ops().status_at(&op.single(), &sources[..1]).await?
        && !results
            .iter()
            .any(|it| is_rejected(it, VersioningReason::MustCopy.into()))
    {
        let ([Ok(moved)], Ok(there)) = (&results[..], stat(&to).await) else {
            return Ok(!is_single || has_slash);
        };
        return Ok(there.kind() == Kind::Dir && there.id() != moved.etag.id);
    }
    match kind_of(&to).await {
        Ok(Kind::Dir) => Ok(true),
        Err(error) if error.code != Code::NotFound => Err(error),
        _ if is_single && !has_slash => Ok(false),
        Ok(kind) => Err(Reason::NotDir { kind }.at(&to)),
        // A directory may be renamed to a missing `new/`, a file may not.
        Err(_) if is_single && kind_of(&sources[0]).await? == Kind::Dir => Ok(false),
        Err(_) => {
            let why = "no such directory (the target must be an existing directory)";
            Err(Error::not_found(why)
                .at(typed)
                .hint("create it first with mkdir -p"))
        }
    }
}

/// Returns the path in `dir` for each source.
fn names_in(dir: &DfsPath, sources: &[DfsPath]) -> Result<Vec<DfsPath>> {
    let mut seen = BTreeSet::new();
    let target = |source: &DfsPath| {
        let name = source.name().ok_or_else(|| Reason::IsRoot.at(source))?;
        if !seen.insert(name.clone()) {
            let error = Error::usage(format!("two sources have the same name `{name}`"));
            return Err(error
                .at(dir)
                .hint("move them separately, under different names"));
        }
        dir.join(&name)
    };
    sources.iter().map(target).collect()
}

fn hint(error: Error) -> Error {
    match error.reason {
        Some(Reason::DirExists) => error.hint("use --overwrite to replace an empty directory"),
        Some(Reason::NotDir { .. }) => error.hint("a directory cannot replace it"),
        Some(Reason::IsDir) => replace_hint(error, "a file cannot replace it"),
        Some(Reason::ExpectedFileGone) => replace_hint(error, "omit --if-match to use a free name"),
        _ => error,
    }
}
