//! Finds the user's identity and cluster. The command line and the Python package share these rules.

use crate::api::options::ConnectOptions;
use crate::transfer::memory::MemoryPool;
use dfs_core::config::{ClientConfig, state_dir};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::WINDOW_BYTES_DEFAULT;
use dfs_identity::{Identity, default_identity_path};
use dfs_net::ClientTls;
use std::path::{Path, PathBuf};

impl ConnectOptions {
    /// Returns the options for connecting with `identity` under the user's settings.
    ///
    /// # Errors
    /// Fails if the identity's certificate or key is invalid.
    pub fn configured(config: &ClientConfig, identity: &Identity) -> Result<ConnectOptions> {
        let named = &config.cluster;
        let endpoints = if named.is_empty() {
            identity.addresses.clone()
        } else {
            named.clone()
        };
        let tls = ClientTls::new(&identity.credentials)?;
        let mut options = ConnectOptions::new(endpoints, tls);
        options.timeout = config.timeout.unwrap_or(options.timeout);
        options.congestion = config.congestion.unwrap_or_default();
        options.state_dir = state_dir(&|name| std::env::var(name).ok());
        // Named nodes replace the cached ones too. Falling back to those would run the command on
        // the identity's cluster when the user has named another.
        options.cluster = named.is_empty().then_some(identity.cluster()?);
        let share_bytes = config.window.unwrap_or(0).max(WINDOW_BYTES_DEFAULT);
        options.memory = MemoryPool::new(share_bytes, share_bytes);
        Ok(options)
    }
}

/// Loads the identity from the given file or the default location, and returns it with its path.
///
/// # Errors
/// `denied` if the file does not exist; with a hint if no file was given.
pub fn load_identity(named: Option<&Path>) -> Result<(Identity, PathBuf)> {
    if let Some(path) = named {
        return Ok((Identity::load(path)?, path.to_owned()));
    }
    let path = default_identity_path()?;
    if !path.exists() {
        return Err(no_identity(&path));
    }
    Ok((Identity::load(&path)?, path))
}

fn no_identity(path: &Path) -> Error {
    let why = format!(
        "no identity to connect with ({} does not exist)",
        path.display()
    );
    Error::new(Code::Denied, why).hint(
        "log in with `dfs login HOST:PORT --token T` or, on a node, `dfs login --data DIR`; pass an \
         identity with --identity FILE; or start a new cluster with `dfs serve`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_an_identity_the_error_says_how_to_get_one() {
        let error = no_identity(Path::new("/x"));
        assert_eq!(error.code, Code::Denied);
        assert_eq!(
            error.to_string(),
            "no identity to connect with (/x does not exist); log in with `dfs login HOST:PORT \
             --token T` or, on a node, `dfs login --data DIR`; pass an identity with --identity FILE; \
             or start a new cluster with `dfs serve`"
        );
    }

    #[test]
    fn a_missing_identity_file_is_named_in_the_error() {
        let error = load_identity(Some(Path::new("/nonexistent/me.dfs"))).unwrap_err();
        assert_eq!(error.code, Code::Denied);
        assert_eq!(error.path.as_deref(), Some("/nonexistent/me.dfs"));
    }
}
