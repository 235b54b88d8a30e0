//! Reads the volume in a snapshot with all its contents, and compares it with the model.

use crate::workload::cross_shard_rename::path;
use crate::workload::recorder::Recorder;
use crate::workload::snapshots::model::{
    ModelEntry, ModelSnapshot, ModelTree, SharedModel, Stamps, VOLUME, XATTR,
};
use bytes::Bytes;
use dfs_client::{Client, EntryInfo, GetOptions, ListOptions, NoProgress};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ReadLevel};
use futures::future::try_join_all;

/// Records a violation unless the snapshot shows one moment of its creation, and the same as before.
pub async fn verify(
    client: &Client,
    recorder: &Recorder,
    model: &SharedModel,
    snapshot: &ModelSnapshot,
) -> Result<()> {
    let mut tree = ModelTree::new();
    let mut stamps = Stamps::new();
    let mut dirs = vec![path(VOLUME)];
    while let Some(dir) = dirs.pop() {
        let options = ListOptions {
            attrs: true,
            ..ListOptions::default()
        };
        let listing = client
            .fs()
            .list(&snapshot.path_of(&dir), options)
            .all()
            .await?;
        let mut paths = Vec::new();
        let mut reads = Vec::new();
        for (name, info) in listing.entries {
            let live = dir.join(&name)?;
            reads.push(read_entry(client, snapshot.path_of(&live), info));
            paths.push(live);
        }
        for (live, (entry, stamp)) in paths.into_iter().zip(try_join_all(reads).await?) {
            if entry.content.is_none() {
                dirs.push(live.clone());
            }
            stamps.insert(live.clone(), stamp);
            tree.insert(live, entry);
        }
    }
    if !tree.is_empty() {
        recorder.checked("snapshots");
    }
    if let Some(problem) = model.lock().check_read(snapshot.number, (tree, stamps)) {
        recorder.violation(format!("{}: {problem}", snapshot.path()));
    }
    Ok(())
}

/// Returns an entry and its stamp.
async fn read_entry(
    client: &Client,
    at: DfsPath,
    mut info: EntryInfo,
) -> Result<(ModelEntry, String)> {
    if info.attrs().is_none() {
        info = client.fs().stat(&at, ReadLevel::Linearizable).await?;
    }
    let attrs = info.attrs().expect("a stat returns attributes");
    let mut entry = ModelEntry {
        mode: attrs.mode,
        content: None,
        xattr: None,
    };
    let mut stamp = format!("{} {:?} {:?}", attrs.id, attrs.mtime, attrs.ctime);
    if attrs.xattrs.is_some() {
        let xattrs = client.fs().xattrs(&at, ReadLevel::Follower).await?;
        entry.xattr = xattrs.0.get(XATTR).cloned();
    }
    if matches!(info, EntryInfo::File(_)) {
        let mut bytes = Vec::new();
        let options = GetOptions::default();
        let read = client.files().cat(&at, &mut bytes, &options, &NoProgress);
        let etag = read.await?.etag;
        stamp += &format!(" {etag}");
        entry.content = Some(Bytes::from(bytes));
    }
    Ok((entry, stamp))
}
