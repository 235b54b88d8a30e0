//! `dfs policy`: sets and shows the settings that a directory passes down.

use crate::args::globals::{OpFlag, ReadFlag};
use crate::args::paths;
use crate::attrs::policy_apply;
use crate::output::error::{Outcome, print_note};
use crate::output::policy::{render_conversion, render_policy};
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use clap::builder::RangedI64ValueParser;
use clap::{Subcommand, value_parser};
use dfs_client::Client;
use dfs_core::error::{Error, Result};
use dfs_core::limits::VERSIONS_MAX;
use dfs_core::types::{Coding, Compression, DfsPath, Policy, ReadLevel, Redundancy};
use dfs_json::VersioningChange;
use dfs_json::admin::policy::{
    PolicyJson, describe_change, effective_settings, is_versioned, never_coded,
};
use dfs_json::admin::policy_change::{
    ensure_coding_fits, parse_chunk_size, parse_ec_min_size, parse_inline_size, parse_positive_ms,
};
use dfs_json::values::parse_ms;

const SET_EXAMPLES: &str = "\
# Keep no old versions and no trash in a scratch directory
dfs policy set /scratch --max-versions 0 --trash-for 0s

# Keep the last 50 versions, and all that are younger than 90 days
dfs policy set /docs --keep-versions 50 --keep-for 90d

# Store new files in 1.5 times their size on six nodes, and compress them
dfs policy set /archive --ec 4+2 --compress

# Replicate new files, and erasure code those not modified for 30 days
dfs policy set /data --ec 4+2 --after 30d

# Keep every version, also of removed files
dfs policy set /projects --versioning enabled

# Let no user erase a version in its first 30 days
dfs policy set /tax --object-lock --retain-for 30d --retention-mode compliance

# Inherit everything from the parent directory again
dfs policy set /docs --reset";

const GET_EXAMPLES: &str = "\
# Show the settings of a directory, and where each comes from
dfs policy get /docs";

/// Manage the redundancy, compression and versioning of directories
///
/// Each setting comes from the nearest directory on the path that sets it. The policy of / holds
/// the defaults of the cluster. Only the owner of a directory or an administrator may change its
/// policy, and only an administrator its redundancy and what an administrator has set.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: PolicyVerb,
}

