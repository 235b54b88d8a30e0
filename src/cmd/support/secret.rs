//! Reads join tokens and secret keys from where other users of the machine cannot see them.

use crate::args::paths;
use crate::args::sources::read_text;
use crate::support::context::{Context, env_var};
use dfs_core::error::{Error, Result};
use std::path::{Path, PathBuf};

/// Far more than any token or key, but little enough to read from `/dev/zero`.
const FILE_BYTES_MAX: u64 = 4_096;

#[derive(clap::Args)]
pub struct TokenFlags {
    /// Token from `dfs token create`. Other users of this machine can see it in `ps`, unlike
    /// --token-file or the variable DFS_TOKEN
    #[arg(long, value_name = "TOKEN")]
    token: Option<String>,
    /// Read the token from this file; `-` is standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token", value_parser = paths::local())]
    token_file: Option<PathBuf>,
}

impl TokenFlags {
    /// Returns whether one of the flags is given.
    pub fn is_given(&self) -> bool {
        self.token.is_some() || self.token_file.is_some()
    }

    /// Returns the token of a flag, or else that of `DFS_TOKEN`.
    ///
    /// # Errors
    /// As for [`read_secret`].
    pub async fn read(&self, cx: &Context) -> Result<Option<String>> {
        if let Some(file) = &self.token_file {
            return read_secret(cx, file).await.map(Some);
        }
        let variable = || env_var("DFS_TOKEN").filter(|token| !token.is_empty());
        Ok(self.token.clone().or_else(variable))
    }
}

/// Returns the text of a file, or of standard input for `-`, without surrounding white space.
///
/// # Errors
/// `usage` if it is unreadable or empty. The error never contains the text.
pub async fn read_secret(cx: &Context, file: &Path) -> Result<String> {
    let file = file.to_owned();
    cx.env.run_blocking(move || read_trimmed(&file)).await
}

fn read_trimmed(file: &Path) -> Result<String> {
    let why = match read_text(file, FILE_BYTES_MAX).as_deref().map(str::trim) {
        Err(error) => format!("cannot read the secret ({error})"),
        Ok("") => "it is empty".to_owned(),
        Ok(secret) => return Ok(secret.to_owned()),
    };
    let hint = "give a file that contains only the secret";
    Err(Error::usage(why).at(file.display()).hint(hint))
}
