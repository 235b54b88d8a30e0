//! `dfs find`: prints or counts the entries of a tree that match a `Filter`.

use crate::args::globals::ReadFlag;
use crate::args::paths;
use crate::output::error::{Denials, Outcome};
use crate::support::context::Context;
use crate::support::listings::listing::Listing;
use clap::{ValueEnum, value_parser};
use dfs_client::{Client, FindStep};
use dfs_core::config::units::parse_duration;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Kind, WallTime};
use dfs_json::values::{group_id, user_id};
use dfs_json::{FindCountJson, FindTrailer};
use dfs_proto::glob::Glob;
use dfs_proto::{EntryInfo, Filter, FindRequest, SizeTest};
use std::time::Duration;

const EXAMPLES: &str = "\
# Find files by name; the quotes keep the shell from expanding the pattern
dfs find /photos --name '*.jpg'

# Find files over 1 GiB that have not changed for 30 days
dfs find / --type f --size +1GiB --older 30d

# Count the files of a user
dfs find /home --owner ann --type f --count";

/// Search a directory tree for files and directories
///
/// Prints the path of every entry that meets all conditions. If PATH is a directory, it is not
/// listed itself. If PATH is a file, only that file is tested. Symbolic links are not followed.
/// A directory below PATH that you may not read, or whose shard is unavailable, is reported and
/// skipped, and the exit status is 10.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Match names against a pattern with *, ? and [a-z]
    #[arg(long, value_name = "GLOB", value_parser = parse_pattern)]
    name: Option<String>,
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
    /// Match entries of this group, given by name or number
    #[arg(long, value_name = "GROUP")]
    group: Option<String>,
    /// Match only regular files (f), directories (d), symbolic links (l), FIFOs (p), sockets (s),
    /// character devices (c) or block devices (b)
    #[arg(long = "type", value_enum)]
    kind: Option<FindKind>,
    /// Search at most N levels deep; the entries of PATH are at level 1
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    max_depth: Option<u32>,
    /// Stop after N matches
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print only the number of matches; with --json also the total size of the files
    #[arg(long, conflicts_with_all = ["null", "stream"])]
    count: bool,
    /// End each path with a NUL byte, for `xargs -0`; directories get no trailing slash
    #[arg(short = '0', long)]
    null: bool,
    /// With --json, print one document per line as entries are found
    #[arg(long)]
    stream: bool,
    #[command(flatten)]
    read: ReadFlag,
    /// Remote directory to search
    #[arg(value_name = "PATH", value_parser = paths::remote())]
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
    if args.null && cx.json() {
        return Err(Error::usage("-0 cannot be used with --json")
            .hint("leave one out")
            .into());
    }
    let client = cx.connect().await?;
    let filter = filter(&args, &client, cx.env.clock.wall()).await?;
    let limit = args.limit.unwrap_or(u64::MAX);
    let request = FindRequest {
        depth_max: args.max_depth,
        attrs: cx.json(),
        limit: u32::try_from(limit).unwrap_or(u32::MAX),
        ..FindRequest::new(path.clone(), filter)
    };
    let mut search = client.fs().find(request, args.read.level())?;
    let mut listing = Listing::new(cx, &client, args.stream);
    let mut denials = Denials::new(cx.json());
    let mut count = 0;
    let mut bytes = 0_u64;
    while count < limit
        && let Some(step) = search.try_next().await?
    {
        count += u64::from(matches!(step, FindStep::Match(..)));
        match step {
            FindStep::Match(_, info) if args.count => bytes = bytes.saturating_add(size(&info)),
            FindStep::Match(found, _) if args.null => {
                cx.out.write(|out| write!(out, "{found}\0"))?
            }
            FindStep::Match(found, info) => {
                listing.open(&path)?;
                listing.entry(found.as_str(), &found, &info).await?;
            }
            FindStep::Failed(error) => denials.report(&error),
            FindStep::Progress(_) => cx.out.flush()?,
        }
    }
    let scanned = search.scanned();
    if !args.count {
        listing.open(&path)?;
        listing.close(&FindTrailer { scanned })?;
    } else if cx.json() {
        cx.out.json(&FindCountJson {
            path: &path,
            count,
            bytes,
            scanned,
        })?;
    } else {
        cx.out.line(count)?;
    }
    denials.finish()
}

fn size(info: &EntryInfo) -> u64 {
    match info {
        EntryInfo::File(file) if file.kind() == Kind::File => file.size,
        _ => 0,
    }
}

fn parse_pattern(text: &str) -> Result<String> {
    Glob::parse(text).map(|_| text.to_owned())
}

async fn filter(args: &Args, client: &Client, now: WallTime) -> Result<Filter> {
    let mut names = client.fs().account_names();
    if args.owner.is_some() || args.group.is_some() {
        names = client.fs().all_account_names().await?;
    }
    let owner = args.owner.as_ref().map(|it| user_id(&names, it));
    let group = args.group.as_ref().map(|it| group_id(&names, it));
    Ok(Filter {
        name: args.name.clone(),
        size: args.size,
        owner: owner.transpose()?,
        group: group.transpose()?,
        kind: args.kind.map(|kind| match kind {
            FindKind::F => Kind::File,
            FindKind::D => Kind::Dir,
            FindKind::L => Kind::Symlink,
            FindKind::P => Kind::Fifo,
            FindKind::S => Kind::Socket,
            FindKind::C => Kind::CharDevice,
            FindKind::B => Kind::BlockDevice,
        }),
        ..Filter::by_age(now, args.newer, args.older)
    })
}
