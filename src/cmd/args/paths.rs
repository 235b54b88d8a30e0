//! Pure: the value parsers of the arguments that take paths. An operand whose side depends on its
//! position or its scheme has none; its verb calls `dfs_client::location` itself.

use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser};
use dfs_client::location::{local_path, without_scheme};

/// Turns a `dfs:` URL into its path, and rejects other URLs. The value is a `String`, because a
/// trailing slash matters to some verbs.
pub fn remote() -> ValueParser {
    ValueParser::new(|typed: &str| without_scheme(typed).map(str::to_owned))
}

/// Rejects URLs. The value is a `PathBuf`.
pub fn local() -> ValueParser {
    ValueParser::new(PathBufValueParser::new().try_map(|typed| local_path(&typed)))
}
