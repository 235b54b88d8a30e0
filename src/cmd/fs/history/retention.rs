//! `dfs retention`: sets and shows the retention and the legal hold of a version.

use crate::args::globals::{OpFlag, ReadFlag};
use crate::args::paths;
use crate::output::entry::lock_text;
use crate::output::error::{Failure, Outcome, replace_hint};
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use crate::support::operands::retained::ensure_retention_can_end;
use clap::Subcommand;
use dfs_client::Client;
use dfs_core::error::{Code, Error, Reason, Result, VersioningReason};
use dfs_core::types::{
    DfsPath, FileInfo, FileVersion, Kind, ReadLevel, RetentionMode, VersionId, Versioning,
};
use dfs_json::values::parse_version;
use dfs_json::{RetentionChange, Time, VersionLockJson};

const DIR_HINT: &str = "name a file; `dfs policy set DIR --object-lock --retain-for DUR` retains all \
    new versions below a directory, and `dfs policy get` shows that";

const SET_EXAMPLES: &str = "\
# Keep the current version for a year
dfs retention set /records/2026.csv --for 365d

# Keep it until a date, even against administrators
dfs retention set /records/q1 --until 2040-01-01T00:00:00Z --mode compliance";

const HOLD_EXAMPLES: &str = "\
# Keep the current version until further notice
dfs retention hold /records/2026.csv";

const RELEASE_EXAMPLES: &str = "\
# End the legal hold of version 2
dfs retention release /records/2026.csv --version 2";

const GET_EXAMPLES: &str = "\
# See what protects the current version
dfs retention get /records/2026.csv";

/// Protect versions from being erased
///
/// A version with a retention or a legal hold cannot be erased, and neither its file nor a directory
/// above it can be renamed. The file must be in a tree with `dfs policy set --object-lock`.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: RetentionVerb,
}

#[derive(Subcommand)]
enum RetentionVerb {
    /// Set or extend the retention of a version
    ///
    /// The owner of the tree and administrators can bypass governance mode. No user can shorten a
    /// retention in compliance mode. On a terminal, this asks first.
    #[command(after_help = SET_EXAMPLES)]
    Set(SetArgs),
    /// Put a legal hold on a version, which lasts until it is released
    #[command(after_help = HOLD_EXAMPLES)]
    Hold(HoldArgs),
    /// Release a legal hold, as the owner of the tree or an administrator
    #[command(after_help = RELEASE_EXAMPLES)]
    Release(HoldArgs),
    /// Show the retention and the legal hold of a version
    #[command(after_help = GET_EXAMPLES)]
    Get {
        #[command(flatten)]
        read: ReadFlag,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Args)]
struct SetArgs {
    /// Retain it for this long from now
    #[arg(long = "for", value_name = "DUR", required_unless_present = "until")]
    duration: Option<String>,
    /// Retain it until this time, such as 2040-01-31T12:00:00Z or 2040-01-31T13:00:00+01:00
    #[arg(long, value_name = "TIME", conflicts_with = "duration")]
    until: Option<String>,
    /// Who can end it early (default: governance)
    #[arg(long, value_name = "MODE", value_parser = ["governance", "compliance"])]
    mode: Option<String>,
    /// Shorten a retention in governance mode, or change its mode
    #[arg(long)]
    bypass_governance: bool,
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    op: OpFlag,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args)]
struct HoldArgs {
    #[command(flatten)]
    op: OpFlag,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Args)]
struct Target {
    /// Version, as shown by `dfs versions` (default: the latest)
    #[arg(long, value_name = "N", value_parser = parse_version)]
    version: Option<FileVersion>,
    /// Remote file
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

impl Target {
    fn parse(&self) -> Result<(DfsPath, Option<VersionId>)> {
        Ok((
            DfsPath::parse(&self.path)?,
            self.version.map(VersionId::Number),
        ))
    }
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        RetentionVerb::Set(args) => set(args, cx).await,
        RetentionVerb::Hold(args) => set_hold(args, true, cx).await,
        RetentionVerb::Release(args) => set_hold(args, false, cx).await,
        RetentionVerb::Get { read, target } => get(&target, read.level(), cx).await,
    }
}

