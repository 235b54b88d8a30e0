//! `dfs ln`: creates a symbolic link.

use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::Context;
use crate::support::operands::items::show_changed;
use dfs_core::error::{Code, Error, Reason};
use dfs_core::types::DfsPath;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

const EXAMPLES: &str = "\
# Create the link /app/current, which points to /app/releases/7
dfs ln -s releases/7 /app/current

# Point it elsewhere atomically
dfs ln -s releases/8 /app/next
dfs mv --overwrite /app/next /app/current";

/// Create a symbolic link
///
/// The target is stored as it is, and need not exist. The cluster never follows a link; it takes
/// effect when `dfs get` creates it in a local file system. Only a mount makes hard links, but a
/// copy that `dfs cp` makes shares the data of the original.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Create a symbolic link (required)
    #[arg(short, long)]
    symbolic: bool,
    #[command(flatten)]
    op: OpFlag,
    /// What the link points to
    #[arg(value_name = "TARGET")]
    target: OsString,
    /// Remote path of the new link
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    if !args.symbolic {
        let error = Error::usage("only a mount makes hard links");
        return Err(error
            .hint("use ln -s, or `dfs cp` for a copy that shares its data")
            .into());
    }
    let path = DfsPath::parse(&args.path)?;
    let target = args.target.into_vec();
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let created = client
        .fs()
        .symlink(target.into(), &path, &args.op.single())
        .await;
    show_changed(cx, &path, None, &created.map_err(hint)?)
}

fn hint(error: Error) -> Error {
    if error.code == Code::Exists || error.reason == Some(Reason::IsDir) {
        replace_hint(error, "give the full path of the link, which must be free")
    } else {
        error
    }
}
