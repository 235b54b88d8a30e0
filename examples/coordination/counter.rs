//! A counter by compare-and-swap: a write commits only if the file is still the version that was
//! read. Every caller gets another number, and none is skipped.

use dfs_client::types::DfsPath;
use dfs_client::{Client, Code, Error, GetOptions, NoProgress, Overwrite, PutOptions, Result};

/// Adds one to the decimal number in a file, and returns the sum. A missing file counts as 0.
///
/// After an error with `may_have_happened`, the counter may have been incremented.
pub async fn increment(client: &Client, path: &DfsPath) -> Result<u64> {
    loop {
        let (count, overwrite) = read(client, path).await?;
        let options = PutOptions {
            overwrite,
            ..PutOptions::default()
        };
        let content = format!("{}\n", count + 1);
        match client
            .files()
            .put_bytes(content.into(), path, &options)
            .await
        {
            Ok(_) => return Ok(count + 1),
            // Another process has committed first, and this write has changed nothing.
            Err(error) if error.current_etag().is_some() => {}
            Err(error) => return Err(error),
        }
    }
}

/// Returns the count, and the condition that holds for as long as it is current.
async fn read(client: &Client, path: &DfsPath) -> Result<(u64, Overwrite)> {
    let mut content = Vec::new();
    let options = GetOptions::default();
    // The ETag is that of the bytes that were read. A separate stat could see another version.
    let etag = match client
        .files()
        .cat(path, &mut content, &options, &NoProgress)
        .await
    {
        Ok(report) => report.etag,
        Err(error) if error.code == Code::NotFound => return Ok((0, Overwrite::IfAbsent)),
        Err(error) => return Err(error),
    };
    match String::from_utf8_lossy(&content).trim().parse() {
        Ok(count) => Ok((count, Overwrite::IfMatch(etag))),
        Err(_) => Err(Error::failed("the file does not hold a number").at(path)),
    }
}
