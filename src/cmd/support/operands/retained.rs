//! Finds locked versions, for errors and dry runs. It reads this machine's clock, so only the shard
//! knows whether a retention lasts beyond its date.

use crate::support::context::Context;
use dfs_client::Client;
use dfs_core::error::{Error, Reason, Result, VersioningReason};
use dfs_core::types::{DfsPath, FileInfo, RetentionMode, Timestamp};
use dfs_proto::{ScanEntry, ScanRequest};

/// The versions of one request, and the requests of one search.
const PAGE_VERSIONS: u32 = 1_000;
const PAGES_MAX: usize = 20;

/// Fails as the shard would if a retention of this version cannot end now.
pub fn ensure_retention_can_end(
    cx: &Context,
    file: &FileInfo,
    bypass_governance: bool,
) -> Result<()> {
    let now = Timestamp::from(cx.env.clock.wall());
    match file.retention().filter(|it| now < it.until) {
        Some(it) if !bypass_governance || it.mode == RetentionMode::Compliance => {
            let why = VersioningReason::Retained {
                version: file.version,
                mode: it.mode,
                until: it.until,
            };
            Err(Reason::from(why).into())
        }
        _ => Ok(()),
    }
}

/// Fails as the shard would if a lock forbids erasing this version.
pub fn ensure_erasable(cx: &Context, file: &FileInfo, bypass_governance: bool) -> Result<()> {
    if file.has_legal_hold() {
        return Err(Error {
            message: format!("version {} has a legal hold", file.version),
            ..Reason::from(VersioningReason::LegalHold).into()
        });
    }
    ensure_retention_can_end(cx, file, bypass_governance)
}

/// Returns the error for removing or moving a directory, which names its first locked version.
/// `None`: it has none.
///
/// # Errors
/// The search is incomplete, because the tree is too large or cannot be listed.
pub async fn find_retained_below(
    cx: &Context,
    client: &Client,
    dir: &DfsPath,
) -> Result<Option<Error>> {
    let mut request = ScanRequest {
        limit: PAGE_VERSIONS,
        ..ScanRequest::new(dir, "", "", "")
    };
    let mut before = None;
    for _ in 0..PAGES_MAX {
        let (page, unfinished) =
            Box::pin(client.objects().scan_step(request.clone(), true, before)).await?;
        for item in page.items {
            if let ScanEntry::Version { file, .. } = item.entry
                && let Err(lock) = ensure_erasable(cx, &file, false)
            {
                let path = DfsPath::parse(&format!("{}/{}", dir.as_str(), item.key))?;
                return Ok(Some(Error {
                    message: format!(
                        "it holds locked versions, such as of {path}: {}",
                        lock.message
                    ),
                    ..Reason::from(VersioningReason::RetainedBelow).at(dir)
                }));
            }
        }
        let Some(next) = page.next else {
            return Ok(None);
        };
        request.from = next;
        before = unfinished;
    }
    Err(Error::failed("the tree is too large"))
}

/// If a locked version below a directory has caused an error, names one.
pub async fn name_retained_below(cx: &Context, client: &Client, error: Error) -> Error {
    if error.is(VersioningReason::RetainedBelow.into())
        && let Some(Ok(dir)) = error.path.as_deref().map(DfsPath::parse)
        && let Ok(Some(named)) = find_retained_below(cx, client, &dir).await
    {
        return named;
    }
    error
}
