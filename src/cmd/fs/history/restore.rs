//! `dfs restore`: commits the contents of an old version as a new version.

use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::text::Escaped;
use crate::support::context::Context;
use crate::support::transfer::show_put;
use dfs_core::types::{DfsPath, FileVersion};
use dfs_json::values::parse_version;

const EXAMPLES: &str = "\
# Make the contents of version 2 current again, as a new version
dfs restore /docs/report.pdf --version 2";

/// Restore an old version of a file as its newest version
///
/// The new version shares its data with the old one, and keeps the file's current attributes. In a
/// versioned tree, PATH may be a removed file.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Version to restore, as shown by `dfs versions`
    #[arg(long, value_name = "N", value_parser = parse_version)]
    version: FileVersion,
    #[command(flatten)]
    op: OpFlag,
    /// Remote file
    #[arg(value_name = "PATH", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let client = cx.connect_to_change(&args.op.lock, [&path]).await?;
    let file = client
        .files()
        .restore(&path, args.version, &args.op.single())
        .await?;
    show_put(cx, &file, false)?;
    if cx.json() || cx.quiet() {
        return Ok(());
    }
    let shown = Escaped::new(path.as_str(), cx.out.terminal);
    cx.out
        .line(format_args!("{shown} version {}", file.etag.version))
}
