//! Pure: decides which keys are excluded, and which ones a tree cannot hold.

use crate::xml::Listed;
use dfs_client::types::DfsPath;
use dfs_client::{Error, Excludes, Result};
use dfs_gateway_s3::imported::path_of;

/// Converts the keys of a listing into paths.
///
/// In byte order, all keys between `f` and `f/k` start with `f`. So it finds that pair by remembering
/// only the files whose keys are prefixes of the latest key. In a listing of another order, the cluster
/// rejects the one that it gets last.
#[derive(Default)]
pub(crate) struct KeyChecker {
    /// Each is a proper prefix of the next, so the length of a key bounds their number.
    files: Vec<String>,
}

impl KeyChecker {
    /// Returns the path of the next object below `dir`.
    pub(crate) fn path_of(&mut self, dir: &DfsPath, object: &Listed) -> Result<DfsPath> {
        let key = &object.key;
        if object.size > 0 && (object.is_marker() || key.is_empty()) {
            return Err(invalid_key("it ends in `/` and has content"));
        }
        let path = path_of(dir, key).map_err(invalid_key)?;
        self.files
            .retain(|file| key.starts_with(file) && key != file);
        if let Some(file) = self
            .files
            .iter()
            .find(|file| key[file.len()..].starts_with('/'))
        {
            return Err(invalid_key(&format!("`{file}` is an object too")));
        }
        if !object.is_marker() {
            self.files.push(key.clone());
        }
        Ok(path)
    }
}

/// Returns whether a key, or a directory above it, is excluded.
pub(crate) fn is_excluded(excludes: &Excludes, key: &str) -> bool {
    let mut dirs = key.match_indices('/').map(|(end, _)| &key[..end]);
    dirs.any(|dir| excludes.matches(dir, true))
        || !key.ends_with('/') && excludes.matches(key, false)
}

fn invalid_key(why: &str) -> Error {
    Error::failed(format!("a directory tree cannot hold this key ({why})"))
        .hint("rename it in the source, or use --exclude")
}
