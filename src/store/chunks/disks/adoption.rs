//! Verifies the chunks of the disks that a node has adopted from its predecessor (invariant 7), by
//! a scrub at full speed. Nothing is rewritten. A corrupt chunk is quarantined, and repair replaces it.
//!
//! Unlike the position of other scrubs, this one decides which chunks count. So it is saved on the disk
//! itself, after the quarantine, and no request resets it.

use crate::chunks::disks::scrub::ScrubDisk;
use crate::chunks::disks::set::{ChunkDisks, Working};
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::FragmentId;
use dfs_env::ScanThrottle;
use futures::future::{BoxFuture, join_all};
use std::path::PathBuf;
use std::sync::atomic::Ordering;

/// Bytes that are read before the progress counts and is saved: seconds of a hard disk's time.
const SAVED_AFTER_BYTES: u64 = 1_024 * MIB;

impl ChunkDisks {
    /// Returns the working disks that have unverified chunks, each with the percentage that is done.
    pub fn unverified_disks(&self) -> Vec<(PathBuf, u32)> {
        let progress = |(disk, store): Working| {
            let percent = store.core.quarantine.verified_percent()?;
            Some((disk.dir.clone(), percent))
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
                if store.core.quarantine.verified_percent().is_none() {
                    continue;
                }
                let ids = fragments.iter().map(|(id, _)| *id).collect();
                let mut locations = store.core.index.get_many(ids).await?.into_iter();
                fragments.retain(|(id, _)| {
                    let location = locations.next().flatten();
                    location.is_none_or(|at| !store.awaits_verification(id, at))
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
    let Some(from) = quarantine.unverified_from() else {
        return Ok(());
    };
    let disk = ScrubDisk(disk);
    let mut scrub = disk.scrub(Some(from))?;
    let mut unsaved_bytes = 0;
    loop {
        let began = throttle.now();
        let step = match scrub.step().await {
            Err(_) if !disk.is_working() => return Ok(()),
            step => step?,
        };
        let Some(step) = step else {
            quarantine.set_unverified_from(None, 100);
            return Ok(());
        };
        // That includes the chunks that cannot be opened.
        for (id, _) in step.bad {
            quarantine.add(id);
        }
        // A chunk that finds no place in the quarantine must stay unverified. Its disk fails.
        if quarantine.has_overflowed() {
            return Ok(());
        }
        unsaved_bytes += step.read_bytes;
        if unsaved_bytes >= SAVED_AFTER_BYTES {
            unsaved_bytes = 0;
            let left = scrub.remaining_bytes() * 100 / store.totals().1.max(1);
            let percent = 100_u64.saturating_sub(left) as u32;
            quarantine.set_unverified_from(Some(scrub.position().clone()), percent);
        }
        throttle.pause(began).await;
    }
}
