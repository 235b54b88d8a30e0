//! `dfs upload`: lists and aborts unfinished uploads.

use crate::args::paths;
use crate::output::error::{Failure, Outcome};
use crate::output::table::Table;
use crate::output::text::Count;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::items::Items;
use dfs_client::AccountNames;
use dfs_core::config::units::{human_duration, human_size, parse_duration};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, UploadId, WallTime};
use dfs_json::Time;
use dfs_json::admin::{AbortedJson, UploadJson};
use dfs_proto::space::UnfinishedUpload;
use std::time::Duration;

const LS_EXAMPLES: &str = "\
# List all unfinished uploads
dfs upload ls

# List those to one bucket
dfs upload ls /s3/backups";

const RM_EXAMPLES: &str = "\
# Abort the uploads to one file
dfs upload rm /data/big.iso

# Show the uploads that have been idle for six hours, then abort them
dfs upload rm --older 6h -n
dfs upload rm --older 6h";

/// List or abort unfinished uploads (`dfs put` uploads files)
///
/// An upload whose client has stopped keeps its space until it expires, so that it can be resumed.
/// An administrator sees and aborts all uploads, and other users only their own.
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List the unfinished uploads, native ones and S3 multipart uploads
    #[command(after_help = LS_EXAMPLES)]
    Ls {
        /// Only uploads to this path or below it
        #[arg(default_value = "/", value_parser = paths::remote())]
        path: String,
    },
    #[command(alias = "abort")]
    Rm(Rm),
}

/// Abort uploads, so that garbage collection frees their space
///
/// A client that is still writing fails, and its file is not changed.
#[derive(clap::Args)]
#[command(after_help = RM_EXAMPLES)]
struct Rm {
    /// An id that `dfs upload ls` shows, or a path for all uploads to it or below it
    #[arg(value_name = "ID|PATH", required_unless_present = "older")]
    #[arg(value_parser = paths::remote())]
    targets: Vec<String>,
    /// Only uploads that have been idle for this long; running ones are active every 5 minutes
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    older: Option<Duration>,
    #[command(flatten)]
    confirm: ConfirmFlags,
}

/// An operand of `dfs upload rm`.
enum Target {
    Id(UploadId),
    Under(DfsPath),
}

impl Target {
    fn parse(text: &str) -> Result<Target> {
        if text.starts_with('/') {
            return DfsPath::parse(text).map(Target::Under);
        }
        UploadId::parse(text).map(Target::Id).ok_or_else(|| {
            let why = format!("`{text}` is neither the id of an upload nor an absolute path");
            Error::usage(why).hint("`dfs upload ls` lists both")
        })
    }

    fn matches(&self, upload: &UnfinishedUpload) -> bool {
        match self {
            Target::Id(id) => upload.upload.id == *id,
            Target::Under(path) => upload.path.is_at_or_below(path),
        }
    }

    fn not_found(&self) -> Error {
        let error = match self {
            Target::Id(id) => Error::not_found(format!("there is no unfinished upload {id}")),
            Target::Under(path) => Error::not_found("there is no unfinished upload").at(path),
        };
        error.hint("`dfs upload ls` lists them")
    }
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = match args.verb {
        Verb::Ls { path } => DfsPath::parse(&path)?,
        Verb::Rm(args) => return abort(args, cx).await,
    };
    let client = cx.connect().await?;
    let uploads = client.admin().unfinished_uploads(&path).await?;
    let names = client.fs().all_account_names().await?;
    if cx.json() {
        cx.out.json(&documents(&uploads, &names, cx))
    } else {
        cx.out.text(table(&uploads, &names))
    }
}

async fn abort(args: Rm, cx: &Context) -> Outcome {
    let targets = args.targets.iter().map(|text| Target::parse(text));
    let targets = targets.collect::<Result<Vec<_>>>()?;
    let client = cx.connect().await?;
    let mut uploads = match &targets[..] {
        [Target::Under(path)] => client.admin().unfinished_uploads(path).await?,
        _ => client.admin().unfinished_uploads(&DfsPath::root()).await?,
    };
    let is_unknown = |target: &&Target| !uploads.iter().any(|it| target.matches(it));
    if let Some(target) = targets
        .iter()
        .find(is_unknown)
        .filter(|_| args.older.is_none())
    {
        return Err(target.not_found().into());
    }
    let idle_min = args.older.unwrap_or_default();
    uploads.retain(|upload| {
        let is_named = targets.is_empty() || targets.iter().any(|it| it.matches(upload));
        is_named && Duration::from_millis(upload.idle_ms) >= idle_min
    });
    let names = client.fs().all_account_names().await?;
    let dry_run = args.confirm.dry_run;
    let mut items = Items::new(uploads.len(), cx);
    if !dry_run && !uploads.is_empty() {
        let action = format!("abort {}", summary(&uploads));
        args.confirm.allow(cx, &action).await?;
        for upload in std::mem::take(&mut uploads) {
            // The question may have been open for long, so the node checks the idle time again.
            let aborted = client
                .admin()
                .abort_upload(&upload, idle_min)
                .await
                .map_err(Failure::from);
            uploads.extend(items.record(aborted)?.map(|()| upload));
        }
    }
    if cx.json() {
        cx.out.json(&AbortedJson {
            dry_run,
            uploads: documents(&uploads, &names, cx),
            bytes: total_bytes(&uploads),
        })?;
    } else {
        if !uploads.is_empty() {
            cx.out.text(table(&uploads, &names))?;
        }
        let done = if dry_run {
            "dry run: would abort"
        } else {
            "aborted"
        };
        cx.out.line(format_args!("{done} {}", summary(&uploads)))?;
    }
    items.finish()
}

fn total_bytes(uploads: &[UnfinishedUpload]) -> u64 {
    let sizes = uploads.iter().map(|it| it.bytes);
    sizes.fold(0, u64::saturating_add)
}

fn summary(uploads: &[UnfinishedUpload]) -> String {
    let count = Count(uploads.len() as u64, "upload", "uploads");
    format!("{count} ({})", human_size(total_bytes(uploads)))
}

fn kind(upload: &UnfinishedUpload) -> &'static str {
    upload.multipart_created.map_or("native", |_| "multipart")
}

fn documents<'a>(
    uploads: &'a [UnfinishedUpload],
    names: &AccountNames,
    cx: &Context,
) -> Vec<UploadJson<'a>> {
    let now = cx.env.clock.wall().0;
    let text = |at| Time::exact(at).to_string();
    let document = |it: &'a UnfinishedUpload| UploadJson {
        id: it.upload.id.to_string(),
        path: &it.path,
        owner: names.user(it.user).into_owned(),
        kind: kind(it),
        bytes: it.bytes,
        started: it.multipart_created.map(|at| text(at.wall_time())),
        last_active: text(WallTime(now.saturating_sub_unsigned(it.idle_ms))),
        expires: text(WallTime(now.saturating_add_unsigned(it.expires_in_ms))),
    };
    uploads.iter().map(document).collect()
}

fn table(uploads: &[UnfinishedUpload], names: &AccountNames) -> Table {
    let duration = |ms| human_duration(Duration::from_millis(ms));
    let mut table = Table::new(&["ID", "KIND", "OWNER", "SIZE", "IDLE", "EXPIRES IN", "PATH"]);
    for upload in uploads {
        table.row(vec![
            upload.upload.id.to_string(),
            kind(upload).into(),
            names.user(upload.user).to_string(),
            human_size(upload.bytes),
            duration(upload.idle_ms),
            duration(upload.expires_in_ms),
            upload.path.to_string(),
        ]);
    }
    table
}
