//! Pure: applies the root group's commands that change the cluster's settings. The proposer checks
//! the values, so that their bounds can change between versions.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use dfs_core::error::Code;
use dfs_core::types::DfsPath;
use dfs_proto::{AuditedPaths, StoredSettings};

/// Each path of each request is compared with all audited ones.
const AUDITED_PATHS_MAX: usize = 64;

impl RootBatch<'_> {
    /// Adds or removes an audited path. A repeat succeeds and changes nothing.
    pub(crate) fn set_audited(&mut self, path: DfsPath, is_audited: bool) -> CommandResult {
        let mut paths: AuditedPaths = self.cluster.extensions.get().unwrap_or_default();
        let is_changed = if is_audited {
            paths.0.insert(path)
        } else {
            paths.0.remove(&path)
        };
        if paths.0.len() > AUDITED_PATHS_MAX {
            let why = format!("at most {AUDITED_PATHS_MAX} paths can be audited");
            return reject(
                Code::Conflict,
                why,
                "audit a directory above several of them",
            );
        }
        if is_changed {
            self.cluster.extensions.set_or_remove(&paths);
            self.cluster.view = self.cluster.view.saturating_add(1);
        }
        Ok(Ok(RootOutput::Nothing))
    }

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
