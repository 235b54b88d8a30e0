//! Pure: which names of its root directory the shard of a write batch owns.

use super::WriteBatch;
use crate::schema::ranges::{Anchor, Layout, RangeCount, reserved_name};
use crate::schema::records::encode;
use crate::schema::reject::{StepResult, reject};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Inode, Name};

impl WriteBatch<'_> {
    /// Rejects a name in one of the shard's directories if another range owns it.
    pub(crate) fn ensure_owns(&self, dir: Inode, name: &Name) -> StepResult<()> {
        match &self.layout {
            Some(layout) if !layout.owns(dir, name) => reject(Reason::WrongShard),
            _ => Ok(()),
        }
    }

    /// Returns the name for a hidden row in the root's trash: `name`, unless a range could own that.
    pub(crate) fn hidden_name(&self, name: &Name) -> Name {
        match self.layout {
            Some(_) => reserved_name(),
            None => name.clone(),
        }
    }

    /// Returns the layout, including staged changes.
    pub(crate) fn layout(&self) -> Result<Layout> {
        Layout::read_or_entire(self, &self.header)
    }

    /// Stages a layout, which takes effect in the next write batch. It ends the count of a range.
    pub(crate) fn set_layout(&mut self, layout: &Layout) {
        self.header.extensions.take::<RangeCount>();
        self.header.extensions.set(&Anchor(layout.anchor));
        self.put(Layout::key(layout.anchor), encode(layout));
        self.set_reattached();
    }

    /// Returns whether the batch must be finished before the next command, because its read view
    /// shows names that the shard no longer owns, or hides some that it does.
    pub fn has_new_layout(&self) -> bool {
        self.reattached && self.staged.contains_key(&Layout::key(self.header.anchor()))
    }
}
