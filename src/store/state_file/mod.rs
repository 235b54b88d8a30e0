//! Small files that are checksummed and replaced as a whole: the incarnation, the scrub checkpoint,
//! the replica list, the chunk quarantine, the log's salt, and the marker and list of chunk disks.
//!
//! ```text
//! magic (may be empty) | body | CRC32C of magic and body, u32 little-endian
//! ```
//! The owner of a file encodes its body, and decides what a corrupt or unreadable file means.

#[cfg(test)]
mod tests;

use crate::replace::replace;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_env::{Disk, OpenMode};
use std::io;
use std::path::{Path, PathBuf};

const CHECKSUM_BYTES: usize = 4;

/// The name and format of a state file that holds a `T`.
pub(crate) struct StateFile<T> {
    /// The file's name in its directory.
    pub name: &'static str,
    /// What the file holds, for messages: "the replica list".
    pub description: &'static str,
    pub magic: &'static [u8],
    pub body_bytes: BodyBytes,
    pub encode: fn(&T) -> Vec<u8>,
    /// Gets a body with a valid checksum, of any length. Returns `None` if it is malformed.
    pub decode: fn(&[u8]) -> Option<T>,
}

/// The size of a body. Bytes of the file beyond this size are not read.
#[derive(Clone, Copy)]
pub(crate) enum BodyBytes {
    /// A few bytes, which are read without asking for the file's length.
    Fixed(usize),
    /// A list, which is usually far shorter than this limit.
    AtMost(usize),
}

/// The result of reading a state file.
pub(crate) enum Contents<T> {
    Intact(T),
    Missing,
    /// The magic, the checksum or the body is wrong.
    Corrupt,
    /// The file exists, but cannot be opened or read.
    Unreadable(Error),
}

impl<T> StateFile<T> {
    /// Returns the path of the file in `dir`.
    pub fn path(&self, dir: &Path) -> PathBuf {
        dir.join(self.name)
    }

    /// Creates or replaces the file. Durable on return.
    ///
    /// # Errors
    /// As [`replace`].
    pub async fn write(&self, disk: &dyn Disk, dir: &Path, value: &T) -> Result<()> {
        replace(disk, &self.path(dir), self.to_bytes(value).into()).await
    }

    /// Reads and verifies the file.
    ///
    /// # Errors
    /// An I/O error while checking whether the file exists.
    pub async fn read(&self, disk: &dyn Disk, dir: &Path) -> Result<Contents<T>> {
        let path = self.path(dir);
        let exists = disk.exists(&path).await;
        if !exists.map_err(|e| Error::io("look for", &path, &e))? {
            return Ok(Contents::Missing);
        }
        Ok(match self.read_bytes(disk, &path).await {
            Ok(bytes) => self
                .parse(&bytes)
                .map_or(Contents::Corrupt, Contents::Intact),
            Err(error) => Contents::Unreadable(Error::io("read", &path, &error)),
        })
    }

    /// Reads a file that the node can do without. A corrupt or unreadable file is logged and counts
    /// as missing.
    ///
    /// # Errors
    /// As [`StateFile::read`].
    pub async fn read_if_intact(&self, disk: &dyn Disk, dir: &Path) -> Result<Option<T>> {
        let what = self.description;
        match self.read(disk, dir).await? {
            Contents::Intact(value) => return Ok(Some(value)),
            Contents::Missing => {}
            Contents::Corrupt => {
                tracing::warn!(path = %self.path(dir).display(), "{what} is corrupt; ignoring it");
            }
            Contents::Unreadable(error) => {
                tracing::warn!(%error, "{what} is unreadable; ignoring it");
            }
        }
        Ok(None)
    }

    async fn read_bytes(&self, disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
        let file = disk.open(path, OpenMode::Read).await?;
        let overhead = self.magic.len() + CHECKSUM_BYTES;
        let len = match self.body_bytes {
            BodyBytes::Fixed(body) => body + overhead,
            BodyBytes::AtMost(body) => {
                let file_len = usize::try_from(file.len().await?).unwrap_or(usize::MAX);
                file_len.min(body + overhead)
            }
        };
        file.read_at(0, len).await
    }

    fn to_bytes(&self, value: &T) -> Vec<u8> {
        let mut bytes = [self.magic, &(self.encode)(value)].concat();
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        bytes
    }

    /// Verifies and decodes the bytes of a file.
    pub fn parse(&self, bytes: &[u8]) -> Option<T> {
        let (covered, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if *checksum != crc32c::crc32c(covered).to_le_bytes() {
            return None;
        }
        (self.decode)(covered.strip_prefix(self.magic)?)
    }

    /// Asserts that the value round-trips, and that every flipped byte and truncation is detected.
    #[cfg(test)]
    pub fn assert_detects_corruption(&self, value: T)
    where
        T: PartialEq + std::fmt::Debug,
    {
        let bytes = self.to_bytes(&value);
        assert_eq!(self.parse(&bytes), Some(value));
        for at in 0..bytes.len() {
            let mut corrupt = bytes.clone();
            corrupt[at] ^= 4;
            assert_eq!(self.parse(&corrupt), None, "byte {at} flipped");
            assert_eq!(self.parse(&bytes[..at]), None, "truncated at {at}");
        }
    }
}
