//! Pure: which nodes have stored the current step of a CA rotation. Only the root leader knows it, in
//! memory: its successor asks all nodes again.

use dfs_core::error::Result;
use dfs_core::types::{CaGeneration, NodeId};
use dfs_proto::ca::{Rotation, Step};
use std::collections::BTreeMap;

/// A node, and whether it is a member of the root group. One that becomes a member is called again,
/// because it then needs the key-encryption key.
pub(super) type Receiver = (NodeId, bool);

/// The last result of each node in one step.
#[derive(Default)]
pub(super) struct StepProgress {
    step: Option<(CaGeneration, Step)>,
    results: BTreeMap<Receiver, Result<()>>,
}

impl StepProgress {
    pub(super) fn record(&mut self, rotation: &Rotation, receiver: Receiver, result: Result<()>) {
        let step = step_of(rotation);
        if self.step.replace(step) != Some(step) {
            self.results.clear();
        }
        self.results.insert(receiver, result);
    }

    /// Returns those of `all` that have not stored the step, each with its last error.
    pub(super) fn pending(
        &self,
        rotation: &Rotation,
        all: &[Receiver],
    ) -> Vec<(Receiver, Option<String>)> {
        let is_current = self.step == Some(step_of(rotation));
        let pending = |receiver: &Receiver| match self.results.get(receiver).filter(|_| is_current)
        {
            Some(Ok(())) => None,
            Some(Err(error)) => Some((*receiver, Some(error.message.clone()))),
            None => Some((*receiver, None)),
        };
        all.iter().filter_map(pending).collect()
    }
}

fn step_of(rotation: &Rotation) -> (CaGeneration, Step) {
    (rotation.target.generation, rotation.step)
}
