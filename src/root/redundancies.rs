//! Pure: applies the root group's command that changes the redundancies in use, and rejects nodes
//! that are too old for them (rule 10).

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use dfs_core::error::Code;
use dfs_core::types::FeatureLevel;
use dfs_proto::ca::CaState;
use dfs_proto::{NodeInfo, RedundanciesInUse};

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

    /// Returns a rejection if a node could not read the chunks that the cluster may store, or
    /// would not know its CAs.
    pub(crate) fn reject_if_too_old(&self, info: &NodeInfo) -> Option<CommandResult> {
        let has_rotated = self.cluster.extensions.contains::<CaState>();
        if has_rotated && FeatureLevel::of(&info.version) < FeatureLevel::V0_31 {
            let why = format!(
                "dfs {} is too old for this cluster, which has rotated its CA",
                info.version
            );
            return Some(reject(
                Code::Denied,
                why,
                "run dfs 0.31 or newer on this node",
            ));
        }
        let is_needed = self.cluster.extensions.contains::<RedundanciesInUse>();
        if !is_needed || FeatureLevel::of(&info.version) >= FeatureLevel::V0_25 {
            return None;
        }
        let why = format!(
            "dfs {} is too old for this cluster, which has used replica counts, erasure coding or \
             compression",
            info.version
        );
        Some(reject(
            Code::Denied,
            why,
            "run dfs 0.25 or newer on this node",
        ))
    }
}
