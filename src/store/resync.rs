//! Rewrites and syncs data that may not have been synced, before it is used. Called by the log and
//! the chunk store when they open.
//!
//! Readable data is not necessarily on disk. A killed process may have left it in the page cache,
//! where a sync would persist it. But after a failed sync, Linux marks the pages clean: they stay
//! readable, no later sync writes them, and a power loss discards them. A restarted process cannot
//! tell the two cases apart. Rewriting the bytes makes the pages dirty in both cases, so the
//! following sync does persist them.

use dfs_env::DiskFile;
use std::io;
use std::ops::Range;

/// Bytes read and written at once.
const STEP_BYTES: u64 = 1 << 20;
/// If a step cannot be read at once, it is retried in parts of this size.
const PAGE_BYTES: u64 = 4_096;

/// Rewrites a range with its current contents and syncs the file. Unreadable parts are skipped,
/// since nothing can rely on them.
///
/// # Errors
/// A write or the sync failed; no part of the range may then be relied on.
pub(crate) async fn resync(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let mut at = range.start;
    while at < range.end {
        let end = range.end.min(at.saturating_add(STEP_BYTES));
        if !rewrite(file, at..end).await? {
            rewrite_readable_pages(file, at..end).await?;
        }
        at = end;
    }
    file.sync().await
}

/// Rewrites a range in place. Returns false if it cannot be read.
async fn rewrite(file: &dyn DiskFile, range: Range<u64>) -> io::Result<bool> {
    // At most a step, so it fits.
    let len = (range.end - range.start) as usize;
    let Ok(bytes) = file.read_at(range.start, len).await else {
        return Ok(false);
    };
    if !bytes.is_empty() {
        file.write_at(range.start, vec![bytes]).await?;
    }
    Ok(true)
}

async fn rewrite_readable_pages(file: &dyn DiskFile, range: Range<u64>) -> io::Result<()> {
    let mut at = range.start;
    while at < range.end {
        let end = range.end.min(at.saturating_add(PAGE_BYTES));
        rewrite(file, at..end).await?;
        at = end;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use dfs_env::sim::{Fault, OpKind, SimDisk};
    use dfs_env::{Disk, OpenMode};
    use std::path::Path;

    fn sample(len: usize) -> Bytes {
        (0..len).map(|i| (i % 251) as u8).collect()
    }

    #[tokio::test]
    async fn resync_makes_data_of_a_failed_sync_durable() {
        let path = Path::new("/a");
        let len = 3 << 20;
        for seed in 0..20 {
            let disk = SimDisk::new(seed);
            let file = disk.open(path, OpenMode::CreateNew).await.unwrap();
            disk.sync_dir(Path::new("/")).await.unwrap();
            disk.add_fault(Fault::once(OpKind::Sync, "a"));
            file.write_sync(0, vec![sample(len)]).await.unwrap_err();
            let disk = disk.kill();
            let file = disk.open(path, OpenMode::Write).await.unwrap();
            resync(file.as_ref(), 0..len as u64).await.unwrap();
            assert_eq!(disk.crash().contents(path), Some(sample(len)));
        }
    }

    #[tokio::test]
    async fn resync_skips_unreadable_pages_and_rewrites_the_rest() {
        let path = Path::new("/a");
        let disk = SimDisk::new(1);
        let file = disk.open(path, OpenMode::CreateNew).await.unwrap();
        file.write_at(0, vec![sample(20_000)]).await.unwrap();
        // Fail the read of the full range, then that of the first page.
        disk.add_fault(Fault {
            times: 2,
            ..Fault::once(OpKind::Read, "a")
        });
        let before = disk.count(OpKind::Write);
        resync(file.as_ref(), 0..20_000).await.unwrap();
        assert_eq!(disk.count(OpKind::Write) - before, 4);
        assert_eq!(disk.contents(path), Some(sample(20_000)));
    }

    #[tokio::test]
    async fn resync_reports_a_failed_sync() {
        let disk = SimDisk::new(1);
        let file = disk
            .open(Path::new("/a"), OpenMode::CreateNew)
            .await
            .unwrap();
        disk.add_fault(Fault::once(OpKind::Sync, "a"));
        resync(file.as_ref(), 0..0).await.unwrap_err();
    }
}
