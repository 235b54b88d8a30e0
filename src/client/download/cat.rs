//! Copies the ordered stream of a file to a writer.

use crate::client::Files;
use crate::download::options::GetOptions;
use crate::download::read_ahead::ReadAhead;
use crate::download::reader::Reader;
use crate::transfer::progress::Progress;
use crate::transfer::report::GetReport;
use crate::version::OpenVersion;
use dfs_core::error::{Error, Result};
use dfs_core::types::{Content, DfsPath, Special};
use futures::TryStreamExt;
use futures::future::BoxFuture;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

impl<'a> Files<'a> {
    /// Writes a remote file, or a range of it, to `to` in order, then flushes `to`. Holes are
    /// written as zeros. Each chunk is verified before it is written. Memory is bounded by the
    /// window. The read finishes whatever happens to the file's name, however long `to` takes.
    ///
    /// # Errors
    /// `usage` for a range outside the file; `conflict` if it is no regular file, or the version
    /// has expired; `corrupt` if no node has an intact copy of a chunk, or, before the last piece, if
    /// an entire file does not match its hash. Some bytes may have been written before any error.
    pub fn cat(
        self,
        path: &'a DfsPath,
        to: &'a mut (dyn AsyncWrite + Send + Unpin),
        options: &'a GetOptions,
        progress: &'a dyn Progress,
    ) -> BoxFuture<'a, Result<GetReport>> {
        Box::pin(async move {
            let version = Arc::new(self.client.fs().open_source(path, options).await?);
            ensure_readable(&version)?;
            let bytes = options.bytes_of(version.file.size);
            let bytes = bytes.map_err(|e| e.at(path))?;
            let mut report = version.report(bytes.end - bytes.start);
            progress.expect(1, report.size);
            version.expect_to_read(report.size);
            let written = copy(&version, bytes, to, options, progress).await;
            version.close().await;
            report.fetched_bytes = written.map_err(|e| e.at(path))?;
            to.flush().await.map_err(output_error)?;
            progress.got(&report);
            Ok(report)
        })
    }
}

/// Rejects a link or special file, and says what it is.
fn ensure_readable(version: &OpenVersion) -> Result<()> {
    version.ensure_regular().map_err(|error| {
        let Content::Special(Special::Symlink(target)) = &version.file.content else {
            return error;
        };
        let target = String::from_utf8_lossy(target);
        let message = format!("it is a symbolic link to {target:?} (not a regular file)");
        Error { message, ..error }.hint("use -L to follow it")
    })
}

/// Writes a range to `to`, and returns the number of bytes that were not in holes.
async fn copy(
    version: &Arc<OpenVersion>,
    bytes: Range<u64>,
    to: &mut (dyn AsyncWrite + Send + Unpin),
    options: &GetOptions,
    progress: &dyn Progress,
) -> Result<u64> {
    let (counter, mut received_bytes) = watch::channel(0);
    let mut reader = Reader::open(version.clone())?;
    reader.pacer = options.pacer();
    reader.received_bytes = Some(counter);
    let window = ReadAhead::fixed(reader.pacer.bytes_in_flight(version.mean_chunk_bytes()));
    let mut parts = Arc::new(reader).stream(bytes, window);
    // Progress is the larger of the bytes received and the bytes written, which include holes.
    let reported = AtomicU64::new(0);
    let report = |bytes: u64| {
        progress.advance(bytes.saturating_sub(reported.fetch_max(bytes, Ordering::Relaxed)));
    };
    let mut writing = std::pin::pin!(async {
        let mut written_bytes = 0;
        while let Some(part) = parts.try_next().await? {
            to.write_all(&part).await.map_err(output_error)?;
            written_bytes += part.len() as u64;
            report(written_bytes);
        }
        Ok::<_, Error>(())
    });
    loop {
        tokio::select! {
            biased;
            written = &mut writing => return written.map(|()| *received_bytes.borrow()),
            Ok(()) = received_bytes.changed() => report(*received_bytes.borrow()),
        }
    }
}

pub(crate) fn output_error(source: std::io::Error) -> Error {
    Error::failed(format!("cannot write the output ({source})"))
}