async fn set(args: SetArgs, cx: &Context) -> Outcome {
    let (path, version) = args.target.parse()?;
    let change = RetentionChange {
        duration: args.duration,
        until: args.until,
        mode: args.mode,
    };
    let (mode, end) = change.parse()?;
    let new = end.starting(mode, cx.env.clock.wall().into());
    let until = new.map_err(|error| error.at(&path))?.until;
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let versioning = client.versioning();
    if args.confirm.shows_action() {
        let file = stat(&client, &path, version, ReadLevel::Linearizable).await?;
        // A real run may repeat an operation id, so only the shard can reject it.
        if args.confirm.dry_run {
            ensure_lockable(&client, &path, &file).await?;
            if file
                .retention()
                .is_some_and(|old| old.mode != mode || old.until > until)
            {
                ensure_retention_can_end(cx, &file, args.bypass_governance)
                    .map_err(|error| extension_hint(error.at(&path)))?;
            }
        }
        let mut action = format!(
            "retain version {} of {path} until {} in {} mode",
            file.version,
            Time::human(until.wall_time()),
            mode.name()
        );
        if mode == RetentionMode::Compliance {
            action += ", which not even an administrator can undo";
        }
        if !args.confirm.allow(cx, &action).await? {
            return Ok(());
        }
    }
    let ids = args.op.single();
    let changed = versioning
        .set_retention(
            &path,
            version,
            Some((mode, end)),
            args.bypass_governance,
            &ids,
        )
        .await;
    let changed = explain_dir(&client, &path, changed.map_err(extension_hint)).await?;
    show_changed(cx, &path, None, &changed)
}

async fn ensure_lockable(client: &Client, path: &DfsPath, file: &FileInfo) -> Result<()> {
    let dir = path.parent().unwrap_or_else(DfsPath::root);
    let state = client.versioning().state(&dir).await?;
    if !state.is_some_and(Versioning::has_object_lock) {
        return Err(Reason::from(VersioningReason::NoObjectLock).at(path));
    }
    if file.kind() == Kind::DeleteMarker {
        return Err(Reason::from(VersioningReason::IsDeleteMarker).at(path));
    }
    Ok(())
}

fn extension_hint(error: Error) -> Error {
    match error.reason {
        Some(Reason::Versioning(VersioningReason::Retained {
            mode: RetentionMode::Compliance,
            ..
        })) => replace_hint(
            error,
            "it can only be extended: give a later date and --mode compliance",
        ),
        _ => error,
    }
}

async fn set_hold(args: HoldArgs, is_held: bool, cx: &Context) -> Outcome {
    let (path, version) = args.target.parse()?;
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let changed = client
        .versioning()
        .set_legal_hold(&path, version, is_held, &args.op.single())
        .await;
    let changed = explain_dir(&client, &path, changed).await?;
    show_changed(cx, &path, None, &changed)
}

async fn get(target: &Target, level: ReadLevel, cx: &Context) -> Outcome {
    let (path, version) = target.parse()?;
    let client = cx.connect().await?;
    let file = stat(&client, &path, version, level).await?;
    if cx.json() {
        return cx.out.json(&VersionLockJson::new(&path, &file));
    }
    let unlocked = match file.kind() {
        Kind::DeleteMarker => {
            "a delete marker; `dfs versions` shows the locks of the other versions"
        }
        _ => "no retention, no legal hold",
    };
    let locks = lock_text(&file).unwrap_or_else(|| unlocked.to_owned());
    cx.out
        .line(format_args!("version {}: {locks}", file.version))
}

async fn stat(
    client: &Client,
    path: &DfsPath,
    version: Option<VersionId>,
    level: ReadLevel,
) -> Outcome<FileInfo> {
    let file = client
        .versioning()
        .stat_with_locks(path, version, level)
        .await;
    explain_dir(client, path, file).await
}

/// Rewords the error for a directory, which to the shard is a name without versions.
async fn explain_dir<T>(client: &Client, path: &DfsPath, result: Result<T>) -> Outcome<T> {
    if let Err(error) = &result
        && matches!(error.reason, Some(Reason::NoSuchEntry | Reason::IsDir))
        && let Ok(info) = client.fs().stat(path, ReadLevel::Linearizable).await
        && info.kind() == Kind::Dir
    {
        let error = Error::new(
            Code::Conflict,
            "is a directory (`dfs retention` takes one file)",
        );
        return Err(error.at(path).hint(DIR_HINT).into());
    }
    result.map_err(Failure::from)
}
