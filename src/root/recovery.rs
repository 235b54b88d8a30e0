//! Pure: applies the root group's commands that open and finish a recovery from a lost quorum.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::{Rollback, RootOutput};
use crate::limits::{ID_RANGE_LEN, NODES_MAX, USER_GROUPS_MAX};
use crate::read;
use crate::records::{
    EPOCHS, NODES, TICKET_KEYS, TicketKey, USER_GROUPS, UserRecord, encoded, key, user_key,
};
use dfs_core::error::{Code, Result};
use dfs_core::types::{ClusterIncarnation, NodeId, WallTime};
use dfs_proto::ca::CaState;
use dfs_proto::{ClusterView, NodeState};
use std::collections::BTreeSet;

/// The gap that a recovery leaves in the ids that people type, and in the ranges of ids. It is more
/// than a cluster ever has of nodes, users or groups of users.
const ID_GAP: u64 = 100_000;
const _: () = assert!(ID_GAP > NODES_MAX as u64 && ID_GAP > USER_GROUPS_MAX as u64);

impl RootBatch<'_> {
    /// Opens a recovery. A late duplicate does not open it again.
    pub(crate) fn recover(
        &mut self,
        incarnation: ClusterIncarnation,
        lost: &[NodeId],
        rollback: Option<&Rollback>,
    ) -> CommandResult {
        let mut nodes = read::nodes(self.view)?;
        if let Some(rollback) = rollback {
            let users = &rollback.view.accounts.users;
            let uids: BTreeSet<_> = users.iter().map(|user| user.uid).collect();
            if uids.len() < users.len() {
                let why = "a survivor's cluster view has two users with the same uid";
                let hint = "stop the node with the damaged view, and recover without it";
                return reject(Code::Conflict, why, hint);
            }
            let gaps = incarnation.gaps_since(self.cluster.incarnation);
            if rollback.view.version > self.cluster.view {
                self.restore_view(&rollback.view)?;
                nodes.clone_from(&rollback.view.nodes);
            }
            self.raise_counters(rollback, gaps);
            // A token may have been spent in an entry that is lost.
            self.remove_all_tokens()?;
        } else if incarnation <= self.cluster.incarnation {
            return Ok(Ok(RootOutput::Nothing));
        }
        for mut info in nodes {
            if lost.contains(&info.node) {
                self.note_removal(&info);
                info.state = NodeState::Removed;
                self.put(key(NODES, info.node.0), encoded(&info));
            }
        }
        let cluster = &mut self.cluster;
        cluster.incarnation = cluster.incarnation.max(incarnation);
        cluster.recovery.is_open = true;
        cluster.recovery.lost.extend(lost);
        cluster.recovery.lost.sort_unstable();
        cluster.recovery.lost.dedup();
        cluster.view = cluster.view.saturating_add(1);
        Ok(Ok(RootOutput::Nothing))
    }

    /// Ends the recovery, unless another one has started meanwhile.
    pub(crate) fn finish_recovery(&mut self, incarnation: ClusterIncarnation) -> CommandResult {
        if incarnation != self.cluster.incarnation {
            let why = "another recovery has started meanwhile";
            return reject(Code::Conflict, why, "check `dfs status` and try again");
        }
        if std::mem::take(&mut self.cluster.recovery.is_open) {
            self.cluster.view += 1;
        }
        Ok(Ok(RootOutput::Nothing))
    }

    /// Takes over a view that a survivor had received from entries which this replica lacks. So no
    /// join, ring epoch or revocation is undone that any survivor has heard of.
    fn restore_view(&mut self, view: &ClusterView) -> Result<()> {
        let cluster = &mut self.cluster;
        cluster.view = view.version;
        cluster.time = cluster.time.max(view.time);
        cluster.recovery = view.recovery.clone();
        cluster.extensions = view.extensions.clone();
        if view.extensions.contains::<CaState>() {
            self.set_signer(view.ca.clone(), view.sealed_ca.clone());
        }
        for info in &view.nodes {
            self.cluster.next_node = self.cluster.next_node.max(info.node);
            self.put(key(NODES, info.node.0), encoded(info));
        }
        for old in read::ring_epochs(self.view)? {
            self.put(key(EPOCHS, old.epoch.0), None);
        }
        for epoch in &view.epochs {
            self.put(key(EPOCHS, epoch.epoch.0), encoded(epoch));
        }
        for old in read::ticket_keys(self.view)? {
            self.put(key(TICKET_KEYS, old.epoch), None);
        }
        for &(epoch, secret) in &view.ticket_keys {
            let record = TicketKey {
                epoch,
                key: secret,
                created: self.cluster.time,
            };
            self.put(key(TICKET_KEYS, epoch), encoded(&record));
        }
        // A view has the removed users too. One that it lacks is from entries that an earlier recovery
        // has discarded, and another user may have its uid by now.
        for old in read::users(self.view)? {
            self.put(user_key(&old.account.name), None);
        }
        for account in &view.accounts.users {
            let known = read::user(self.view, &account.name)?;
            let record = UserRecord {
                account: account.clone(),
                certificates: known.as_ref().map_or(0, |it| it.certificates),
                confirmed_at: known.map_or(WallTime(0), |it| it.confirmed_at),
            };
            self.put(user_key(&account.name), encoded(&record));
        }
        for old in read::user_groups(self.view)? {
            self.put(key(USER_GROUPS, old.gid.0.into()), None);
        }
        for group in &view.accounts.groups {
            self.cluster.next_gid = self.cluster.next_gid.max(group.gid);
            self.put(key(USER_GROUPS, group.gid.0.into()), encoded(group));
        }
        Ok(())
    }

    /// Raises every counter above whatever the lost entries may have issued (rules 1, 5 and 8).
    fn raise_counters(&mut self, rollback: &Rollback, gaps: u64) {
        let small = gaps * ID_GAP;
        let large = gaps * ClusterIncarnation::COUNTER_GAP;
        let raise = |counter: &mut u64, in_use: u64, gap: u64| {
            *counter = (*counter).max(in_use).saturating_add(gap);
        };
        let cluster = &mut self.cluster;
        raise(&mut cluster.view, 0, large);
        raise(&mut cluster.next_node.0, 0, small);
        raise(&mut cluster.next_group.0, rollback.group.0, small);
        raise(&mut cluster.next_replica.0, rollback.replica.0, large);
        raise(&mut cluster.next_id, rollback.ids_end, small * ID_RANGE_LEN);
        let small = u32::try_from(small).unwrap_or(u32::MAX);
        cluster.next_uid.0 = cluster.next_uid.0.saturating_add(small);
        cluster.next_gid.0 = cluster.next_gid.0.saturating_add(small);
        self.skip_attachment_uids(small);
    }
}
