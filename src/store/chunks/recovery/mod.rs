//! Recovery at open: brings the index up to date with what is on disk, and rebuilds it if it is
//! corrupt. Called by `ChunkStore::open`.
//!
//! `packs` and `files` recover the two kinds of storage. Both maintain the `index` and collect
//! their `findings`.

mod files;
pub(super) mod findings;
mod index;
mod packs;

use crate::chunks::core::Core;
use dfs_core::error::Result;
use findings::Recovered;

/// Recovers the store and flushes the index.
pub(super) async fn recover(core: &Core) -> Result<Recovered> {
    files::prepare(core).await?;
    let mut found = update_index(core).await?;
    // Every row has been read by now, and one of them may have been corrupt.
    if core.index.is_corrupt() {
        found = update_index(core).await?;
    }
    core.index.flush_if_space().await?;
    core.intents.record(&core.index, &[]).await?;
    Ok(found)
}

/// Brings the index up to date, from scratch if it is known to be corrupt. Reads all of its rows.
async fn update_index(core: &Core) -> Result<Recovered> {
    let mut found = Recovered::default();
    *core.active_pack.lock() = None;
    if core.index.is_corrupt() {
        core.index.reset().await?;
        let problem = "the pack index was corrupt; rebuilding it from packs and chunk files";
        found.report_corruption(problem.into());
    }
    packs::recover_packs(core, &mut found).await?;
    files::reconcile_files(core, &mut found).await?;
    Ok(found)
}
