//! The failure rule and the report of a run.
//!
//! An entry fails alone, by name, unless the next would fail too. A cluster that does not respond
//! ends the run at once. A full target ends it when the writes in flight have been counted.

use crate::api::error::{as_conflict, ends_tree_at, left_alone};
use crate::transfer::progress::Progress;
use crate::transfer::report::{NotKept, PutReport, TreeChange, TreeReport};
use crate::tree::directory::{Directory, Item, Scope, note_stale_entry, update};
use crate::tree::entry::{Pair, relative};
use crate::tree::keep::Verb;
use crate::tree::plan::{Comparison, Removals, Rules};
use crate::tree::settings::{SettingKind, SettingRule};
use dfs_access::DocumentKind;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, Kind};
use parking_lot::Mutex;
use std::collections::{BTreeMap, HashSet};
use std::sync::OnceLock;

/// The most entries that wait for room, and the most failed paths that are remembered.
const HELD_MAX: usize = 1 << 16;

/// Counts the results of a run. An `Err` of any method ends the run.
pub(super) struct Tally<'a> {
    rules: Rules,
    pub(super) progress: &'a dyn Progress,
    pub(super) report: Mutex<TreeReport>,
    failures: Mutex<Failures>,
    planned: Mutex<Vec<(DfsPath, TreeChange)>>,
    /// The name of the target, if the source is a single file.
    pub(super) file_name: OnceLock<String>,
}

#[derive(Default)]
struct Failures {
    /// Why no further work is started.
    stop: Option<Error>,
    /// The relative paths at or below which the target lacks entries of the source.
    paths: HashSet<DfsPath>,
    /// The entries that a quota has rejected. They are tried again after the removals.
    over_quota: Vec<Item>,
    /// The error of the first entry that did not fit in `over_quota`.
    overflow: Option<Error>,
    is_last_try: bool,
}

