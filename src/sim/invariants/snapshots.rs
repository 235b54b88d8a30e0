//! Invariant: exactly the acknowledged snapshots exist, and each still shows the moment of its
//! creation after the live tree has been purged. Once they are removed, no shard keeps a record for
//! them, and so no reference to their content.

use crate::run::Run;
use crate::workload::cross_shard_rename::path;
use crate::workload::delegations::BRIEF_SNAPSHOT;
use crate::workload::recorder::Recorder;
use crate::workload::snapshots::model::{Existence, OUTSIDE, SharedModel, VOLUME};
use crate::workload::snapshots::reader::verify;
use dfs_client::{Client, ListOptions, OpIds};
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use std::time::Duration;

/// Runs of `gc --now`, a second apart, within which all records must be gone.
const GC_RUNS_MAX: usize = 30;

pub fn check(run: &mut Run) {
    let Some(model) = run.snapshots.clone() else {
        return;
    };
    let recorder = run.recorder.clone();
    let work = |client| purge_verify_and_remove(client, recorder, model);
    let checked = run.task("checking the snapshots", work);
    if let Err(error) = checked.and_then(|()| wait_until_freed(run)) {
        run.violations.push(error.to_string());
    }
}

async fn purge_verify_and_remove(
    client: Client,
    recorder: Recorder,
    model: SharedModel,
) -> Result<()> {
    let ids = &OpIds::Automatic;
    for dir in [VOLUME, OUTSIDE].map(path) {
        let listing = client.fs().list(&dir, ListOptions::default()).all().await?;
        for (name, _) in listing.entries {
            let entry = dir.join(&name)?;
            client.fs().remove_tree(&entry, true, ids, &|_| {}).await?;
        }
    }
    client.admin().gc(true).await?;
    // This also finds a chunk that a snapshot needs and that has lost its reference.
    let report = client.admin().fsck(&DfsPath::root(), false).await?;
    for problem in report.problems {
        recorder.violation(format!("fsck with snapshots: {problem}"));
    }
    let listings = client.snapshots().list_tree(&DfsPath::root()).await?;
    for (dir, listing) in &listings {
        let names = listing.snapshots.iter().map(|it| &it.name);
        for name in names.filter(|it| it.as_str() == BRIEF_SNAPSHOT) {
            client.snapshots().remove(dir, name, false, ids).await?;
        }
    }
    let snapshots = model.lock().snapshots.clone();
    for snapshot in snapshots {
        let listing = listings.get(&snapshot.dir);
        let is_listed =
            listing.is_some_and(|it| it.snapshots.iter().any(|it| it.name == snapshot.name));
        let expected = snapshot.existence;
        if expected != Existence::Unknown && is_listed != (expected == Existence::Present) {
            recorder.violation(format!("{} should be {expected:?}", snapshot.path()));
        }
        if is_listed {
            verify(&client, &recorder, &model, &snapshot).await?;
            client
                .snapshots()
                .remove(&snapshot.dir, &snapshot.name, false, ids)
                .await?;
            // The later snapshots must survive the cleanup after this one.
            client.admin().gc(true).await?;
        }
    }
    Ok(())
}

fn wait_until_freed(run: &mut Run) -> Result<()> {
    for _ in 0..GC_RUNS_MAX {
        run.run_checked(Duration::from_secs(1), || false);
        if run.cluster.snapshot_records()?.is_empty() {
            return Ok(());
        }
        run.task("freeing the snapshots", |client| async move {
            client.admin().gc(true).await
        })?;
    }
    let left = run.cluster.snapshot_records()?;
    Err(Error::failed(format!(
        "records of removed snapshots are left: {left:02x?}"
    )))
}
