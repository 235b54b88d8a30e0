//! Pure: one change to the settings of a directory.

use crate::transfer::settings::SettingKind;
use dfs_access::{Document, DocumentKind, PolicyFields};
use dfs_core::types::{Ceilings, Coding, Compression, Policy, Quota, Redundancy, Versioning};
use dfs_proto::ScheduleSetting;

/// One change, which the cluster may refuse alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(super) kind: SettingKind,
    pub(super) change: Change,
    /// Without it, the copy would be more open than its source.
    pub(super) restricts: bool,
    /// The fields of the policy that are an administrator's in the source.
    pub(super) admin_fields: PolicyFields,
}

/// A new value. Users and groups have the ids of the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Ceilings(Ceilings),
    Quota(Quota),
    /// The fields of [`SettingKind::StoragePolicy`].
    StoragePolicy(Policy),
    Redundancy(Option<(Redundancy, Coding)>),
    Compression(Option<Compression>),
    Versioning(Versioning),
    SetSchedule(ScheduleSetting),
    RemoveSchedule {
        every_ms: u64,
    },
    Document(DocumentKind, Option<Document>),
    /// Sets the policy that holds during the copy: no Allow, and the Deny statements of both policies
    /// for everyone but the caller.
    InterimPolicy {
        wanted: Option<Document>,
        /// With the ids of the target.
        present: Option<Document>,
    },
    /// Exempts the caller from the Deny statements of the target's policy, or ends that exemption.
    Exemption {
        present: Document,
        begins: bool,
    },
}

/// The changes of one kind of setting.
#[derive(Default)]
pub(super) struct Changes {
    /// Before the entries are copied.
    pub(super) first: Vec<Change>,
    /// After them.
    pub(super) last: Vec<Change>,
    /// They add a restriction of access.
    pub(super) restricts: bool,
    /// Why the target will still differ from the source.
    pub(super) shortfall: Option<&'static str>,
}

impl Changes {
    /// Goes from `present` to `interim` first, and from there to `target` last.
    pub(super) fn by_way_of<T: PartialEq>(
        present: T,
        interim: T,
        target: T,
        change: impl Fn(T) -> Change,
    ) -> Changes {
        let changes_first = interim != present;
        let changes_last = target != interim;
        Changes {
            first: Vec::from_iter(changes_first.then(|| change(interim))),
            last: Vec::from_iter(changes_last.then(|| change(target))),
            ..Changes::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.first.is_empty() && self.last.is_empty()
    }
}
