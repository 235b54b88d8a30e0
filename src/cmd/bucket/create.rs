//! `dfs bucket create`: creates a private bucket.

use crate::args::bucket::BucketOperand;
use crate::args::globals::OpFlag;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use dfs_core::error::{Code, Error};
use dfs_core::types::{Versioning, Xattrs};
use dfs_gateway_server::bucket::check_name;
use dfs_json::base_name;

const EXAMPLES: &str = "\
# Create the bucket /s3/photos
dfs bucket create photos

# Create one whose versions can be locked
dfs bucket create --object-lock records";

/// Create a bucket that only you can use
///
/// A name has 3 to 63 lowercase letters, digits, hyphens and dots. If it is taken, the exit status is 4.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Keep all versions until they are erased. It can be suspended, but not turned off
    #[arg(long)]
    versioning: bool,
    /// Enable versioning, retentions and legal holds permanently. Only for administrators and the
    /// group object-lock
    #[arg(long)]
    object_lock: bool,
    #[command(flatten)]
    op: OpFlag,
    #[command(flatten)]
    bucket: BucketOperand,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = args.bucket.path(&cx.config)?;
    check_name(base_name(&path)).map_err(|error| error.at(&path))?;
    let directory = cx.config.server.gateway.buckets();
    if path.parent().as_ref() != Some(&directory) {
        let error = Error::usage(format!("S3 shows only the directories in {directory}"));
        return Err(error
            .at(&path)
            .hint("give only a name, or set DFS_S3_DIRECTORY")
            .into());
    }
    let locked = args.object_lock.then_some(Versioning::Locked(None));
    let versioning = locked.or(args.versioning.then_some(Versioning::Enabled));
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let objects = client.objects();
    objects
        .create_bucket_dir(&directory)
        .await
        .map_err(|error| match error.code {
            Code::Denied => replace_hint(error, "ask an administrator to create the first bucket"),
            _ => error,
        })?;
    let ids = args.op.single();
    let created = objects
        .create_bucket(&path, Xattrs::default(), versioning, &ids)
        .await;
    let created = created.map_err(|error| match error.code {
        Code::Exists => replace_hint(error, "choose another name"),
        _ => error,
    })?;
    show_changed(cx, &path, None, &created)
}
