//! Pure: applies the root group's commands that open and close ring epochs.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::EPOCHS_OPEN_MAX;
use crate::read::ring_epochs;
use crate::records::{EPOCHS, encoded, key};
use dfs_core::error::Code;
use dfs_core::types::{Epoch, Extensions};
use dfs_proto::{RingEpoch, RingMember};

impl RootBatch<'_> {
    /// Opens the next ring epoch (rule 7).
    pub(crate) fn open_epoch(
        &mut self,
        after: Epoch,
        base: u32,
        members: Vec<RingMember>,
    ) -> CommandResult {
        let open = ring_epochs(self.view)?;
        let newest = open.last().map_or(Epoch(0), |epoch| epoch.epoch);
        if newest != after {
            return reject(Code::Conflict, format!("the ring is at epoch {newest}"), "");
        }
        if open.len() >= EPOCHS_OPEN_MAX {
            let why = format!("{EPOCHS_OPEN_MAX} ring changes are already in progress");
            return reject(Code::Busy, why, "wait until chunks have moved");
        }
        let epoch = after.next();
        let record = RingEpoch {
            epoch,
            base,
            members,
            extensions: Extensions::default(),
        };
        self.put_and_bump_view(key(EPOCHS, epoch.0), encoded(&record));
        Ok(Ok(RootOutput::Epoch(epoch)))
    }

    /// Closes the epochs before `epoch`. The newest epoch always stays open (rule 7).
    pub(crate) fn close_before(&mut self, epoch: Epoch) -> CommandResult {
        let open = ring_epochs(self.view)?;
        let newest = open.last().map_or(Epoch(0), |newest| newest.epoch);
        for old in open {
            if old.epoch < epoch.min(newest) {
                self.put_and_bump_view(key(EPOCHS, old.epoch.0), None);
            }
        }
        Ok(Ok(RootOutput::Nothing))
    }
}
