//! Pure: checks the tables that belong to one shard against the counters in its header.

use crate::check::Check;
use crate::read;
use crate::schema::history::{ChildJunction, OwnJunction};
use crate::schema::keys;
use crate::schema::ranges::Layout;
use crate::schema::records::{
    ChangeRow, FormerChild, Header, LoggedChange, Pin, SessionSlotRow, encode,
};
use crate::state::junctions;
use crate::state::snapshots::{self, home};
use dfs_core::error::Result;
use dfs_core::types::{GroupId, Revision, Uid};
use std::collections::{BTreeMap, BTreeSet};

impl Check<'_> {
    pub(super) fn session_slots(&mut self, header: &Header) -> Result<()> {
        let mut rows = BTreeSet::new();
        self.scan_prefix(&keys::table(keys::SESSION_SLOTS), |this, key, value| {
            if let Some(row) = this.decoded::<SessionSlotRow>("session slot", value) {
                let minute = (row.last_used.0 / 60_000).to_be_bytes();
                rows.insert([&[keys::SESSION_SLOTS_BY_AGE][..], &minute, &key[1..]].concat());
            }
            Ok(())
        })?;
        let mut ages = BTreeSet::new();
        self.scan_prefix(&keys::table(keys::SESSION_SLOTS_BY_AGE), |_, key, _| {
            ages.insert(key.to_vec());
            Ok(())
        })?;
        if rows != ages {
            self.problem("the session slot table and its age index do not agree".to_owned());
        }
        if header.session_slots != rows.len() as u64 {
            self.problem(format!(
                "the header counts {} session slots, there are {}",
                header.session_slots,
                rows.len()
            ));
        }
        Ok(())
    }

    pub(super) fn changes(&mut self, header: &Header) -> Result<()> {
        let mut bytes = 0;
        let mut last = header.changes_trimmed;
        self.scan_prefix(&keys::table(keys::CHANGES), |this, key, value| {
            bytes += value.len() as u64;
            let row = ChangeRow::decode_with_details(value);
            let row = row.map_err(|error| this.problem(format!("change row: {}", error.message)));
            let skips =
                row.is_ok_and(|(row, _)| row.change == LoggedChange::Recovered { after: last });
            let revision = keys::number_at(key, 1).map(Revision);
            match revision {
                Some(revision) if revision == last.next() || skips => {}
                Some(revision) => this.problem(format!("change row {revision} comes after {last}")),
                None => this.problem(format!(
                    "the key of the change row after {last} is too short"
                )),
            }
            last = revision.unwrap_or(last);
            Ok(())
        })?;
        if last != header.revision {
            self.problem(format!(
                "the header is at revision {}, the newest change row is {last}",
                header.revision
            ));
        }
        if bytes != header.changes_bytes {
            self.problem(format!(
                "the header counts {} bytes of changes, there are {bytes}",
                header.changes_bytes
            ));
        }
        Ok(())
    }

    pub(super) fn junction_log(&mut self, header: &Header) -> Result<()> {
        let kept = header.changes_trimmed.0.saturating_add(1)..=header.revision.0;
        self.scan_prefix(&keys::table(keys::JUNCTION_LOG), |this, key, value| {
            if key.starts_with(&keys::OWN_JUNCTIONS) {
                drop(this.decoded::<OwnJunction>("junction log", value))
            } else {
                drop(this.decoded::<ChildJunction>("junction log", value))
            }
            if !keys::number_at(key, 2).is_some_and(|revision| kept.contains(&revision)) {
                this.problem("a row of the junction log has no change row".to_owned());
            }
            Ok(())
        })
    }

    pub(super) fn pins(&mut self, header: &Header) -> Result<()> {
        let mut stored = Vec::new();
        let mut counted = BTreeMap::<Uid, u64>::new();
        let first_pin = keys::first_pin();
        self.scan_prefix(&keys::table(keys::PINS), |this, key, value| {
            if *key < first_pin[..] {
                stored.push((key.to_vec().into(), value.to_vec().into()));
            } else if let Some(pin) = this.decoded::<Pin>("pin", value) {
                *counted.entry(pin.user).or_default() += 1;
            }
            Ok(())
        })?;
        let rows = counted.iter();
        let rows = rows.map(|(user, count)| (keys::pin_count(*user), encode(count)));
        if !rows.eq(stored) {
            self.problem("the pins and their counts per user do not agree".to_owned());
        }
        let pins: u64 = counted.values().sum();
        if header.pins != pins {
            let counts = header.pins;
            self.problem(format!("the header counts {counts} pins, there are {pins}"));
        }
        Ok(())
    }

    /// Checks that the shard has a name for each snapshot row of which it is the home, and no other.
    pub(super) fn snapshot_home(&mut self, header: &Header) {
        let view = self.view;
        let agree = || -> Result<bool> {
            home::record(view)?;
            let named = home::by_name(view)?.into_iter();
            let named = BTreeSet::from_iter(named.map(|(_, it)| (it.attrs.id, it.sequence)));
            let own = snapshots::rows(view)?
                .into_iter()
                .filter(|row| row.home == header.group);
            Ok(own.map(|row| (row.id, row.sequence)).eq(named))
        };
        match agree() {
            Ok(true) => {}
            Ok(false) => self.problem("the snapshot names and rows do not agree".to_owned()),
            Err(error) => self.problem(format!("snapshot names: {}", error.message)),
        }
    }

    /// Checks that each name of the root belongs either to this shard or to one child.
    pub(super) fn name_ranges(&mut self, header: &Header) -> Result<()> {
        let Some(layout) = Layout::read(self.view, header)? else {
            return Ok(());
        };
        // The ranges of a purged directory are destroyed one by one.
        if read::is_removed(self.view)? {
            return Ok(());
        }
        let children = junctions::child_ranges(self.view)?;
        let counted = read::dir_record(self.view, header.root)?.division().ranges;
        let mut all = layout;
        for (_, names) in &children {
            all.add(names.clone(), header.root);
        }
        let is_complete = all.intervals() == [header.names.clone().unwrap_or_default()];
        if !is_complete || counted != children.len() as u64 {
            self.problem("the shard's layout and its name ranges do not agree".to_owned());
        }
        Ok(())
    }

    pub(super) fn former_children(&mut self) -> Result<()> {
        self.scan_prefix(&keys::table(keys::FORMER_CHILDREN), |this, _, value| {
            this.decoded::<FormerChild>("former child", value);
            Ok(())
        })
    }

    pub(super) fn splits(&mut self, header: &Header) -> Result<()> {
        self.scan_prefix(&keys::table(keys::SPLITS), |this, key, value| {
            if let Some(shard) = this.decoded::<GroupId>("split", value)
                && keys::number_at(key, 1).is_none_or(|revision| revision > header.revision.0)
            {
                this.problem(format!("the split of shard {shard} has no valid revision"));
            }
            Ok(())
        })
    }
}
