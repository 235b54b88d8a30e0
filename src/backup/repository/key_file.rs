//! Creates the key of an encrypted repository.

use crate::format::RepositoryKey;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_env::{Env, OpenMode};
use std::io::ErrorKind;
use std::path::Path;

/// Writes a new key durably to a file that only its owner can read.
///
/// # Errors
/// `exists` if the file does, because it may be the only key of a repository.
pub async fn create_key_file(env: &Env, path: &Path) -> Result<RepositoryKey> {
    let mut secret = [0; 32];
    env.rng.fill(&mut secret);
    let key = RepositoryKey::new(secret);
    let file = match env.disk.open(path, OpenMode::CreateNew).await {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            let error = Error::new(Code::Exists, "the file exists, and a key is never replaced");
            return Err(error.at(path.display()).hint("choose another name"));
        }
        opened => opened.map_err(|error| Error::io("create the key file", path, &error))?,
    };
    let write = async {
        let text = Bytes::copy_from_slice(key.to_text().as_bytes());
        file.write_sync(0, vec![text]).await?;
        env.disk.sync_dir(&path.with_file_name(".")).await
    };
    if let Err(error) = write.await {
        // The first error is the one to report.
        let _ = env.disk.remove(path).await;
        return Err(Error::io("write the key file", path, &error));
    }
    Ok(key)
}
