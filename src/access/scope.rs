//! Pure: how a credential restricts the rights of its user.

use crate::policy::SessionPolicy;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, KeyAction};
use serde::{Deserialize, Serialize};

/// The restriction of a credential. It never adds a right.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scope {
    /// The credential works only at and below this path.
    pub prefix: DfsPath,
    pub actions: KeyActions,
    /// Must allow each action too; `None`: the credential is no session, or one without a policy.
    pub policy: Option<SessionPolicy>,
}

impl Scope {
    /// Returns whether an absolute path is at or below the prefix.
    pub(crate) fn covers(&self, path: &str) -> bool {
        is_at_or_below(path, &self.prefix)
    }

    /// Returns whether it covers anything at or below an absolute path.
    pub(crate) fn overlaps(&self, path: &str) -> bool {
        let rest = self.prefix.as_str().strip_prefix(path);
        self.covers(path) || rest.is_some_and(|rest| rest.starts_with('/'))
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

    /// Returns the actions of a new key whose creator names none. A key with a prefix or an expiry is
    /// limited, and a setting that it changed would outlast it.
    pub fn default_for(prefix: &DfsPath, expires: bool) -> KeyActions {
        if prefix.is_root() && !expires {
            return KeyActions::ALL;
        }
        let withheld = KeyActions(0)
            .with(KeyAction::Settings)
            .with(KeyAction::Bypass);
        KeyActions(KeyActions::ALL.0 & !withheld.0)
    }

    /// Parses the names of actions. The names `all` and `default` stand for several.
    ///
    /// # Errors
    /// `usage` for an unknown name, or none.
    pub fn parse(names: &[String], default: KeyActions) -> Result<KeyActions> {
        let invalid = |why: String| {
            let known = KeyActions::ALL.names().join(", ");
            Error::usage(why).hint(format!("choose from {known}, default and all"))
        };
        if names.is_empty() {
            return Err(invalid("a key needs at least one action".into()));
        }
        names.iter().try_fold(KeyActions(0), |set, name| {
            let action = KeyAction::ALL.into_iter().find(|it| it.name() == name);
            match (action, name.as_str()) {
                (Some(action), _) => Ok(set.with(action)),
                (None, "default") => Ok(KeyActions(set.0 | default.0)),
                (None, "all") => Ok(KeyActions::ALL),
                (None, _) => Err(invalid(format!("unknown action `{name:.64}`"))),
            }
        })
    }

    /// Returns the actions that both sets have.
    pub fn intersection(self, other: KeyActions) -> KeyActions {
        KeyActions(self.0 & other.0)
    }

    /// Returns whether `other` has every action of this set.
    pub fn is_subset(self, other: KeyActions) -> bool {
        self.intersection(other) == self
    }

    /// Returns whether no action of the set changes anything.
    pub fn is_read_only(self) -> bool {
        self.is_subset(KeyActions::READ_ONLY)
    }

    /// Returns the names of the actions, in order.
    pub fn names(self) -> Vec<&'static str> {
        let own = KeyAction::ALL.into_iter().filter(|it| self.contains(*it));
        own.map(KeyAction::name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limited_key_changes_no_settings_unless_asked() {
        let root = &DfsPath::root();
        assert_eq!(KeyActions::default_for(root, false), KeyActions::ALL);
        let limited = KeyActions::default_for(root, true);
        let prefix = &DfsPath::parse("/a").unwrap();
        assert_eq!(KeyActions::default_for(prefix, false), limited);
        assert_eq!(
            limited.names().join(","),
            "read,list,write,delete,erase,share,retain"
        );
        let parse = |text: &str| {
            let names = Vec::from_iter(text.split_whitespace().map(String::from));
            KeyActions::parse(&names, limited).ok()
        };
        assert_eq!(
            parse("settings default"),
            Some(limited.with(KeyAction::Settings))
        );
        assert_eq!(parse("list read"), Some(KeyActions::READ_ONLY));
        assert_eq!(parse("all"), Some(KeyActions::ALL));
        assert_eq!([parse(""), parse("all admin")], [None, None]);
    }
}
