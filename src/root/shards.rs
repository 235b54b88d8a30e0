//! Pure: applies the root group's commands about shards. Junctions are the authority on where
//! shards are attached; these records only follow them.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::{DisagreementChange, RootOutput};
use crate::limits::{DISAGREEMENTS_MAX, ID_RANGE_LEN, SHARD_REGISTRATION_MS_MAX, SHARDS_MAX};
use crate::read;
use crate::records::{
    DESTROYED_SHARDS, HOME_SHARDS, REMOVED_SHARDS, SHARD_COUNT, SHARDS, ShardRecord, USER_SHARDS,
    UserShard, encoded, key, singleton_key,
};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{GroupId, NodeId, ReplicaId, Uid};
use dfs_proto::{Disagreement, Disagreements};
use std::collections::BTreeSet;
use std::ops::Range;

impl RootBatch<'_> {
    /// Allocates the group id, replica ids and first range of ids of a new shard (rule 5).
    pub fn allocate_shard(&mut self, nodes: &[NodeId]) -> CommandResult {
        if read::shard_count(self.view)? >= SHARDS_MAX {
            let why = format!("there are {SHARDS_MAX} shards already");
            return reject(Code::Failed, why, "use fewer, larger shards");
        }
        let voters: Vec<(ReplicaId, NodeId)> = nodes
            .iter()
            .map(|node| {
                let replica = self.cluster.next_replica;
                self.cluster.next_replica = replica.next();
                (replica, *node)
            })
            .collect();
        let group = self.cluster.next_group;
        self.cluster.next_group = group.next();
        let ids = self.allocate_ids();
        Ok(ids.map(|ids| RootOutput::Shard { group, voters, ids }))
    }

    /// Like [`Self::allocate_shard`], within the limit of a user.
    pub fn allocate_user_shard(&mut self, nodes: &[NodeId], user: Uid, max: u64) -> CommandResult {
        if !self.count_next_shard(USER_SHARDS, user, max)? {
            return Ok(Err(Reason::TooManyUserShards { max }.into()));
        }
        self.allocate_shard(nodes)
    }

    /// Like [`Self::allocate_shard`], within a user's limit of home shards.
    pub fn allocate_home_shard(&mut self, nodes: &[NodeId], user: Uid, max: u64) -> CommandResult {
        if !self.count_next_shard(HOME_SHARDS, user, max)? {
            return Ok(Err(Reason::TooManyHomeShards { max }.into()));
        }
        self.allocate_shard(nodes)
    }

    /// Records the next shard as a user's in `table`. Returns false instead if the user has `max`
    /// there. A shard counts until it is destroyed, because a removed one still has its replicas.
    fn count_next_shard(&mut self, table: u8, user: Uid, max: u64) -> Result<bool> {
        let now = self.cluster.time;
        let rows: Vec<UserShard> = read::scan_table(self.view, table)?;
        let mut count = 0;
        for row in rows.iter().filter(|row| row.user == user) {
            if now.since(row.allocated) < SHARD_REGISTRATION_MS_MAX
                || self.view.get(&key(SHARDS, row.group.0))?.is_some()
                || self.view.get(&key(REMOVED_SHARDS, row.group.0))?.is_some()
            {
                count += 1;
            } else {
                self.put(key(table, row.group.0), None);
            }
        }
        if count >= max {
            return Ok(false);
        }
        let group = self.cluster.next_group;
        let row = UserShard {
            group,
            user,
            allocated: now,
        };
        self.put(key(table, group.0), encoded(&row));
        Ok(true)
    }

    /// Allocates a range of ids (rule 5). The error is a rejection.
    pub fn allocate_ids(&mut self) -> Result<Range<u64>> {
        let start = self.cluster.next_id;
        let end = start.checked_add(ID_RANGE_LEN);
        let end = end.ok_or_else(|| Error::new(Code::NoSpace, "all inode numbers are used up"))?;
        self.cluster.next_id = end;
        Ok(start..end)
    }

    /// Updates the number of attached shards for a command that attaches or detaches these shards.
    fn update_count(&mut self, groups: &[GroupId], are_attached: bool) -> Result<()> {
        let mut count = read::shard_count(self.view)?;
        for group in BTreeSet::from_iter(groups) {
            let was_attached = self.view.get(&key(SHARDS, group.0))?.is_some();
            count = (count + usize::from(are_attached)).saturating_sub(usize::from(was_attached));
        }
        self.put(singleton_key(SHARD_COUNT), encoded(&count));
        Ok(())
    }

    /// Records where a shard is attached, unless it is destroyed (rule 6).
    pub fn register_shard(&mut self, shard: &ShardRecord) -> CommandResult {
        // A report can arrive after the shard was destroyed.
        if !read::is_destroyed(self.view, shard.group)? {
            self.update_count(&[shard.group], true)?;
            self.put(key(SHARDS, shard.group.0), encoded(shard));
            self.put(key(REMOVED_SHARDS, shard.group.0), None);
        }
        Ok(Ok(RootOutput::Nothing))
    }

    /// Records that a shard was removed with the directory that it was attached to.
    pub fn detach_shard(&mut self, group: GroupId) -> CommandResult {
        if !read::is_destroyed(self.view, group)? {
            self.update_count(&[group], false)?;
            self.put(key(SHARDS, group.0), None);
            self.put(key(REMOVED_SHARDS, group.0), encoded(&group));
        }
        Ok(Ok(RootOutput::Nothing))
    }

    /// Marks shards as destroyed (rule 6).
    pub fn destroy_shards(&mut self, groups: &[GroupId]) -> CommandResult {
        self.update_count(groups, false)?;
        for group in groups {
            self.put(key(SHARDS, group.0), None);
            self.put(key(REMOVED_SHARDS, group.0), None);
            self.put(key(USER_SHARDS, group.0), None);
            self.put(key(HOME_SHARDS, group.0), None);
            self.put(key(DESTROYED_SHARDS, group.0), encoded(group));
        }
        let mut all = Disagreements::of(&self.cluster.extensions);
        all.0.retain(|group, _| !groups.contains(group));
        self.set_disagreements(&all);
        Ok(Ok(RootOutput::Nothing))
    }

    /// Changes what is recorded about a group whose replicas differ.
    pub fn change_disagreement(
        &mut self,
        group: GroupId,
        change: DisagreementChange,
    ) -> CommandResult {
        let mut all = Disagreements::of(&self.cluster.extensions);
        match (change, all.0.get_mut(&group)) {
            (DisagreementChange::Open(_), Some(_)) => {}
            (DisagreementChange::Open(_), None) if read::is_destroyed(self.view, group)? => {}
            (DisagreementChange::Open(voters), None) => {
                if all.0.len() >= DISAGREEMENTS_MAX {
                    let why = format!("the replicas of {DISAGREEMENTS_MAX} groups differ already");
                    return reject(Code::Failed, why, "resolve those first");
                }
                all.0.insert(group, Disagreement { voters, kept: None });
            }
            (DisagreementChange::Keep(_), None) => {
                let why = format!("the replicas of shard {group} are not known to differ");
                return reject(Code::Conflict, why, "`dfs fsck` compares them");
            }
            (DisagreementChange::Keep(node), Some(known)) => {
                if known.voters.iter().all(|(_, on)| *on != node) {
                    let why = format!(
                        "node {node} has none of the replicas of shard {group} that differ"
                    );
                    return reject(Code::NotFound, why, "`dfs status` names their nodes");
                }
                known.kept = Some(node);
            }
            (DisagreementChange::Close, _) => drop(all.0.remove(&group)),
        }
        self.set_disagreements(&all);
        Ok(Ok(RootOutput::Nothing))
    }

    fn set_disagreements(&mut self, all: &Disagreements) {
        if *all != Disagreements::of(&self.cluster.extensions) {
            self.cluster.extensions.set_or_remove(all);
            self.cluster.view = self.cluster.view.saturating_add(1);
        }
    }
}
