//! Pure: `--if-match`, the condition that names one version of one file.

use dfs_core::error::{Error, Result};
use dfs_core::types::ETag;

/// `--if-match`, accepted by commands that replace or remove a file.
#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub struct IfMatch {
    /// Replace or remove the file only if it has this ETag, which `dfs stat` shows
    #[arg(id = "if_match", long = "if-match", value_name = "ETAG", value_parser = parse_etag)]
    pub etag: Option<ETag>,
}

/// Parses an ETag.
///
/// # Errors
/// `usage` if it is malformed.
pub fn parse_etag(text: &str) -> Result<ETag> {
    ETag::parse(text).ok_or_else(|| {
        Error::usage("bad ETag (not of the form VERSION-ID)").hint("`dfs stat PATH` shows the ETag")
    })
}
