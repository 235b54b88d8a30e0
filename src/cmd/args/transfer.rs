//! Pure: the flags that the verbs which transfer or write files have in common.

use crate::args::etag::IfMatch;
use dfs_client::{Excludes, Overwrite};
use dfs_core::config::units::parse_size;
use dfs_core::error::{Error, Result};
use dfs_core::limits::KIB;
use dfs_core::types::Ack;

/// Below this rate, the streams of a transfer would pause for so long that they count as stalled.
const RATE_MIN: u64 = KIB;

/// What `put` and `get` keep of a tree.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct TreeFlags {
    /// Also keep owners, set-id bits, extended attributes, special files and hard links, where permitted
    #[arg(short, long)]
    pub archive: bool,
    /// Copy what symbolic links point to, instead of the links
    #[arg(short = 'L', long)]
    pub dereference: bool,
    /// Leave out matching entries of a tree; may be repeated. A pattern without `/` matches names at
    /// any depth, a leading `/` means the top of the tree, and a trailing `/` only directories
    #[arg(long, value_name = "GLOB")]
    pub exclude: Vec<String>,
}

impl TreeFlags {
    /// Compiles the patterns of `--exclude`; the error is `usage`.
    pub fn excludes(&self) -> Result<Excludes> {
        Excludes::parse(&self.exclude)
    }
}

/// `--bwlimit`.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct RateFlag {
    /// Limit the transfer to this many bytes per second, such as 10MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    pub bwlimit: Option<u64>,
}

/// `--ack`.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct AckFlag {
    /// Copies of each chunk that must be on disk before it counts as stored: one; one more than
    /// the node failures that the cluster tolerates (quorum), which is 2, or 3 from five nodes on,
    /// or 4 with max_failures 3;
    /// or all. The remaining copies are written in the background
    #[arg(long, value_name = "one|quorum|all", value_parser = parse_ack, default_value = "quorum")]
    pub ack: Ack,
}

/// The condition on the target of a write.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct ConditionFlags {
    /// Fail if the destination exists (the default)
    #[arg(long, conflicts_with_all = ["if_match", "overwrite"])]
    if_absent: bool,
    #[command(flatten)]
    if_match: IfMatch,
    /// Replace the current version, unless it has the same content; fails if another version is
    /// committed meanwhile
    #[arg(long, conflicts_with = "if_match")]
    overwrite: bool,
}

impl ConditionFlags {
    /// Returns the condition for a command with this many sources.
    ///
    /// # Errors
    /// `usage` for `--if-match` with several.
    pub fn overwrite(self, sources: usize) -> Result<Overwrite> {
        match self.if_match.etag {
            Some(_) if sources > 1 => {
                Err(Error::usage("--if-match applies to a single file").hint("name one source"))
            }
            Some(etag) => Ok(Overwrite::IfMatch(etag)),
            None if self.overwrite => Ok(Overwrite::Current),
            None => Ok(Overwrite::IfAbsent),
        }
    }
}

fn parse_rate(text: &str) -> Result<u64> {
    match parse_size(text)? {
        rate @ RATE_MIN.. => Ok(rate),
        _ => Err(Error::usage("the rate is below 1KiB per second").hint("add a unit, as in 10MiB")),
    }
}

fn parse_ack(text: &str) -> Result<Ack, String> {
    match text {
        "one" => Ok(Ack::One),
        "quorum" => Ok(Ack::Quorum),
        "all" => Ok(Ack::All),
        _ => Err("expected one, quorum or all".into()),
    }
}
