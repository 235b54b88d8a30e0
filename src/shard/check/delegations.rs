//! Pure: checks the delegation table against its index, its counters and the tree.

use crate::check::Check;
use crate::read::{self, LookupResult};
use crate::schema::delegations::{
    BACKOFFS, Backoff, Delegation, DelegationCounts, FENCES, REVOKED, ROWS, USERS, UserRecord,
    fence_key, revoked_key, user_key,
};
use crate::schema::records::Header;
use crate::state::intents::WithoutIntents;
use bytes::Bytes;
use dfs_core::error::Result;
use std::collections::BTreeMap;

impl Check<'_> {
    pub(super) fn delegations(&mut self, header: &Header) -> Result<()> {
        let mut counts = DelegationCounts::default();
        let mut fences = BTreeMap::new();
        let mut users = BTreeMap::<Bytes, u32>::new();
        let mut agree = true;
        self.scan_prefix(&ROWS, |this, key, value| {
            if let Some(row) = this.decoded::<Delegation>("delegation", value) {
                *counts.of_mut(row.mode) += 1;
                *users.entry(user_key(row.lease.user)).or_default() += 1;
                agree &= row.key() == key && row.lease.fence <= header.fence;
                agree &= fences
                    .insert(fence_key(row.lease.fence), row.key())
                    .is_none();
                if row.is_in_force(header.time) {
                    this.delegated_dir(&row);
                }
            }
            Ok(())
        })?;
        self.scan_prefix(&FENCES, |_, key, value| {
            agree &= fences.remove(key).is_some_and(|row| row == value);
            Ok(())
        })?;
        self.scan_prefix(&REVOKED, |this, key, value| {
            let row = this.decoded::<Delegation>("revoked delegation", value);
            agree &= row.is_some_and(|row| revoked_key(row.lease.fence) == key);
            Ok(())
        })?;
        self.scan_prefix(&USERS, |this, key, value| {
            let user = this.decoded::<UserRecord>("delegations of a user", value);
            agree &= user.map(|it| it.delegations) == Some(users.remove(key).unwrap_or(0));
            Ok(())
        })?;
        if !agree || !fences.is_empty() || !users.is_empty() || counts != header.delegation_counts()
        {
            self.problem("the delegations do not match their index and counts".to_owned());
        }
        self.scan_prefix(&BACKOFFS, |this, _, value| {
            this.decoded::<Backoff>("backoff of delegations", value);
            Ok(())
        })
    }

    fn delegated_dir(&mut self, row: &Delegation) {
        match read::lookup(&WithoutIntents(self.view), &row.path) {
            Ok(LookupResult::Dir { inode, record })
                if inode == row.dir && record.stats.junctions == 0 => {}
            _ => self.problem(format!(
                "the delegated directory {} has moved, or spans shards",
                row.path
            )),
        }
    }
}
