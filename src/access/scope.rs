//! Pure: how a credential restricts the rights of its user.

use dfs_core::types::{DfsPath, KeyAction};
use serde::{Deserialize, Serialize};

/// The restriction of a credential. It never adds a right.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// The credential works only at and below this path.
    pub prefix: DfsPath,
    pub actions: KeyActions,
}

impl Scope {
    /// Returns whether an absolute path is at or below the prefix.
    pub(crate) fn covers(&self, path: &str) -> bool {
        is_at_or_below(path, &self.prefix)
    }
}

/// Like [`DfsPath::is_at_or_below`], for the text of an absolute path.
pub(crate) fn is_at_or_below(path: &str, dir: &DfsPath) -> bool {
    let rest = path.strip_prefix(dir.as_str());
    dir.is_root() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A set of [`KeyAction`]s. The default is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyActions(u16);

impl KeyActions {
    /// Restricts nothing.
    pub const ALL: KeyActions = KeyActions((1 << KeyAction::ALL.len()) - 1);
    /// Changes nothing.
    pub const READ_ONLY: KeyActions = KeyActions(0).with(KeyAction::Read).with(KeyAction::List);

    /// Returns this set and one more action.
    pub const fn with(self, action: KeyAction) -> KeyActions {
        KeyActions(self.0 | 1 << action as u16)
    }

    /// Returns whether the set has an action.
    pub fn contains(self, action: KeyAction) -> bool {
        self.with(action) == self
    }
}
