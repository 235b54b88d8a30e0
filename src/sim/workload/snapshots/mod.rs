//! The snapshot workload. Writers change a tree, move entries in and out of it, and split and merge
//! its shards. Meanwhile one client creates, reads and removes snapshots of the tree and of `/`.
//!
//! - `model`: the history of each writer, and what is known about each snapshot
//! - `writer`: changes the tree
//! - `reader`: reads a snapshot, and compares it with the model

pub(crate) mod model;
pub(crate) mod reader;
pub(crate) mod writer;

use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::recorder::Recorder;
use dfs_client::{Client, OpIds};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Policy, SnapshotOrigin};
use model::{Existence, OUTSIDE, SharedModel, VOLUME};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

/// The longest pause between two snapshots.
const PAUSE_MAX_MS: u64 = 900;
/// Snapshots that exist at once: enough to remove one between two others.
const KEPT_MAX: usize = 3;
/// One in this many snapshots is of `/`, and so also freezes the shards of the other workloads.
const ROOT_ONE_IN: u32 = 4;

/// Returns whether a run has this workload. About a quarter do.
pub fn is_enabled(seed: u64, is_sharded: bool) -> bool {
    if is_sharded {
        matches!(seed % 4, 1 | 2)
    } else {
        seed % 6 == 2
    }
}

/// Creates the directories. They keep no old versions, so only snapshots hold replaced content.
pub async fn prepare(client: &Client) -> Result<()> {
    let ids = &OpIds::Automatic;
    let policy = Policy {
        keep_versions: Some(0),
        keep_for_ms: Some(0),
        ..Policy::default()
    };
    for dir in [VOLUME, OUTSIDE].map(path) {
        client.fs().mkdir(&dir, 0o755, false, ids).await?;
        client.fs().set_policy(&dir, policy, false, ids).await?;
    }
    Ok(())
}

/// Creates, reads and removes snapshots until the run stops.
pub async fn work(client: Client, recorder: Recorder, model: SharedModel, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    while !recorder.is_stopping() {
        if let Err(error) = round(&client, &recorder, &model, &mut rng).await
            && !recorder.is_excused(&error)
        {
            recorder.violation(format!("a snapshot operation failed: {error}"));
        }
        pause(&mut rng, &recorder, PAUSE_MAX_MS).await;
    }
}

/// Creates a snapshot, reads one, and removes that one if there are too many.
async fn round(
    client: &Client,
    recorder: &Recorder,
    model: &SharedModel,
    rng: &mut StdRng,
) -> Result<()> {
    let ids = &OpIds::Automatic;
    let dir = if rng.random_ratio(1, ROOT_ONE_IN) {
        DfsPath::root()
    } else {
        path(VOLUME)
    };
    let new = model.lock().begin_snapshot(dir);
    recorder.trace(format_args!("creating {}", new.path()));
    let created = client
        .snapshots()
        .create(&new.dir, Some(&new.name), SnapshotOrigin::Manual, ids)
        .await;
    recorder.trace(format_args!("created {}: {created:?}", new.path()));
    model.lock().end_snapshot(new.number, &created);
    created?;

    let mut kept = model.lock().snapshots.clone();
    kept.retain(|it| it.existence == Existence::Present);
    let chosen = kept.choose(rng).expect("one was just created");
    reader::verify(client, recorder, model, chosen).await?;
    if kept.len() > KEPT_MAX {
        recorder.trace(format_args!("removing {}", chosen.path()));
        model.lock().snapshots[chosen.number].existence = Existence::Unknown;
        client
            .snapshots()
            .remove(&chosen.dir, &chosen.name, false, ids)
            .await?;
        model.lock().snapshots[chosen.number].existence = Existence::Absent;
    }
    Ok(())
}
