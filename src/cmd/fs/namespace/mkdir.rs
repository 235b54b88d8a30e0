//! `dfs mkdir`: creates directories.

use crate::args::globals::OpFlag;
use crate::args::paths;
use crate::output::error::{Outcome, replace_hint};
use crate::support::context::Context;
use crate::support::operands::changes::Sender;
use crate::support::operands::items::parse_paths;
use dfs_core::config::units::parse_mode;
use dfs_core::error::{Error, Reason};
use dfs_proto::{AttrChanges, Op};

const EXAMPLES: &str = "\
# Create two directories
dfs mkdir /docs /backups

# Create a directory and any missing parents
dfs mkdir -p /projects/2026/drafts";

/// Create directories
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Create missing parent directories, and do not fail if the directory exists
    #[arg(short, long)]
    parents: bool,
    /// Permission bits in octal (default: 755, or what a default ACL gives)
    #[arg(long, value_name = "MODE", value_parser = parse_mode)]
    mode: Option<u16>,
    #[command(flatten)]
    op: OpFlag,
    /// Remote directories to create
    #[arg(value_name = "PATH", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let paths = parse_paths(&args.paths)?;
    let client = cx.connect_to_change(&args.op.lock, &paths).await?;
    let changes = paths.into_iter().map(|path| Op::Mkdir {
        path,
        parents: args.parents,
        attrs: args.mode.map(AttrChanges::mode).unwrap_or_default(),
        posix: None,
    });
    let mut sender = Sender::new(cx, &client, &args.op);
    sender.hint = hint;
    sender.send_all(changes).await
}

fn hint(error: Error) -> Error {
    match error.reason {
        Some(Reason::DirExists) => error.hint("use `-p` to accept an existing directory"),
        Some(Reason::FileExists { .. } | Reason::NameTaken) => {
            replace_hint(error, "remove it, or choose another name")
        }
        _ => error,
    }
}
