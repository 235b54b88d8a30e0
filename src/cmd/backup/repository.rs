//! What the verbs of `dfs backup` share: the key, the repository, and the JSON of a backup.

use crate::args::paths;
use crate::support::context::Context;
use crate::support::secret::read_secret;
use dfs_backup::format::{BackupFailure, RepositoryKey};
use dfs_backup::repository::{Backup, Repository, RepositoryOptions};
use dfs_core::error::{Code, Error, Result};
use dfs_json::backup::{BackupFailureJson, BackupJson};
use std::path::{Path, PathBuf};

/// `--key-file`.
#[derive(clap::Args)]
pub struct KeyFlag {
    /// The key of an encrypted repository, from `dfs backup keygen`
    #[arg(
        long,
        value_name = "FILE",
        env = "DFS_BACKUP_KEY_FILE",
        hide_env_values = true,
        value_parser = paths::local()
    )]
    key_file: Option<PathBuf>,
}

impl KeyFlag {
    /// Returns the repository at `location`, and has its locks removed after a signal.
    ///
    /// # Errors
    /// `denied` if the key file is unreadable or holds no key; `usage` for an invalid location.
    pub async fn repository(
        &self,
        cx: &Context,
        location: &str,
        bytes_per_second: Option<u64>,
    ) -> Result<Repository> {
        let key = match &self.key_file {
            Some(file) => Some(read_key(cx, file).await?),
            None => None,
        };
        let options = RepositoryOptions {
            key,
            bytes_per_second,
        };
        let repository = Repository::new(cx.env.clone(), location, options)?;
        cx.repository.get_or_init(|| repository.clone());
        Ok(repository)
    }
}

async fn read_key(cx: &Context, file: &Path) -> Result<RepositoryKey> {
    let denied = |message: &str| {
        let hint = "give the file that `dfs backup keygen` wrote";
        Error::new(Code::Denied, message)
            .at(file.display())
            .hint(hint)
    };
    let text = read_secret(cx, file)
        .await
        .map_err(|error| denied(&error.message))?;
    RepositoryKey::parse(&text).ok_or_else(|| denied("it is not a backup key"))
}

pub fn backup_json(backup: &Backup) -> BackupJson {
    let manifest = &backup.manifest;
    let failure = |it: &BackupFailure| BackupFailureJson {
        path: it.path.clone(),
        message: it.message.clone(),
    };
    BackupJson {
        id: backup.id.to_string(),
        cluster: manifest.cluster.to_string(),
        path: manifest.path.clone(),
        created: manifest.created,
        files: manifest.files,
        dirs: manifest.dirs,
        bytes: manifest.bytes,
        failed: manifest.failed,
        failures: manifest.failures.iter().map(failure).collect(),
        excludes: manifest.excludes.clone(),
        user: manifest.user.clone(),
        as_of: manifest.as_of(),
    }
}
