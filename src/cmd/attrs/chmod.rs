//! `dfs chmod`: changes the permission bits of each path.

use crate::args::globals::OpFlag;
use crate::args::mode::Mode;
use crate::args::paths;
use crate::attrs::set_attrs::{set_all, set_each};
use crate::output::error::Outcome;
use crate::support::context::Context;
use crate::support::operands::changes::Sender;
use crate::support::operands::expand::expand_targets;
use crate::support::operands::items::parse_paths;
use dfs_core::types::Kind;
use dfs_proto::{AttrChanges, EntryInfo};

const EXAMPLES: &str = "\
# Set the mode of a file to rw-r-----
dfs chmod 640 /docs/report.pdf

# Let the owner run some scripts
dfs chmod u+x '/app/*.sh'

# Make a tree readable for everyone, and writable only for its owner
dfs chmod -R a+rX,go-w /photos";

/// Change the permissions of files and directories
///
/// A symbolic MODE consists of clauses that are separated by commas. Each names classes (u, g, o,
/// a), an operator (+, -, =) and permissions (r, w, x, s, t). X is x for directories, and for files
/// that already have an x. A clause without a class is for all, but w is then only for the owner.
/// Symbolic links are never followed, and -R leaves them unchanged.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Also change everything below each directory
    #[arg(short = 'R', long)]
    recursive: bool,
    #[command(flatten)]
    op: OpFlag,
    /// Permission bits in octal, such as 755, or a symbolic mode, such as u+x,go-w
    #[arg(value_name = "MODE", value_parser = Mode::parse, allow_hyphen_values = true)]
    mode: Mode,
    /// Remote files, directories or quoted patterns
    #[arg(value_name = "PATH", required = true, value_parser = paths::remote())]
    paths: Vec<String>,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let paths = parse_paths(&args.paths)?;
    let client = cx.connect_to_change(&args.op.lock, &paths).await?;
    let paths = expand_targets(cx, &client, &paths, &args.op.single()).await?;
    let mut sender = Sender::new(cx, &client, &args.op);
    let attrs = |mode, is_dir| AttrChanges {
        mode: args.mode.change(mode, is_dir),
        ..AttrChanges::default()
    };
    if !args.recursive && !args.mode.is_conditional() {
        return set_all(sender, paths, &attrs(0, false)).await;
    }
    // The operations depend on the modes that the entries have, which the first run changes.
    sender.command = Some(format!("chmod {:?} {paths:?}", args.mode));
    let choose = |info: &EntryInfo| {
        let mode = info.attrs().map_or(0, |attrs| attrs.mode);
        (info.kind() != Kind::Symlink).then(|| attrs(mode, info.kind() == Kind::Dir))
    };
    set_each(sender, &client, paths, args.recursive, choose).await
}