#[derive(Subcommand)]
enum PolicyVerb {
    /// Change the policy of a directory and everything below it
    ///
    /// An old version is kept while it is among the newest --keep-versions or younger than
    /// --keep-for, but only while it is among the newest --max-versions. Sizes, redundancy and
    /// compression apply to new content only; `dfs policy apply` converts stored files.
    /// On a terminal, the first --versioning, --object-lock and a change that keeps less than before
    /// ask first.
    #[command(after_help = SET_EXAMPLES)]
    Set {
        #[command(flatten)]
        fields: Box<Fields>,
        /// Inherit every setting that this command does not give, except versioning and Object Lock
        #[arg(long)]
        reset: bool,
        /// Accept a redundancy that survives fewer failures than the cluster
        #[arg(long)]
        allow_lower_tolerance: bool,
        #[command(flatten)]
        confirm: ConfirmFlags,
        #[command(flatten)]
        op: OpFlag,
        /// Remote directory
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    /// Show the settings in effect at a path, and where each comes from
    ///
    /// Where --after is set, an administrator also sees the latest run that converts cold files.
    #[command(after_help = GET_EXAMPLES)]
    Get {
        #[command(flatten)]
        read: ReadFlag,
        /// Remote directory or file
        #[arg(value_name = "PATH", value_parser = paths::remote())]
        path: String,
    },
    Apply(policy_apply::Args),
}

#[derive(clap::Args)]
struct Fields {
    /// Store this many copies of new content (1 to 5)
    #[arg(long, value_name = "N", value_parser = parse_replicas, conflicts_with = "ec")]
    replicas: Option<Redundancy>,
    /// Erasure code new content on K+M nodes, of which M may fail (K: 2 to 14; M: 1 to 4)
    #[arg(long, value_name = "K+M", value_parser = parse_code)]
    ec: Option<Redundancy>,
    /// With --ec: replicate files and chunks below this size, since reading a coded one takes K seeks
    /// (default and minimum: K times 64KiB; at most 16MiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_ec_min_size)]
    ec_min_size: Option<u32>,
    /// With --ec: store M+1 copies of new content, and let the cluster convert the files that were
    /// not modified for this long
    #[arg(long, value_name = "DUR", value_parser = parse_positive_ms)]
    after: Option<u64>,
    /// Compress new content with zstd where that saves 20 %
    #[arg(long, conflicts_with = "no_compress")]
    compress: bool,
    /// Do not compress new content
    #[arg(long)]
    no_compress: bool,
    /// Keep this many old versions of each file, whatever their age
    #[arg(long, value_name = "N", value_parser = version_count())]
    keep_versions: Option<u32>,
    /// Keep further old versions for this long after they were replaced
    #[arg(long, value_name = "DUR", value_parser = parse_ms)]
    keep_for: Option<u64>,
    /// Never keep more than this many old versions of a file (at most 1,000)
    #[arg(long, value_name = "N", value_parser = version_count())]
    max_versions: Option<u32>,
    /// Let removed entries be undeleted for this long; 0s erases them at once
    #[arg(long, value_name = "DUR", value_parser = parse_ms)]
    trash_for: Option<u64>,
    /// Cut new content into chunks of this size (4KiB to 64MiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_chunk_size)]
    chunk_size: Option<u64>,
    /// Store files up to this size in the metadata (at most 64KiB)
    #[arg(long, value_name = "SIZE", value_parser = parse_inline_size)]
    inline_size: Option<u64>,
    /// Keep the chunks of an interrupted upload for this long
    #[arg(long, value_name = "DUR", value_parser = parse_positive_ms)]
    upload_ttl: Option<u64>,
    /// Keep all versions, also of removed files, until they are erased. It can be suspended, but not
    /// turned off
    #[arg(long, value_name = "STATE", value_parser = ["enabled", "suspended"])]
    versioning: Option<String>,
    /// Enable versioning, retentions and legal holds permanently. Only for administrators and the
    /// group object-lock
    #[arg(long)]
    object_lock: bool,
    /// Retain each new version for this long; 0s removes this default
    #[arg(long, value_name = "DUR", requires = "object_lock")]
    retain_for: Option<String>,
    /// Mode of that retention (default: as before, or governance)
    #[arg(long, value_name = "MODE", requires = "retain_for", value_parser = ["governance", "compliance"])]
    retention_mode: Option<String>,
}

impl Fields {
    fn versioning_change(&self) -> VersioningChange {
        VersioningChange {
            versioning: self.versioning.clone(),
            object_lock: self.object_lock,
            retain_for: self.retain_for.clone(),
            retention_mode: self.retention_mode.clone(),
        }
    }
}

impl From<Fields> for Policy {
    fn from(fields: Fields) -> Policy {
        let compress = fields.compress.then_some(Compression::Zstd);
        Policy {
            redundancy: fields.replicas.or(fields.ec),
            coding: Coding {
                bytes_min: fields.ec_min_size,
                after_ms: fields.after,
            },
            compression: compress.or(fields.no_compress.then_some(Compression::Off)),
            keep_versions: fields.keep_versions,
            keep_for_ms: fields.keep_for,
            versions_max: fields.max_versions,
            trash_ms: fields.trash_for,
            chunk_bytes: fields.chunk_size,
            inline_bytes: fields.inline_size,
            upload_ttl_ms: fields.upload_ttl,
            ..Policy::default()
        }
    }
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    match args.verb {
        PolicyVerb::Set {
            fields,
            reset,
            allow_lower_tolerance,
            confirm,
            op,
            path,
        } => {
            let path = DfsPath::parse(&path)?;
            let versioning = fields.versioning_change();
            let mut set = Policy::from(*fields);
            ensure_coding_fits(&set)?;
            set.versioning = versioning.apply_to(None)?;
            if set == Policy::default() && !reset {
                let error = Error::usage("no setting was given");
                return Err(error.hint("`dfs policy set --help` lists them").into());
            }
            let client = cx.connect_to_change(&op.lock, [&path]).await?;
            if versioning.object_lock {
                set.versioning = versioning.apply_to(client.versioning().state(&path).await?)?;
            }
            if confirm.dry_run {
                let fs = client.fs();
                fs.check_policy(&path, set.redundancy, allow_lower_tolerance)
                    .await?;
            }
            if confirm.shows_action() {
                let policies = client.fs().policies(&path, ReadLevel::Linearizable).await?;
                let (action, is_drastic) = describe_change(&policies, &path, set, reset);
                if (confirm.dry_run || is_drastic) && !confirm.allow(cx, &action).await? {
                    return Ok(());
                }
            }
            let fs = client.fs();
            let ids = op.single();
            let changed = if allow_lower_tolerance {
                fs.set_policy_allowing_lower_tolerance(&path, set, reset, &ids)
                    .await?
            } else {
                fs.set_policy(&path, set, reset, &ids).await?
            };
            if !cx.quiet() && (set.redundancy.is_some() || set.chunk_bytes.is_some()) {
                warn_if_never_coded(&client, &path).await;
            }
            if (set.keep_versions.or(set.versions_max).is_some() || set.keep_for_ms.is_some())
                && let Ok(policies) = fs.policies(&path, ReadLevel::Linearizable).await
            {
                note_unused_limits(cx, &path, &policies)?;
            }
            show_changed(cx, &path, None, &changed)
        }
        PolicyVerb::Apply(args) => policy_apply::run(args, cx).await,
        PolicyVerb::Get { read, path } => get(&DfsPath::parse(&path)?, read.level(), cx).await,
    }
}

async fn get(path: &DfsPath, level: ReadLevel, cx: &Context) -> Outcome {
    let client = cx.connect().await?;
    let policies = client.fs().policies(path, level).await?;
    let settings = effective_settings(&policies);
    // Only the leader tells, and a weaker read must work without one.
    let mut conversion = None;
    if level == ReadLevel::Linearizable {
        conversion = client.fs().conversion_at(path, &policies).await?;
    }
    if cx.json() {
        return cx
            .out
            .json(&PolicyJson::new(path, &settings).with_conversion(conversion));
    }
    cx.out.text(render_policy(&settings))?;
    if let Some(dir) = conversion {
        cx.out.text(render_conversion(&dir.into()))?;
    }
    note_unused_limits(cx, path, &policies)
}

fn note_unused_limits(cx: &Context, path: &DfsPath, policies: &[(DfsPath, Policy)]) -> Outcome {
    if cx.json() || !is_versioned(policies) {
        return Ok(());
    }
    cx.advise(format_args!(
        "{path}: keep-versions, keep-for and max-versions have no effect in a versioned tree; \
         `dfs rm --version` and lifecycle rules erase versions"
    ))
}

/// Warns if the chunks of a directory are too small for its erasure code.
async fn warn_if_never_coded(client: &Client, dir: &DfsPath) {
    let Ok(policies) = client.fs().policies(dir, ReadLevel::Linearizable).await else {
        return;
    };
    if let Some(warning) = never_coded(Policy::inherited(policies.into_iter().map(|(_, own)| own)))
    {
        print_note(format_args!("{dir}: {warning}; raise --chunk-size"));
    }
}

pub(crate) fn parse_replicas(text: &str) -> Result<Redundancy> {
    let count = text.strip_suffix('x').unwrap_or(text).parse();
    Redundancy::replicas(count.map_err(|_| Error::usage("expected a number of copies, such as 2"))?)
}

pub(crate) fn parse_code(text: &str) -> Result<Redundancy> {
    if !text.contains('+') {
        return Err(Error::usage("expected K+M, such as 4+2"));
    }
    text.parse()
}

fn version_count() -> RangedI64ValueParser<u32> {
    value_parser!(u32).range(0..=i64::from(VERSIONS_MAX))
}
