//! Writes a chunk file under its temporary name: the data while it arrives, and then the hashes and the
//! footer.

use crate::chunks::io::DiskIo;
use crate::chunks::layout::Footer;
use bytes::Bytes;
use dfs_env::DiskFile;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

/// A chunk file that is being written.
pub struct TemporaryFile {
    pub path: PathBuf,
    file: Arc<dyn DiskFile>,
    /// Bytes in the file.
    written: u64,
}

impl TemporaryFile {
    pub fn new(path: PathBuf, file: Arc<dyn DiskFile>) -> TemporaryFile {
        TemporaryFile {
            path,
            file,
            written: 0,
        }
    }

    /// Appends stored data.
    pub async fn append(&mut self, parts: Vec<Bytes>) -> io::Result<()> {
        let len: usize = parts.iter().map(Bytes::len).sum();
        self.file.write_behind(self.written, parts).await?;
        self.written += len as u64;
        Ok(())
    }

    /// Appends the `rest` of the data, the hashes and the footer, and syncs the file.
    pub async fn finish(
        &mut self,
        io: &DiskIo,
        mut rest: Vec<Bytes>,
        hashes: Bytes,
        footer: &Footer,
    ) -> io::Result<()> {
        rest.extend([hashes, Bytes::copy_from_slice(&footer.encode())]);
        io.write_sync(&*self.file, self.written, rest).await?;
        self.file.drop_cache(0, footer.encoding.stored_len.into());
        Ok(())
    }
}
