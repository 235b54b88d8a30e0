//! Pure: rejects the renames that would move a locked version, replace versions, cross the
//! boundary of a versioned tree, or separate the names of one file.

use crate::links;
use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use crate::versioning::{markers, object_lock, tree};
use dfs_core::error::VersioningReason;
use dfs_core::types::{DfsPath, Kind, Replacement};

/// The checks of one rename. Each shard can run those of its own end, because the paths tell whether
/// both ends are in the same tree.
#[derive(Clone, Copy)]
pub(crate) struct RenameCheck<'a> {
    pub from: &'a DfsPath,
    pub to: &'a DfsPath,
    pub replace: Replacement,
}

impl RenameCheck<'_> {
    /// Rejects unless an entry may leave its name.
    pub fn check_source(
        self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        location: &EntryLocation,
        entry: &Entry,
    ) -> StepResult<()> {
        object_lock::ensure_none_in(batch, caller.wall, entry)?;
        // The other entry may be a file, which would take the name of the marker.
        let meets_marker =
            self.replace == Replacement::Exchange && markers::find_at(batch, location)?.is_some();
        // The caller may own the other directory, and could purge the versions there.
        let exposes_versions = location.versioned_tree().is_some()
            && self.from.parent() != self.to.parent()
            && !tree::may_erase_all(batch, caller, location, entry)?;
        if entry.is_linked() && !links::is_beside(batch, location, self.from, self.to) {
            return reject(VersioningReason::MustCopy);
        }
        if meets_marker || exposes_versions || self.crosses_boundary(location) {
            return reject(VersioningReason::MustCopy);
        }
        Ok(())
    }

    /// Rejects unless an entry of kind `moved` may take a name, which has `occupant` now.
    pub fn check_target(
        self,
        batch: &mut WriteBatch<'_>,
        caller: &Caller<'_>,
        location: &EntryLocation,
        moved: Kind,
        occupant: Option<&Entry>,
    ) -> StepResult<()> {
        if let Some(other) = occupant.filter(|_| self.replace == Replacement::Exchange) {
            return self.check_source(batch, caller, location, other);
        }
        let replaces_versions = location.versioned_tree().is_some()
            && moved != Kind::Dir
            && (occupant.is_some() || markers::find_at(batch, location)?.is_some());
        if replaces_versions || self.crosses_boundary(location) {
            return reject(VersioningReason::MustCopy);
        }
        Ok(())
    }

    /// Returns whether one end is in a versioned tree that the other is not in.
    fn crosses_boundary(self, end: &EntryLocation) -> bool {
        end.versioned_tree().is_some_and(|tree| {
            !self
                .from
                .names()
                .take(tree.depth)
                .eq(self.to.names().take(tree.depth))
        })
    }
}
