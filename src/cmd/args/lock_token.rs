//! Pure: lock tokens on the command line and in the environment.

use dfs_core::error::Result;
use dfs_json::lock_token::parse;
use dfs_proto::LockToken;

/// The variables that `dfs lock` sets for its COMMAND.
pub const TOKEN_VARIABLE: &str = "DFS_LOCK_TOKEN";
pub const FENCE_VARIABLE: &str = "DFS_LOCK_FENCE";

/// `--lock-token`, accepted by commands that modify files and directories.
#[derive(clap::Args, Clone, Default)]
pub struct LockFlag {
    /// Token from `dfs lock`: the locked paths are changed only if that lock is still held
    /// (default: DFS_LOCK_TOKEN)
    #[arg(long, value_name = "TOKEN")]
    pub lock_token: Option<String>,
}

impl std::fmt::Debug for LockFlag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LockFlag").finish_non_exhaustive()
    }
}

/// Parses the value of [`TOKEN_VARIABLE`], which may be absent or empty.
pub fn parse_variable(value: Option<String>) -> Result<Vec<LockToken>> {
    match value.filter(|text| !text.is_empty()) {
        Some(text) => parse(&text).map_err(|error| error.at(TOKEN_VARIABLE)),
        None => Ok(Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_may_be_empty() {
        assert_eq!(parse_variable(Some(String::new())).unwrap(), []);
    }
}
