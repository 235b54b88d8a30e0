//! Pure: `--if-match`, the condition that names one version of one file, and the validators of
//! `--if-none-match`.

use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, DirTag, ETag};
use dfs_json::values::parse_etag;
use dfs_proto::StatTag;

/// `--if-match`, accepted by commands that replace or remove a file.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct IfMatch {
    /// Replace or remove the file only if it has this ETag, which `dfs stat` shows
    #[arg(id = "if_match", long = "if-match", value_name = "ETAG", value_parser = parse_etag)]
    pub etag: Option<ETag>,
}

/// Parses the validator of a listing.
///
/// # Errors
/// `usage` if it is malformed.
pub fn parse_dir_tag(text: &str) -> Result<DirTag> {
    DirTag::parse(text).ok_or_else(|| {
        Error::usage("not the validator of a listing").hint("`dfs ls --json PATH` prints it")
    })
}

/// Parses the validator of an entry's attributes.
///
/// # Errors
/// `usage` if it is malformed.
pub fn parse_stat_tag(text: &str) -> Result<StatTag> {
    StatTag::parse(text).ok_or_else(|| {
        Error::usage("not the validator of a stat").hint("`dfs stat --json PATH` prints it")
    })
}

/// Returns the path to which `--if-none-match` applies.
///
/// # Errors
/// `usage` if there are several.
pub fn ensure_one_path(paths: &[DfsPath]) -> Result<&DfsPath> {
    match paths {
        [only] => Ok(only),
        _ => Err(Error::usage("--if-none-match applies to one path")
            .hint("run one command for each path")),
    }
}
