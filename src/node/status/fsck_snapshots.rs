//! Finds corrupt snapshots for `dfs fsck`: those of which a shard has lost its row in a recovery.
//!
//! No record lists the shards of a snapshot. But each shard with a row knows how many further ones
//! it implies ([`Coverage`]), so a snapshot is whole if the numbers add up.

use crate::status::component::Status;
use crate::storage::GroupView;
use crate::txn::step::unexpected_rejection;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::SNAPSHOTS_NAME;
use dfs_core::types::{GroupId, Name, ReadLevel, SnapshotId};
use dfs_proto::FsckPart;
use dfs_shard::read::as_of::{Coverage, SnapshotPart, snapshot_names};
use dfs_shard::txn::call;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Counts in which a snapshot must fall short. A concurrent split or freeze can spoil one.
const COUNTS: usize = 3;
/// Pause between them, in which a heartbeat brings the locations of new shards.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Shards that are asked concurrently.
const CONCURRENT_SHARDS_MAX: usize = 16;

impl Status {
    /// Reports the snapshots of a shard's root that lack one of their shards.
    pub(super) async fn fsck_snapshots(&self, home: GroupId, found: &mut FsckPart) -> Result<()> {
        let (incomplete, failure) = self.incomplete_snapshots(home).await?;
        let shard = self.replicas.shard(home)?;
        let dir = shard.machine.prefix().unwrap_or_default();
        let problem = match failure {
            Some(error) => format!("not all its shards were checked ({})", error.message),
            None => Error::from(Reason::SnapshotCorrupt).message,
        };
        for (name, _) in incomplete {
            found.add_problem(format!("{dir}/{SNAPSHOTS_NAME}/{name}: {problem}"));
        }
        Ok(())
    }

    /// Returns the snapshots of a shard's root of which not all shards were found. They are corrupt,
    /// unless it also returns the error of a shard that has not responded.
    pub(super) async fn incomplete_snapshots(
        &self,
        home: GroupId,
    ) -> Result<(Vec<(Name, SnapshotId)>, Option<Error>)> {
        let shard = self.replicas.shard(home)?;
        let names = |view: &GroupView| snapshot_names(view);
        let mut suspects = shard.read(ReadLevel::Linearizable, names).await?;
        let mut failure = None;
        for count in 0..COUNTS {
            if suspects.is_empty() {
                return Ok((suspects, None));
            }
            let mut shards = BTreeSet::from([home]);
            if count > 0 {
                tokio::time::sleep(COUNT_INTERVAL).await;
                // A shard may have been renamed out of the tree.
                shards.extend(self.cluster.located_groups());
                shards.remove(&GroupId::ROOT);
            }
            failure = self.keep_incomplete(home, shards, &mut suspects).await;
        }
        let remaining = shard.read(ReadLevel::Linearizable, names).await?;
        suspects.retain(|it| remaining.contains(it));
        Ok((suspects, failure))
    }

    /// Asks these shards and their descendants, and removes the whole snapshots from `suspects`.
    /// Returns the error of a shard that has not responded, if there is one.
    async fn keep_incomplete(
        &self,
        home: GroupId,
        mut known: BTreeSet<GroupId>,
        suspects: &mut Vec<(Name, SnapshotId)>,
    ) -> Option<Error> {
        let mut pending = Vec::from_iter(known.iter().copied());
        let mut missing_rows: BTreeMap<(SnapshotId, SnapshotPart), i64> = BTreeMap::new();
        for (_, id) in suspects.iter() {
            missing_rows.insert((*id, SnapshotPart::Shard(home)), 1);
        }
        let mut failure = None;
        while !pending.is_empty() {
            let shards = pending.split_off(pending.len().saturating_sub(CONCURRENT_SHARDS_MAX));
            let asked = shards
                .into_iter()
                .map(|shard| self.coverage_of(shard, home));
            for coverage in join_all(asked).await {
                let coverage = coverage.unwrap_or_else(|error| {
                    failure = Some(error);
                    Coverage::default()
                });
                for (id, part, expected) in coverage.rows {
                    *missing_rows.entry((id, part)).or_default() += expected;
                }
                pending.extend(coverage.children.into_iter().filter(|it| known.insert(*it)));
            }
        }
        missing_rows.retain(|_, missing| *missing > 0);
        let incomplete: BTreeSet<SnapshotId> = missing_rows.keys().map(|(id, _)| *id).collect();
        suspects.retain(|(_, id)| incomplete.contains(id));
        failure
    }

    async fn coverage_of(&self, shard: GroupId, home: GroupId) -> Result<Coverage> {
        let query = call::Coverage { home };
        let coverage = self.coordinator.send_query(shard, query).await?;
        coverage.map_err(unexpected_rejection)
    }
}