impl<'a> Tally<'a> {
    pub(super) fn new(rules: Rules, progress: &'a dyn Progress) -> Tally<'a> {
        Tally {
            rules,
            progress,
            report: Mutex::default(),
            failures: Mutex::default(),
            planned: Mutex::default(),
            file_name: OnceLock::new(),
        }
    }

    /// Announces a change. A dry run also counts it, and gets false.
    pub(super) fn announce(&self, change: TreeChange, path: &DfsPath) -> bool {
        if self.rules.dry_run {
            self.planned.lock().push((path.clone(), change));
            self.count(change);
        } else {
            self.progress.planned(change, self.shown(path));
        }
        !self.rules.dry_run
    }

    /// Like [`announce`](Self::announce), for a rename.
    pub(super) fn announce_rename(&self, from: &DfsPath, to: &DfsPath) {
        if self.rules.dry_run {
            self.count(TreeChange::Rename);
        }
        self.progress.planned_rename(relative(from), relative(to));
    }

    fn shown<'s>(&'s self, path: &'s DfsPath) -> &'s str {
        match self.file_name.get() {
            Some(name) if path.is_root() => name,
            _ => relative(path),
        }
    }

    /// Passes on the changes that a dry run has found since the last call, in the order of their paths.
    pub(super) fn list_planned(&self) {
        let mut planned = std::mem::take(&mut *self.planned.lock());
        planned.sort_by(|(one, _), (other, _)| one.names().cmp(other.names()));
        for (path, change) in planned {
            self.progress.planned(change, self.shown(&path));
        }
    }

    pub(super) fn count(&self, change: TreeChange) {
        self.report.lock().count_change(change);
    }

    pub(super) fn count_not_kept(&self, not_kept: NotKept) {
        self.report.lock().not_kept += not_kept;
    }

    /// Counts a file that has the content of its source already.
    pub(super) fn count_existing(&self, pair: &Pair) {
        let source = pair.source();
        let mut report = self.report.lock();
        report.count(source.kind, source.size);
        // A restore has announced its total.
        if let Some(entry) = source.as_restored() {
            let stored = entry.file().map_or(0, |file| file.stored_bytes());
            report.reused_bytes = report.reused_bytes.saturating_add(stored);
            self.progress.advance(source.size);
        }
    }

    /// Counts a file that was written, with its size and the bytes that were transferred and reused.
    pub(super) fn count_copy(&self, item: &Item, bytes: [u64; 3], not_kept: NotKept) {
        let [size, transferred, reused] = bytes;
        let mut report = self.report.lock();
        report.count(item.pair.source().kind, size);
        report.copied += 1;
        report.transferred_bytes += transferred;
        report.reused_bytes += reused;
        report.not_kept += not_kept;
        report.not_kept.hard_links += u64::from(item.loses_link);
    }

    /// Counts the result of writing a file to a cluster.
    pub(super) fn record(&self, item: &Item, result: Result<PutReport>) -> Result<()> {
        match result {
            Ok(file) => {
                self.progress.put(&file);
                let bytes = [file.size, file.sent_bytes, file.reused_bytes];
                self.count_copy(item, bytes, file.not_kept);
                Ok(())
            }
            // Unlike a file that exists, this is not what an earlier run leaves behind.
            Err(error) if error.is(Reason::DirExists) => {
                self.fail_item(item, Reason::IsDir.at(error.path.unwrap_or_default()))
            }
            Err(error) => self.fail_item(item, error),
        }
    }

    /// Counts a special file that the copy does not get.
    pub(super) fn leave_out(&self, name: &str, kind: Kind) {
        let note = format!("{name}: left out (it is a {})", kind.noun());
        self.progress.note(&note);
        self.report.lock().not_kept.special_files += 1;
    }

    /// Names the settings that a directory lacks, each with the reason.
    pub(super) fn warn_of_settings<'s>(
        &self,
        dir: &str,
        settings: impl Iterator<Item = (SettingKind, &'s str)>,
    ) {
        let mut by_reason = BTreeMap::<_, Vec<_>>::new();
        for (kind, why) in settings {
            by_reason.entry(why).or_default().push(kind.name());
        }
        self.report.lock().not_kept.policies += u64::from(!by_reason.is_empty());
        for (why, names) in by_reason {
            let names = names.join(", ");
            self.progress
                .warn(&format!("{dir}: settings left out: {names} ({why})"));
        }
    }

    /// Reports that other users are kept out of a directory. That is a failure for a verb that copies
    /// bucket policies.
    pub(super) fn report_closed(&self, dir: &str) -> Result<()> {
        let why = "only its owner gets access, because it lacks a restriction of its source";
        let policy = SettingKind::Document(DocumentKind::Policy);
        if self.rules.keep.setting(policy) == SettingRule::Leave {
            self.progress.warn(&format!("{dir}: {why}"));
            return Ok(());
        }
        let hint = "give it the settings that were left out, and run the command again";
        self.report_failure(Error::failed(why).at(dir).hint(hint))
    }

    /// Says why a directory lacks rights that its source gives to other users.
    pub(super) fn warn_of_stale_entry(&self, dir: &Directory) {
        let name = dir
            .pair
            .target
            .as_ref()
            .map(|it| it.name())
            .unwrap_or_default();
        let why = "other users get no new rights, because an old entry has stayed in it";
        self.progress.warn(&format!("{name}: {why}"));
    }

    /// Reports the failure of something in a directory. That of the top ends the run.
    pub(super) fn fail(&self, scope: &Scope, error: Error) -> Result<()> {
        note_stale_entry(scope);
        self.fail_in(scope, error)
    }

    fn fail_in(&self, scope: &Scope, error: Error) -> Result<()> {
        update(scope, |dir| {
            dir.is_occupied = true;
            dir.has_failures = true;
        });
        // A clone with a path that is too long cannot become complete under this name.
        if scope.is_none() || self.rules.keep.verb == Verb::Clone && error.code == Code::Usage {
            return Err(self.reword(error));
        }
        self.report_failure(error)
    }

    /// Reports a failure that leaves nothing else undone.
    pub(super) fn report_failure(&self, error: Error) -> Result<()> {
        let waits_for_room = self.rules.removals == Removals::Last && error.exceeds_quota();
        if error.code == Code::NoSpace && !waits_for_room {
            self.report.lock().failed += 1;
            self.failures.lock().stop.get_or_insert(error);
        } else if ends_tree_at(&error, self.rules.level) {
            return Err(error);
        } else {
            let error = self.reword(error);
            self.report.lock().count_failure(&error);
            self.progress.failed(&error);
        }
        Ok(())
    }

    /// Reports that the target does not get an entry of the source, or makes that wait for room.
    pub(super) fn fail_item(&self, item: &Item, error: Error) -> Result<()> {
        let mut failures = self.failures.lock();
        let may_wait = self.rules.removals == Removals::Last
            && error.exceeds_quota()
            && !failures.is_last_try
            && item.scope.is_some();
        if may_wait && failures.over_quota.len() < HELD_MAX {
            failures.over_quota.push(item.clone());
            return Ok(());
        }
        drop(failures);
        self.note_missing(&item.pair.path);
        if item.pair.target.is_some() {
            note_stale_entry(&item.scope);
        }
        let link = item.pair.source.as_ref().and_then(|it| it.link);
        update(&item.scope, |dir| dir.links.failed.extend(link));
        if may_wait {
            self.failures.lock().overflow.get_or_insert(error);
            return Ok(());
        }
        self.fail_in(&item.scope, error)
    }

    /// Like [`fail_item`](Self::fail_item) for a directory, below which nothing more is done.
    pub(super) fn fail_dir(&self, dir: &Directory, error: Error) -> Result<()> {
        // Only the topmost failure is reported, because it causes those below it.
        if dir.is_skipped() {
            return Ok(());
        }
        dir.state.lock().is_skipped = true;
        self.fail_item(&dir.to_item(), error)
    }

    /// Notes that the target may lack entries of the source at or below this relative path.
    pub(super) fn note_missing(&self, path: &DfsPath) {
        if self.rules.removals == Removals::Last {
            let paths = &mut self.failures.lock().paths;
            let is_full = paths.len() >= HELD_MAX;
            paths.insert(if is_full {
                DfsPath::root()
            } else {
                path.clone()
            });
        }
    }

    /// Returns whether the target may lack the source's entry at this relative path; `None`: any.
    pub(super) fn may_be_missing(&self, path: Option<&DfsPath>) -> bool {
        let paths = &self.failures.lock().paths;
        let mut ancestors = std::iter::successors(path.cloned(), DfsPath::parent);
        !paths.is_empty() && (path.is_none() || ancestors.any(|it| paths.contains(&it)))
    }

    /// Takes the entries that wait for room. From now on, a quota fails an entry.
    pub(super) fn take_over_quota(&self) -> Vec<Item> {
        let mut failures = self.failures.lock();
        failures.is_last_try |= !failures.over_quota.is_empty();
        std::mem::take(&mut failures.over_quota)
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.failures.lock().stop.is_some()
    }

    /// Returns the report, or the error that has stopped the run.
    pub(super) fn finish(&self) -> Result<TreeReport> {
        self.list_planned();
        let report = self.report.lock().clone();
        let mut failures = self.failures.lock();
        let overflow = failures.overflow.take();
        let overflow = overflow.map(|error| error.hint("run the command again to continue"));
        match failures.stop.take().or(overflow) {
            Some(error) => {
                self.progress.stopped(&report);
                Err(error)
            }
            None => Ok(report),
        }
    }

    /// Words a failed condition as a conflict, if the run has seen the target in another state.
    fn reword(&self, error: Error) -> Error {
        let has_seen_target = self.rules.comparison != Comparison::None && self.rules.replaces;
        if error.is(Reason::HasSnapshots) {
            error.hint("to keep them, move the directory out of the tree; otherwise use `dfs snapshot rm -r --all`")
        } else if error.is(Reason::StalePath) {
            left_alone().at(error.path.unwrap_or_default())
        } else if has_seen_target {
            as_conflict(error)
        } else {
            error
        }
    }
}
