//! `dfs du`: prints the recursive stats of directories and the sizes of files.

use crate::args::globals::ReadFlag;
use crate::fs::stat::for_each_entry;
use crate::output::entry::Entry;
use crate::output::error::Outcome;
use crate::output::text::Escaped;
use crate::support::context::Context;
use clap::ArgAction;
use dfs_core::config::units::human_size;
use dfs_core::types::{DfsPath, Kind};
use dfs_proto::EntryInfo;
use serde::Serialize;

const EXAMPLES: &str = "\
# Show the size of the whole file system
dfs du -h /

# Show the sizes of two directories in bytes
dfs du /docs /photos";

/// Show the total size of directories
///
/// Every directory stores its total size, so this takes the same time however large the directory
/// is. The total is the sum of the sizes of the regular files, including their holes.
/// A total of 16 EiB or more, which only holes can reach, is shown modulo 16 EiB.
#[derive(clap::Args)]
#[command(disable_help_flag = true, after_help = EXAMPLES)]
pub struct Args {
    /// Print human-readable sizes, such as 1.5GiB
    #[arg(short = 'h', long)]
    human: bool,
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    #[command(flatten)]
    read: ReadFlag,
    /// Remote directories, files or quoted patterns
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<String>,
}

#[derive(Serialize)]
struct DuJson<'a> {
    path: &'a DfsPath,
    /// Number of files and directories in the subtree; 0 for a file.
    entries: u64,
    bytes: u64,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let show = |path: &DfsPath, Entry { info, .. }: Entry<'_>| {
        let (entries, bytes) = match info {
            EntryInfo::File(file) if file.kind() == Kind::File => (0, file.size),
            EntryInfo::Dir(dir) => (dir.stats.entries, dir.stats.bytes),
            EntryInfo::File(_) | EntryInfo::Bare { .. } => (0, 0),
        };
        if cx.json() {
            return cx.out.json(&DuJson {
                path,
                entries,
                bytes,
            });
        }
        let shown = Escaped::new(path.as_str(), cx.out.terminal);
        if args.human {
            cx.out.line(format_args!("{}\t{shown}", human_size(bytes)))
        } else {
            cx.out.line(format_args!("{bytes}\t{shown}"))
        }
    };
    for_each_entry(cx, &args.paths, args.read, show).await
}
