//! Pure: asserts the crate's rules after each command, in debug builds.

use crate::batch::RootBatch;
use crate::limits::EPOCHS_OPEN_MAX;
use crate::read;
use crate::staged::StagedRecords;
use dfs_core::error::Result;
use dfs_proto::NodeState;

impl RootBatch<'_> {
    /// Panics if the pending changes break a rule that the records kept before.
    ///
    /// # Errors
    /// A record cannot be read, so not all rules were checked.
    pub(crate) fn assert_rules(&self) -> Result<()> {
        let old = read::cluster(self.view)?;
        let new = &self.cluster;
        assert!(
            new.next_node >= old.next_node,
            "rule 1: node ids are reused"
        );
        assert!(
            new.next_replica >= old.next_replica,
            "rule 1: replica ids are reused"
        );
        assert!(
            new.next_group >= old.next_group,
            "rule 5: group ids are reused"
        );
        assert!(
            new.next_id >= old.next_id,
            "rule 5: ranges of ids are reused"
        );
        if new.view == old.view {
            return Ok(());
        }
        let mut after = StagedRecords::new(self.view);
        after.write(self.changes.clone());
        for was in read::nodes(self.view)? {
            if was.state == NodeState::Removed {
                let state = read::node(&after, was.node)?.map(|info| info.state);
                assert_eq!(
                    state,
                    Some(NodeState::Removed),
                    "rule 3: a removed node is back"
                );
            }
        }
        let allowed = 1..=EPOCHS_OPEN_MAX;
        if allowed.contains(&read::ring_epochs(self.view)?.len()) {
            let open = read::ring_epochs(&after)?.len();
            assert!(allowed.contains(&open), "rule 7: {open} epochs are open");
        }
        Ok(())
    }
}
