//! The options of downloads.

use crate::transfer::exclude::Excludes;
use crate::transfer::pacer::Pacer;
use dfs_core::error::{Error, Result};
use dfs_core::limits::WINDOW_BYTES_DEFAULT;
use dfs_core::types::{FileVersion, ReadLevel};
use std::ops::Range;

/// Options for downloads.
#[derive(Clone, Debug)]
pub struct GetOptions {
    /// The version to read. `None`: the current one.
    pub version: Option<FileVersion>,
    /// The byte range `start..end` to read; an `end` of `None` is the end of the file. `None`: the
    /// entire file.
    pub range: Option<(u64, Option<u64>)>,
    /// Replaces existing local files, but never a directory. Default: false.
    pub force: bool,
    /// Also keeps numeric owners, set-id bits, extended attributes and special files, and applies
    /// attributes to directories that exist already. Default: false.
    pub archive: bool,
    /// Reads what remote symbolic links point to, instead of the links. Default: false.
    pub follow_links: bool,
    /// The entries that `get_tree` leaves out. Default: none.
    pub excludes: Excludes,
    /// Only announces and counts the changes of a tree. Default: false.
    pub dry_run: bool,
    /// How fresh the metadata must be. Default: linearizable.
    pub level: ReadLevel,
    /// Maximum bytes in flight, within the client's memory pool; one chunk is always allowed.
    /// Default: 128 MiB.
    pub window_bytes: u64,
    /// Maximum bytes of content per second. `None`: no limit.
    pub bytes_per_second: Option<u64>,
    /// Files, or batches of small files, that `get_tree` downloads concurrently. Default: 32; 0
    /// counts as 1.
    pub jobs: usize,
}

impl GetOptions {
    pub(super) fn pacer(&self) -> Pacer {
        Pacer::new(self.window_bytes, self.bytes_per_second)
    }

    /// Returns the bytes to read of a file of this size.
    ///
    /// # Errors
    /// `usage`, naming the size, if the range is not inside the file.
    pub(super) fn bytes_of(&self, size: u64) -> Result<Range<u64>> {
        let (start, end) = self.range.unwrap_or((0, None));
        let end = end.unwrap_or(size);
        if start > size || end > size {
            return Err(Error::usage(format!(
                "the range is beyond the end of the file (it has {size} bytes)"
            )));
        }
        if start > end {
            return Err(Error::usage("the range ends before it begins"));
        }
        Ok(start..end)
    }
}

impl Default for GetOptions {
    fn default() -> Self {
        GetOptions {
            version: None,
            range: None,
            force: false,
            archive: false,
            follow_links: false,
            excludes: Excludes::default(),
            dry_run: false,
            level: ReadLevel::Linearizable,
            window_bytes: WINDOW_BYTES_DEFAULT,
            bytes_per_second: None,
            jobs: 32,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    fn bytes_of(range: Option<(u64, Option<u64>)>, size: u64) -> Result<Range<u64>> {
        let options = GetOptions {
            range,
            ..GetOptions::default()
        };
        options.bytes_of(size)
    }

    #[test]
    fn ranges_stay_within_the_file() {
        assert_eq!(bytes_of(None, 10).unwrap(), 0..10);
        assert_eq!(bytes_of(Some((3, None)), 10).unwrap(), 3..10);
        assert_eq!(bytes_of(Some((3, Some(10))), 10).unwrap(), 3..10);
        assert_eq!(bytes_of(Some((0, None)), 0).unwrap(), 0..0);
        for bad in [(0, Some(11)), (11, None), (11, Some(12))] {
            let error = bytes_of(Some(bad), 10).unwrap_err();
            assert!(error.message.contains("10 bytes"), "{bad:?} {error}");
        }
        let error = bytes_of(Some((5, Some(4))), 10).unwrap_err();
        assert_eq!(error.code, Code::Usage);
    }
}
