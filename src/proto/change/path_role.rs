//! Pure: the roles that a path can have in an operation.
#![deny(clippy::wildcard_enum_match_arm)]

/// What an operation does to an entry that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathRole {
    /// Leaves it as it is.
    Unchanged,
    /// Creates, changes or reserves it, or changes its leases or snapshots.
    Changed,
    /// Changes its attributes. Those of a directory decide who may reach its subtree.
    Attributes,
    /// Changes its policy or quota, which its subtree inherits.
    Settings,
    /// Moves it to the trash. This and all following roles include the subtree.
    Removed,
    /// Erases it.
    Purged,
    /// Takes it out of the trash.
    Restored,
    /// Moves it to the target.
    Moved,
    /// Moves it to the target, and the target here.
    Exchanged,
    /// Moves the source here, in place of what has the name.
    Replaced,
}

impl PathRole {
    /// Returns whether a subtree may get the path.
    pub fn attaches(self) -> bool {
        use PathRole as R;
        match self {
            R::Restored | R::Exchanged | R::Replaced => true,
            R::Removed | R::Purged | R::Moved => false,
            R::Unchanged | R::Changed | R::Attributes | R::Settings => false,
        }
    }

    /// Returns whether a subtree may lose the path.
    pub fn detaches(self) -> bool {
        use PathRole as R;
        match self {
            R::Removed | R::Purged | R::Moved | R::Exchanged | R::Replaced => true,
            R::Unchanged | R::Changed | R::Attributes | R::Settings | R::Restored => false,
        }
    }

    /// Returns whether a subtree may get or lose the path.
    pub fn moves_subtree(self) -> bool {
        self.attaches() || self.detaches()
    }
}
