//! `dfs find`: walks a tree and prints the entries that match a `Filter`.

use crate::args::filter::{Filter, SizeTest};
use crate::args::glob::Glob;
use crate::args::globals::ReadFlag;
use crate::output::error::{Denials, Outcome};
use crate::support::context::Context;
use crate::support::listings::listing::Listing;
use clap::ValueEnum;
use dfs_client::{WalkOptions, WalkStep};
use dfs_core::config::units::parse_duration;
use dfs_core::types::{DfsPath, Kind, Uid};
use dfs_json::values::user_id;
use dfs_json::{EmptyTrailer, base_name};
use dfs_proto::EntryInfo;
use std::time::Duration;

const EXAMPLES: &str = "\
# Find files by name; the quotes keep the shell from expanding the pattern
dfs find /photos --name '*.jpg'

# Find files over 1 GiB that have not changed for 30 days
dfs find / --type f --size +1GiB --older 30d";

/// Search a directory tree for files and directories
///
/// Prints the path of every entry that meets all conditions. If PATH is a directory, it is not
/// listed itself. If PATH is a file, only that file is tested. Symbolic links are not followed.
/// A directory that you may not read is reported and skipped, and the exit status is 10.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Match names against a pattern with *, ? and [a-z]
    #[arg(long, value_name = "GLOB", value_parser = Glob::parse)]
    name: Option<Glob>,
    /// Match entries modified at most this long ago, such as 24h
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    newer: Option<Duration>,
    /// Match entries modified at least this long ago, such as 7d
    #[arg(long, value_name = "DUR", value_parser = parse_duration)]
    older: Option<Duration>,
    /// Match files larger than +SIZE, smaller than -SIZE, or of exactly SIZE
    #[arg(long, value_name = "SIZE", value_parser = SizeTest::parse, allow_hyphen_values = true)]
    size: Option<SizeTest>,
    /// Match entries owned by this user, given by name or number
    #[arg(long, value_name = "USER")]
    owner: Option<String>,
    /// Match only regular files (f), directories (d), symbolic links (l), FIFOs (p), sockets (s),
    /// character devices (c) or block devices (b)
    #[arg(long = "type", value_enum)]
    kind: Option<FindKind>,
    /// With --json, print one document per line as entries are found
    #[arg(long)]
    stream: bool,
    #[command(flatten)]
    read: ReadFlag,
    /// Remote directory to search
    #[arg(value_name = "PATH")]
    path: String,
}

#[derive(Clone, Copy, ValueEnum)]
enum FindKind {
    F,
    D,
    L,
    P,
    S,
    C,
    B,
}

pub async fn run(args: Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let level = args.read.level();
    let now = cx.env.clock.wall();
    let client = cx.connect().await?;
    let owner = match &args.owner {
        Some(owner) => Some(user_id(&client.fs().all_account_names().await?, owner)?),
        None => None,
    };
    let mut listing = Listing::new(cx, &client, args.stream);
    let filter = filter(args, owner);
    let root = client.fs().stat(&path, level).await?;
    if let EntryInfo::File(_) = root {
        listing.open(&path)?;
        if filter.matches(base_name(&path), &root, now) {
            listing.entry(path.as_str(), &path, &root).await?;
        }
        return listing.close(&EmptyTrailer {});
    }
    let attrs = cx.json() || filter.needs_attributes();
    let options = WalkOptions {
        attrs,
        level,
        ..WalkOptions::default()
    };
    let mut walk = client.fs().walk(&path, options);
    let mut denials = Denials::new(cx.json());
    while let Some(step) = walk.try_next().await.map_err(|e| e.at(&path))? {
        listing.open(&path)?;
        match step {
            WalkStep::Entry(visit) if filter.matches(visit.name.as_str(), &visit.info, now) => {
                listing
                    .entry(visit.path.as_str(), &visit.path, &visit.info)
                    .await?;
            }
            WalkStep::Failed(error) => denials.report(&error),
            WalkStep::Entry(_) | WalkStep::Page | WalkStep::Leave(_) => {}
        }
    }
    listing.close(&EmptyTrailer {})?;
    denials.finish()
}

fn filter(args: Args, owner: Option<Uid>) -> Filter {
    Filter {
        name: args.name,
        newer: args.newer,
        older: args.older,
        size: args.size,
        owner,
        kind: args.kind.map(|kind| match kind {
            FindKind::F => Kind::File,
            FindKind::D => Kind::Dir,
            FindKind::L => Kind::Symlink,
            FindKind::P => Kind::Fifo,
            FindKind::S => Kind::Socket,
            FindKind::C => Kind::CharDevice,
            FindKind::B => Kind::BlockDevice,
        }),
    }
}
