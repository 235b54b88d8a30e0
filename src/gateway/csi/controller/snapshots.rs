//! The calls about snapshots, which are directory snapshots of the volumes.

use super::layout::{SNAPSHOT_PREFIX, name_for};
use super::request::{Page, own_parameters};
use super::state::{Controller, if_found};
use crate::messages::common::Empty;
use crate::messages::controller::{
    CreateSnapshot, Id, ListSnapshots, OneSnapshot, Snapshot, SnapshotPage, Timestamp,
};
use crate::status::{Reply, required, signed, status_of};
use dfs_client::types::{DfsPath, Name, SnapshotOrigin};
use dfs_client::{OpIds, SnapshotInfo};
use tonic::Status;

impl Controller {
    pub(super) async fn create_snapshot(&self, request: CreateSnapshot) -> Reply<OneSnapshot> {
        let name = name_for(SNAPSHOT_PREFIX, required("the name", &request.name)?);
        let dir = self.layout.volume(&request.source_volume_id)?;
        if !own_parameters(request.parameters).is_empty() {
            return Err(Status::invalid_argument("a snapshot has no parameters"));
        }
        let _claims = (
            self.claims.claim(name.as_str())?,
            self.claims.claim(dir.as_str())?,
        );
        // In CSI, a name is unique among the snapshots of all volumes.
        let mut all = self.all_snapshots().await?.into_iter();
        let info = match all.find(|(_, info)| info.name == name) {
            Some((of, info)) if of == dir => info,
            Some((of, _)) => {
                return Err(Status::already_exists(format!(
                    "{of} has a snapshot of this name"
                )));
            }
            None => {
                self.stat_dir(&dir).await?;
                let snapshots = self.client.snapshots();
                let created = snapshots
                    .create(&dir, Some(&name), SnapshotOrigin::Manual, &OpIds::Automatic)
                    .await;
                created.map_err(status_of)?.snapshot
            }
        };
        Ok(OneSnapshot {
            snapshot: Some(describe(&dir, &info)?),
        })
    }

    pub(super) async fn delete_snapshot(&self, request: Id) -> Reply<Empty> {
        let Some((dir, name)) = if_found(self.layout.snapshot(&request.id))? else {
            return Ok(Empty {});
        };
        let _claim = self.claims.claim(name.as_str())?;
        let Some(info) = if_found(self.find_snapshot(&dir, &name).await)? else {
            return Ok(Empty {});
        };
        if !is_own(&info) {
            let why =
                "the driver deletes only snapshots that it has created; use `dfs snapshot rm`";
            return Err(Status::failed_precondition(format!(
                "{}: {why}",
                request.id
            )));
        }
        let removed = self
            .client
            .snapshots()
            .remove_listed(&dir, &info, false, &OpIds::Automatic)
            .await;
        if_found(removed.map_err(status_of))?;
        Ok(Empty {})
    }

    /// Lists the snapshots that the driver has created. It finds any other by its id, so that one can be restored.
    pub(super) async fn list_snapshots(&self, request: ListSnapshots) -> Reply<SnapshotPage> {
        let page = Page::of(request.max_entries, &request.starting_token)?;
        let mut found = if request.snapshot_id.is_empty() {
            self.all_snapshots().await?
        } else if let Ok((dir, name)) = self.layout.snapshot(&request.snapshot_id) {
            let info = if_found(self.find_snapshot(&dir, &name).await)?;
            Vec::from_iter(info.map(|info| (dir, info)))
        } else {
            Vec::new()
        };
        let source = &request.source_volume_id;
        found.retain(|(dir, _)| source.is_empty() || dir.as_str() == source);
        let all: Reply<_> = found
            .iter()
            .map(|(dir, info)| describe(dir, info))
            .collect();
        let (snapshots, next_token) = page.cut(all?, |it: &Snapshot| &it.snapshot_id);
        let entries = snapshots
            .into_iter()
            .map(|it| OneSnapshot { snapshot: Some(it) })
            .collect();
        Ok(SnapshotPage {
            entries,
            next_token,
        })
    }

    pub(super) async fn find_snapshot(&self, dir: &DfsPath, name: &Name) -> Reply<SnapshotInfo> {
        self.stat_dir(dir).await?;
        self.client
            .snapshots()
            .get(dir, name)
            .await
            .map_err(status_of)
    }

    /// Returns the snapshots that the driver has created, with their volumes.
    async fn all_snapshots(&self) -> Reply<Vec<(DfsPath, SnapshotInfo)>> {
        let mut dirs = std::collections::BTreeMap::new();
        for top in self.layout.statics.iter().chain([&self.layout.root]) {
            let listed = self.client.snapshots().list_tree(top).await;
            dirs.extend(if_found(listed.map_err(status_of))?.unwrap_or_default());
        }
        dirs.retain(|dir, _| self.layout.ensure_allowed(dir.clone()).is_ok());
        let all = dirs.into_iter().flat_map(|(dir, listing)| {
            let own = listing.snapshots.into_iter().filter(is_own);
            own.map(move |info| (dir.clone(), info))
        });
        Ok(all.collect())
    }
}

fn is_own(snapshot: &SnapshotInfo) -> bool {
    snapshot.name.as_str().starts_with(SNAPSHOT_PREFIX)
}

fn describe(dir: &DfsPath, info: &SnapshotInfo) -> Reply<Snapshot> {
    let created_ms = info.attrs.created.0;
    Ok(Snapshot {
        size_bytes: signed(info.attrs.bytes),
        snapshot_id: dir.snapshot(&info.name).map_err(status_of)?.to_string(),
        source_volume_id: dir.to_string(),
        creation_time: Some(Timestamp {
            seconds: created_ms.div_euclid(1_000),
            nanos: created_ms.rem_euclid(1_000) as i32 * 1_000_000,
        }),
        ready_to_use: true,
    })
}
