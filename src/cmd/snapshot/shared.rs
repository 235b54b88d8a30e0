//! The flags and listings that several snapshot verbs share.

use dfs_client::{Client, DirSnapshots, OpIds, SnapshotInfo};
use dfs_core::error::Result;
use dfs_core::types::DfsPath;
use std::collections::BTreeMap;

/// `--op-id` without `--lock-token`, because no lock covers a snapshot.
#[derive(clap::Args)]
pub struct OpIdFlag {
    /// Operation id for safe retries: if the same user repeats it within an hour, the operation is
    /// applied only once
    #[arg(long, value_name = "ID")]
    op_id: Option<String>,
}

impl OpIdFlag {
    pub fn ids(&self) -> OpIds {
        OpIds::from_flag(self.op_id.clone())
    }
}

/// Returns the listing of a directory, and with `recursive` those of the directories below it.
pub async fn listings(
    client: &Client,
    dir: &DfsPath,
    recursive: bool,
) -> Result<BTreeMap<DfsPath, DirSnapshots>> {
    if recursive {
        return client.snapshots().list_tree(dir).await;
    }
    Ok([(dir.clone(), client.snapshots().list(dir).await?)].into())
}

/// Returns the snapshots of all listings with their directories, oldest first.
pub fn oldest_first(listings: BTreeMap<DfsPath, DirSnapshots>) -> Vec<(DfsPath, SnapshotInfo)> {
    // The order within one listing is exact, even if a clock has been set back.
    let needs_sort = listings.len() > 1;
    let mut all = Vec::new();
    for (dir, listing) in listings {
        all.extend(listing.snapshots.into_iter().map(|it| (dir.clone(), it)));
    }
    if needs_sort {
        all.sort_by_key(|(_, snapshot)| snapshot.attrs.created);
    }
    all
}
