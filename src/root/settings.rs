//! Pure: applies the root group's command that changes the cluster's settings. The proposer checks
//! the values, so that their bounds can change between versions.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use dfs_core::error::Code;
use dfs_proto::StoredSettings;

impl RootBatch<'_> {
    /// Replaces the settings `old` with `new`. A repeat succeeds and changes nothing.
    pub(crate) fn set_settings(
        &mut self,
        old: &StoredSettings,
        new: &StoredSettings,
    ) -> CommandResult {
        let current: StoredSettings = self.cluster.extensions.get().unwrap_or_default();
        if current != *new {
            if current != *old {
                let why = "the cluster's settings have changed meanwhile";
                return reject(Code::Conflict, why, "check `dfs config get` and try again");
            }
            self.cluster.extensions.set_or_remove(new);
            self.cluster.view = self.cluster.view.saturating_add(1);
        }
        Ok(Ok(RootOutput::Nothing))
    }
}
