//! Pure: applies the root group's command that changes the redundancies in use.

use crate::batch::{CommandResult, RootBatch};
use crate::command::RootOutput;
use dfs_proto::RedundanciesInUse;

impl RootBatch<'_> {
    /// Replaces the list, unless the view has changed. A repeat succeeds and changes nothing.
    pub(crate) fn set_redundancies(
        &mut self,
        new: &RedundanciesInUse,
        view_version: u64,
    ) -> CommandResult {
        let current: Option<RedundanciesInUse> = self.cluster.extensions.get();
        if current.as_ref() != Some(new) {
            if let Some(rejection) = self.reject_if_view_changed(Some(view_version)) {
                return rejection;
            }
            self.cluster.extensions.set(new);
            self.cluster.view = self.cluster.view.saturating_add(1);
        }
        Ok(Ok(RootOutput::Nothing))
    }
}
