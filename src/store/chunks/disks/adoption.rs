//! Verifies the chunks of the disks that a node has adopted from its predecessor (invariant 7). Nothing
//! is rewritten. A corrupt chunk is quarantined, and repair replaces it.

use crate::chunks::disks::set::{ChunkDisks, Working};
use crate::chunks::hash::next_page;
use dfs_core::error::{Code, Result};
use dfs_core::types::FragmentId;
use dfs_env::ScanThrottle;
use futures::future::{BoxFuture, join_all};
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// Chunks that are verified between two saves of the progress: at most 16 GiB of the default size.
const PAGE_CHUNKS: usize = 1_024;

impl ChunkDisks {
    /// Returns the working disks that have unverified chunks, each with the percentage that is done.
    pub fn unverified_disks(&self) -> Vec<(PathBuf, u32)> {
        let progress = |(disk, store): Working| {
            let from = store.core.quarantine.unverified_from()?;
            Some((disk.dir.clone(), u32::from(from.0[0]) * 100 / 256))
        };
        self.working().into_iter().filter_map(progress).collect()
    }

    /// Returns these fragments, each given with its chunk's length, without those that are stored and
    /// only await their verification.
    pub fn without_unverified(
        &self,
        mut fragments: Vec<(FragmentId, u32)>,
    ) -> BoxFuture<'_, Result<Vec<(FragmentId, u32)>>> {
        Box::pin(async move {
            for (_, store) in self.working() {
                if store.core.quarantine.unverified_from().is_none() {
                    continue;
                }
                let ids = fragments.iter().map(|(id, _)| *id).collect();
                let mut locations = store.core.index.get_many(ids).await?.into_iter();
                fragments.retain(|(id, _)| {
                    locations.next().flatten().is_none() || !store.awaits_verification(id)
                });
            }
            Ok(fragments)
        })
    }

    /// Verifies what is left on all adopted disks at once.
    ///
    /// # Errors
    /// The first error that says nothing about a chunk. The next call continues.
    pub fn verify_adopted<'a>(&'a self, throttle: &'a ScanThrottle) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let mut runs = Vec::new();
            for working in self.working() {
                runs.push(verify_disk(working, throttle));
            }
            let results = join_all(runs).await;
            // Of two copies on this node, one is removed only if the other counts.
            self.needs_consolidation.store(true, Ordering::Release);
            results.into_iter().collect()
        })
    }
}

async fn verify_disk((disk, store): Working, throttle: &ScanThrottle) -> Result<()> {
    let quarantine = &store.core.quarantine;
    while let Some(from) = quarantine.unverified_from() {
        let page = store.list(from, None, PAGE_CHUNKS).await?;
        for (id, _) in &page {
            if !store.awaits_verification(id) {
                continue;
            }
            let began = throttle.now();
            let verified = store.verify(*id).await;
            if disk.health.has_failed() {
                return Ok(());
            }
            match verified {
                Ok(_) => quarantine.record_verified(*id),
                // It was removed since it was listed.
                Err(error) if error.code == Code::NotFound => {}
                Err(error) if matches!(error.code, Code::Corrupt | Code::Unavailable) => {
                    quarantine.add(*id);
                }
                Err(error) => return Err(error),
            }
            throttle.pause(began).await;
        }
        // A chunk that finds no place in the quarantine must stay unverified. Its disk fails.
        if quarantine.has_overflowed() {
            return Ok(());
        }
        quarantine.set_unverified_from(next_page(&page, PAGE_CHUNKS));
    }
    Ok(())
}
