//! Pure: the request for the keys of a bucket in S3's order, and its response.
//!
//! A key is a path relative to the bucket's directory; that of a directory ends in `/`. A
//! *position* is any byte string, and orders like a key. A scan reads the keys at or after a
//! position in one shard, and returns the position at which to continue, in whichever shard.

use crate::read::dir::DirInfo;
use dfs_core::types::{Attrs, DfsPath, FileInfo, FileVersion, Name};
use serde::{Deserialize, Serialize};

/// A request for the next keys of a bucket. The shard that owns [`start_dir`](Self::start_dir)
/// serves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanRequest {
    /// The directory to which keys are relative.
    pub bucket: DfsPath,
    /// Only keys that start with this text. It may end inside a name.
    pub prefix: String,
    /// Keys that contain this text after the prefix are replaced by one item for their common
    /// prefix, up to and including its first occurrence. Empty: none are.
    pub delimiter: String,
    /// The position at which to start. Nothing is found unless it starts with the prefix.
    pub from: Vec<u8>,
    /// Maximum number of items; raised to 1, and lowered to `PAGE_ENTRIES_MAX`.
    pub limit: u32,
}

/// What a scan returns for an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanMode {
    /// Its current version.
    Keys,
    /// All versions and delete markers. Of the key at the start, only those `before` a number.
    Versions { before: Option<FileVersion> },
    /// No objects, but each directory in `bucket` under its name, also a hidden one, which was removed with
    /// history below it. The roots of shards are left out. The prefix and the delimiter must be empty.
    Subdirs,
}

impl ScanRequest {
    /// Returns the request for the first items that sort after the key `after`, which need not
    /// exist; empty: from the start. As in S3, a common prefix of `after` itself is not among them.
    pub fn new(bucket: &DfsPath, prefix: &str, delimiter: &str, after: &str) -> ScanRequest {
        let mut request = ScanRequest {
            bucket: bucket.clone(),
            prefix: prefix.to_owned(),
            delimiter: delimiter.to_owned(),
            from: prefix.into(),
            limit: u32::MAX,
        };
        if !after.is_empty() && after >= prefix {
            request.from = match request.common_prefix(after) {
                Some(common) => position_after_prefix(common),
                None => position_after_key(after),
            };
        }
        request
    }

    /// Returns the common prefix that replaces a key, if any.
    pub fn common_prefix<'k>(&self, key: &'k str) -> Option<&'k str> {
        // A search takes time for the length of the delimiter, even in a short key.
        if self.delimiter.is_empty() || self.delimiter.len() > key.len() {
            return None;
        }
        let at = key.strip_prefix(&self.prefix)?.find(&self.delimiter)?;
        Some(&key[..self.prefix.len() + at + self.delimiter.len()])
    }

    /// Returns the deepest directory that the prefix names. The scan reads nothing outside it.
    pub fn top_dir(&self) -> DfsPath {
        self.dir_of(self.prefix.as_bytes())
    }

    /// Returns the deepest directory that the position names. It need not exist.
    pub fn start_dir(&self) -> DfsPath {
        if self.from.starts_with(self.prefix.as_bytes()) {
            self.dir_of(&self.from)
        } else {
            self.top_dir()
        }
    }

    /// Returns the position among the names of `dir`, which is on the way to [`Self::start_dir`].
    pub fn start_name_in(&self, dir: &DfsPath) -> &[u8] {
        let prefix = self.prefix.as_bytes();
        let position = if self.from.starts_with(prefix) {
            &self.from
        } else {
            prefix
        };
        let mut names = position.split(|byte| *byte == b'/');
        let depth = dir.depth().saturating_sub(self.bucket.depth());
        names.nth(depth).unwrap_or_default()
    }

    /// Follows the components that end in `/`, up to the first that no path can have.
    fn dir_of(&self, position: &[u8]) -> DfsPath {
        let mut dir = self.bucket.clone();
        for part in position.split_inclusive(|byte| *byte == b'/') {
            let name = (part.strip_suffix(b"/"))
                .and_then(|name| Name::parse(std::str::from_utf8(name).ok()?).ok());
            match name.and_then(|name| dir.join(&name).ok()) {
                Some(below) => dir = below,
                None => break,
            }
        }
        dir
    }
}

/// Returns the first position after a key.
pub fn position_after_key(key: &str) -> Vec<u8> {
    [key.as_bytes(), &[0]].concat()
}

/// Returns the first position after all keys that start with a text, which must not be empty.
pub fn position_after_prefix(prefix: &str) -> Vec<u8> {
    let mut position = prefix.as_bytes().to_vec();
    if let Some(last) = position.last_mut() {
        // UTF-8 has no byte 0xff.
        *last += 1;
    }
    position
}

/// The response to a [`ScanRequest`], from one state of one shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanPage {
    /// In byte order of their keys. There may be none although more follow.
    pub items: Vec<ScanItem>,
    /// The position at which to continue, beyond that of the request. `None`: no keys follow.
    pub next: Option<Vec<u8>>,
}

/// A key or a common prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScanItem {
    pub key: String,
    pub entry: ScanEntry,
}

/// What the key of a [`ScanItem`] stands for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScanEntry {
    /// A regular file.
    Object {
        /// Its current version.
        file: FileInfo,
        /// Number of its superseded versions that are kept; 0 if the user may not read the file.
        old_versions: u32,
    },
    /// A directory that is a key itself.
    Marker(Attrs),
    /// One or more keys that start with this one.
    CommonPrefix,
    /// A version of a regular file, or a delete marker. A scan of versions returns these instead of
    /// `Object`, newest first. Without versioning, an unreadable file has only its current one.
    Version { file: FileInfo, is_latest: bool },
    /// The only entry of [`ScanMode::Subdirs`].
    Subdir { dir: Box<DirInfo>, is_hidden: bool },
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::codec::encode;

    fn request(prefix: &str, delimiter: &str, after: &str) -> ScanRequest {
        ScanRequest::new(&DfsPath::parse("/b").unwrap(), prefix, delimiter, after)
    }

    #[test]
    fn golden_bytes_of_a_request_and_a_page() {
        let request = ScanRequest {
            limit: 9,
            ..request("p", "/", "pq")
        };
        let bytes = b"\x02\x02/b\x01p\x01/\x03pq\x00\x09";
        assert_eq!(encode(&request), bytes);
        let key = "p/".into();
        let entry = ScanEntry::CommonPrefix;
        let page = ScanPage {
            items: vec![ScanItem { key, entry }],
            next: Some(position_after_prefix("p/")),
        };
        assert_eq!(encode(&page), b"\x02\x01\x02p/\x02\x01\x02p0");
    }

    #[test]
    fn directories_end_before_a_component_that_no_path_has() {
        for (prefix, dir) in [
            ("a/b", "/b/a"),
            ("a/b/", "/b/a/b"),
            ("a//b/", "/b/a"),
            ("a/../c/", "/b/a"),
            ("/a/", "/b"),
        ] {
            assert_eq!(request(prefix, "", "").top_dir().as_str(), dir);
        }
    }
}
