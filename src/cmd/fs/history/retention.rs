//! `dfs retention`: sets and shows the retention and the legal hold of a version.

use crate::args::globals::{OpFlag, ReadFlag};
use crate::output::entry::lock_text;
use crate::output::error::Outcome;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use clap::Subcommand;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, FileVersion, ReadLevel, RetentionMode, VersionId};
use dfs_json::values::parse_version;
use dfs_json::{RetentionChange, Time, VersionLockJson};

const SET_EXAMPLES: &str = "\
# Keep the current version for a year
dfs retention set /records/2026.csv --for 365d

# Keep version 2 until a date, even against administrators
dfs retention set /records/2026.csv --version 2 --until 2040-01-01T00:00:00Z --mode compliance";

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
    #[arg(value_name = "PATH")]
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
    let until = Time::human(new.map_err(|error| error.at(&path))?.until.wall_time());
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let versioning = client.versioning();
    if args.confirm.shows_action() {
        let number = versioning
            .stat(&path, version, ReadLevel::Linearizable)
            .await?
            .version;
        let mut action = format!(
            "retain version {number} of {path} until {until} in {} mode",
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
        .await?;
    show_changed(cx, &path, None, &changed)
}

async fn set_hold(args: HoldArgs, is_held: bool, cx: &Context) -> Outcome {
    let (path, version) = args.target.parse()?;
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let changed = client
        .versioning()
        .set_legal_hold(&path, version, is_held, &args.op.single())
        .await?;
    show_changed(cx, &path, None, &changed)
}

async fn get(target: &Target, level: ReadLevel, cx: &Context) -> Outcome {
    let (path, version) = target.parse()?;
    let client = cx.connect().await?;
    let file = client.versioning().stat(&path, version, level).await?;
    if cx.json() {
        return cx.out.json(&VersionLockJson::new(&path, &file));
    }
    let locks = lock_text(&file).unwrap_or_else(|| "no retention, no legal hold".to_owned());
    cx.out
        .line(format_args!("version {}: {locks}", file.version))
}
