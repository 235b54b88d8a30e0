//! Pure: what a verb does with a kind of setting, and the records that a plan compares.

use crate::transfer::settings::DirSettings;

/// What a verb does with one kind of setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SettingRule {
    /// It is not copied, but reported.
    Leave,
    /// It is set if the source has it, and never cleared.
    Add,
    /// It is also cleared if the source lacks it.
    Match,
}

/// The user who applies a plan.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SettingsCaller {
    pub(crate) is_admin: bool,
}

/// The records from which one kind of setting is planned.
#[derive(Clone, Copy)]
pub(super) struct Comparison<'a> {
    pub(super) wanted: &'a DirSettings,
    pub(super) present: &'a DirSettings,
    /// What the source had at the last run; `None`: it is not known.
    pub(super) base: Option<&'a DirSettings>,
    /// The rule is `Match`, and not `Add`.
    pub(super) clears: bool,
}

impl<'a> Comparison<'a> {
    /// Returns the value that a field of the target must get. With a base, it is cleared only if the
    /// source has cleared it since. Otherwise it is the target's own.
    pub(super) fn target<T>(self, field: impl Fn(&'a DirSettings) -> Option<T>) -> Option<T> {
        let clears = self.clears && self.base.is_none_or(|base| field(base).is_some());
        field(self.wanted).or_else(|| field(self.present).filter(|_| !clears))
    }

    /// Like [`target`](Self::target), for a field that is set if it is true.
    pub(super) fn target_flag(self, field: impl Fn(&'a DirSettings) -> bool) -> bool {
        self.target(|it| field(it).then_some(())).is_some()
    }
}
