//! Pure: what reading and staging records costs. `budget` has the rules.

use dfs_core::error::{Reason, Result};
use std::cell::Cell;

/// Reading one record. The unit of all costs is one access to a directory that is already decoded.
pub(crate) const READ_COST: u64 = 16;
const READ_BYTES_PER_UNIT: usize = 16;
/// Staging one record. These two bound memory: a budget holds at most 20 MB of keys and values.
const STAGE_COST: u64 = 32;
const STAGED_BYTES_PER_UNIT: usize = 4;
/// The first access to a directory under a budget, or replacing its record. The record is decoded,
/// kept in memory, and usually written back.
pub(crate) const DIR_COST: u64 = 96;
/// The same for its documents and ACLs, of which a budget therefore holds at most 40 MB.
const RULE_BYTES_PER_UNIT: usize = 8;
/// Decoding and copying one item of a list inside a record, such as an extent.
pub(crate) const ITEM_COST: u64 = 4;

/// Counts the work of a write batch.
#[derive(Default)]
pub(super) struct Meter {
    pub total: Cell<u64>,
    /// The total at the start of the current budget.
    pub start: u64,
    /// Numbers the budgets, from 1.
    pub budget: u64,
    /// Units that the current budget has beyond `REQUEST_WORK_MAX`.
    pub extra: u64,
    /// Units of the current budget that were charged for staged bytes.
    pub for_bytes: u64,
    /// Calls of `WriteBatch::exempt` under the current budget.
    pub exemptions: u32,
    /// The total above which reads fail.
    pub interrupt_above: Option<u64>,
    pub is_paused: bool,
    /// The part of the total that was charged for the sizes of records.
    #[cfg(test)]
    pub for_sizes: Cell<u64>,
}

impl Meter {
    pub fn charge(&self, units: u64) {
        if !self.is_paused {
            self.total.set(self.total.get() + units);
        }
    }

    /// Charges units that depend on how a record is encoded.
    fn charge_size(&self, units: u64) {
        self.charge(units);
        #[cfg(test)]
        if !self.is_paused {
            self.for_sizes.set(self.for_sizes.get() + units);
        }
    }

    pub fn charge_read(&self, bytes: usize) -> Result<()> {
        self.charge(READ_COST);
        self.charge_size((bytes / READ_BYTES_PER_UNIT) as u64);
        self.check()
    }

    pub fn charge_staged(&mut self, bytes: usize) {
        debug_assert!(!self.is_paused, "all replicas stage the same records");
        let units = (bytes / STAGED_BYTES_PER_UNIT) as u64;
        self.for_bytes += units;
        self.charge(STAGE_COST);
        self.charge_size(units);
    }

    /// Charges an access to a directory. `charged_to` is the last budget that has paid for it.
    pub fn charge_dir(&self, charged_to: &mut u64, rule_bytes: usize) {
        if *charged_to == self.budget {
            self.charge(1);
        } else if !self.is_paused {
            *charged_to = self.budget;
            self.charge(DIR_COST);
            self.charge_rules(rule_bytes);
        }
    }

    /// Charges the documents and ACLs of a directory.
    pub fn charge_rules(&self, bytes: usize) {
        self.charge_size((bytes / RULE_BYTES_PER_UNIT) as u64);
    }

    /// Fails with `Reason::OverBudget` if the running operation must be interrupted.
    pub fn check(&self) -> Result<()> {
        match self.interrupt_above {
            Some(limit) if self.total.get() > limit && !self.is_paused => {
                Err(Reason::OverBudget.into())
            }
            _ => Ok(()),
        }
    }
}
