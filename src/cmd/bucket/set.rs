//! `dfs bucket set`: changes one setting of a bucket.

use crate::args::bucket::BucketOperand;
use crate::args::globals::OpFlag;
use crate::args::sources::read_text;
use crate::output::error::Outcome;
use crate::support::confirm::ConfirmFlags;
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use dfs_client::access::DocumentKind;
use dfs_client::location::local_path;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Policy, QuotaChange, ReadLevel};
use dfs_gateway_server::bucket::write_document;
use dfs_json::admin::policy::describe_change;
use dfs_json::{VersioningChange, parse_bytes_limit};
use dfs_proto::Op;

const EXAMPLES: &str = "\
# Keep all versions, and limit the size
dfs bucket set photos versioning enabled
dfs bucket set photos quota 100GiB

# Set lifecycle rules, and remove them again
dfs bucket set photos lifecycle rules.json
dfs bucket set photos lifecycle none";

const SETTINGS: [&str; 9] = [
    "versioning",
    "quota",
    "acl",
    "ownership",
    "policy",
    "public-access-block",
    "lifecycle",
    "cors",
    "tags",
];

/// Change one setting of a bucket
///
/// You must own the bucket or be an administrator; only an administrator sets a quota. When the
/// command ends, all gateways obey the change. On a terminal, the first versioning asks first.
/// `dfs policy set` has Object Lock, redundancy and compression.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    confirm: ConfirmFlags,
    #[command(flatten)]
    op: OpFlag,
    #[command(flatten)]
    bucket: BucketOperand,
    /// What to change
    #[arg(value_parser = SETTINGS)]
    setting: String,
    /// For versioning: enabled or suspended. For quota: a size. For acl: private, public-read or
    /// authenticated-read. For ownership: BucketOwnerEnforced. For the others: a local file with the JSON
    /// that `aws s3api` takes, or - for standard input. `none` removes any setting but versioning
    value: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = args.bucket.path(&cx.config)?;
    let op = parse(cx, &args, &path).await?;
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    if args.confirm.shows_action() {
        // This also tells a dry run that the bucket is missing.
        let policies = client.fs().policies(&path, ReadLevel::Linearizable).await?;
        let (action, is_drastic) = match &op {
            Op::SetPolicy { set, .. } => describe_change(&policies, &path, **set, false),
            _ => (
                format!("set the {} of {path} to {}", args.setting, args.value),
                false,
            ),
        };
        if (args.confirm.dry_run || is_drastic) && !args.confirm.allow(cx, &action).await? {
            return Ok(());
        }
    }
    let ids = args.op.single();
    let changed = match op {
        Op::SetDocument { kind, text, .. } => {
            write_document(&client, &path, kind, text.as_deref(), &ids).await?
        }
        op => client.fs().change(op, &ids).await?,
    };
    show_changed(cx, &path, None, &changed)
}

/// Returns the change that the arguments ask for.
async fn parse(cx: &Context, args: &Args, bucket: &DfsPath) -> Result<Op> {
    let path = bucket.clone();
    let value = args.value.as_str();
    if let Some(kind) = DocumentKind::ALL
        .into_iter()
        .find(|it| it.name() == args.setting)
    {
        let text = document(cx, kind, value).await?;
        if let Some(text) = &text {
            kind.validate(bucket, text)
                .map_err(|error| error.at(bucket))?;
        }
        return Ok(Op::SetDocument { path, kind, text });
    }
    if args.setting == "quota" {
        let change = QuotaChange {
            bytes: Some(parse_bytes_limit(value)?),
            entries: None,
        };
        return Ok(Op::SetQuota { path, change });
    }
    let change = VersioningChange {
        versioning: Some(value.to_ascii_lowercase()),
        ..VersioningChange::default()
    };
    let set = Box::new(Policy {
        versioning: change.apply_to(None)?,
        ..Policy::default()
    });
    Ok(Op::SetPolicy {
        path,
        set,
        reset: false,
    })
}

/// Returns the text that a value stands for; `None` removes the document.
async fn document(cx: &Context, kind: DocumentKind, value: &str) -> Result<Option<String>> {
    match (kind, value) {
        (_, "none") | (DocumentKind::Acl, "private") => Ok(None),
        (DocumentKind::Acl, "public-read" | "authenticated-read")
        | (DocumentKind::Ownership, _) => Ok(Some(value.to_owned())),
        (DocumentKind::Acl, _) => {
            Err(Error::usage("unknown ACL")
                .hint("choose private, public-read or authenticated-read"))
        }
        _ => {
            let file = local_path(value.as_ref())?;
            // One byte more lets the validation find a text that is too long.
            let read = cx
                .env
                .run_blocking(move || read_text(&file, kind.bytes_max() as u64 + 1));
            read.await.map(Some).map_err(|error| {
                let error = Error::usage(format!("cannot read the document ({error})"));
                error
                    .at(value)
                    .hint("give a file with its JSON, - or `none`")
            })
        }
    }
}
