//! Pure: decides what to do about a name, from what the listings show.

use crate::tree::compare::{have_verified_hashes, is_same_version, may_be_copy};
use crate::tree::entry::{Place, TreeEntry};
use crate::tree::keep::{Keep, Verb};
use dfs_core::types::{Kind, ReadLevel, S3Checksum, Timestamp, Uid, WallTime};
use std::time::Duration;

/// The most by which the clock that gives files their times lags: two ticks of a kernel at 100 Hz.
const FILE_CLOCK_LAG_MS: u64 = 20;

/// How a verb treats its target.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) keep: Keep,
    pub(super) comparison: Comparison,
    pub(super) removals: Removals,
    /// A file of the target that differs is replaced, instead of being a conflict.
    pub(super) replaces: bool,
    /// A mirror also clears the settings that are the target's own.
    pub(super) resets_settings: bool,
    /// A mirror believes the hash of a large file in its target only if this user has written it; `None`: always.
    pub(super) trusted_author: Option<Uid>,
    pub(super) dry_run: bool,
    /// Large files, or batches of small ones, in flight; 0 counts as 1.
    pub(super) jobs: usize,
    /// How fresh the metadata of the source must be.
    pub(super) level: ReadLevel,
}

/// How a verb finds out whether the target has the content of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    /// It does not read the target. The condition of each write decides.
    None,
    /// It reads the target, to predict those writes. A file may be replaced or not, and replacing one
    /// that has the same hash changes at most its attributes.
    Existence,
    /// Files of equal size and time are equal.
    Time,
    /// Files of equal size are hashed.
    Checksum,
    /// Files of equal size and time are verified, also against a hostile writer.
    Content,
}

/// When a verb removes what only its target has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Removals {
    Never,
    /// When the walk reaches it.
    AtOnce,
    /// After all copies, because it may be the only live copy of a file that was renamed.
    Last,
}

/// What to do about a name that is not a directory in the source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The target is like the source.
    Skip,
    /// The target differs, and may not be replaced.
    Refuse,
    Copy,
    /// Read the contents, and then decide again.
    Verify,
    SetAttrs,
}

/// Whether two files have the same content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Likeness {
    Same,
    Different,
    Unknown,
}

impl Rules {
    /// Returns the rules of a verb that neither reads its target nor removes anything.
    pub(super) fn new(verb: Verb, archive: bool, jobs: usize) -> Rules {
        Rules {
            keep: Keep { verb, archive },
            comparison: Comparison::None,
            removals: Removals::Never,
            replaces: true,
            resets_settings: false,
            trusted_author: None,
            dry_run: false,
            jobs,
            level: ReadLevel::Linearizable,
        }
    }

    /// Returns whether each new entry is conditional on the id of its directory. Otherwise a user
    /// who may rename a private directory could swap it for their own, and receive its files.
    pub(super) fn checks_dir_ids(&self) -> bool {
        self.comparison == Comparison::Content
    }

    pub(super) fn is_sync(&self) -> bool {
        self.keep.verb == Verb::Sync
    }

    /// Compares two entries that are not directories.
    pub(super) fn likeness(&self, source: &TreeEntry, target: &TreeEntry) -> Likeness {
        let is_similar = source.kind == target.kind
            && source.size == target.size
            && source.special() == target.special();
        if !is_similar {
            return Likeness::Different;
        }
        let has_bytes = source.kind == Kind::File && source.size > 0;
        match self.comparison {
            Comparison::None => Likeness::Different,
            Comparison::Existence if !self.replaces => Likeness::Different,
            Comparison::Content => self.exact_likeness(source, target, has_bytes),
            _ if !has_bytes => Likeness::Same,
            Comparison::Time if has_same_time(source, target) => Likeness::Same,
            // A file that was only touched needs no new version, if finding that out is cheap.
            Comparison::Time | Comparison::Existence if !has_hash(source) || !has_hash(target) => {
                Likeness::Different
            }
            Comparison::Time | Comparison::Existence | Comparison::Checksum => Likeness::Unknown,
        }
    }

    fn exact_likeness(&self, source: &TreeEntry, target: &TreeEntry, has_bytes: bool) -> Likeness {
        let Some((original, copy)) = source.file().zip(target.file()) else {
            let s3_etag = |it: &TreeEntry| it.attrs.extensions.get::<S3Checksum>();
            let s3_etags = s3_etag(source).zip(s3_etag(target));
            // Many file systems store less than nanoseconds.
            let may_be_copy = source.attrs.mtime.seconds() == target.attrs.mtime.seconds()
                && s3_etags.is_none_or(|(one, other)| one == other);
            return match (may_be_copy, has_bytes) {
                (false, _) => Likeness::Different,
                (true, false) => Likeness::Same,
                (true, true) => Likeness::Unknown,
            };
        };
        let is_one_cluster = self.keep.verb != Verb::Mirror;
        let have_hashes = original.hash().is_some() && copy.hash().is_some();
        let is_trusted = !is_one_cluster && self.trusted_author.is_none_or(|it| it == copy.author);
        if is_one_cluster && is_same_version(original, copy) {
            Likeness::Same
        } else if !may_be_copy(original, copy) {
            Likeness::Different
        } else if !has_bytes || have_verified_hashes(original, copy) || have_hashes && is_trusted {
            Likeness::Same
        } else if is_one_cluster {
            Likeness::Unknown
        } else {
            Likeness::Different
        }
    }

    /// Decides about a file that the target has too.
    pub(super) fn decide(&self, likeness: Likeness, lacks_attrs: bool, is_linked: bool) -> Action {
        match likeness {
            Likeness::Unknown => Action::Verify,
            Likeness::Different if self.replaces => Action::Copy,
            Likeness::Different => Action::Refuse,
            Likeness::Same if !lacks_attrs => Action::Skip,
            // The attributes would change under its other names too.
            Likeness::Same if is_linked => Action::Copy,
            Likeness::Same => Action::SetAttrs,
        }
    }
}

/// Returns whether the hash of a file is known without a download.
fn has_hash(entry: &TreeEntry) -> bool {
    match &entry.place {
        Place::Local(_) => true,
        Place::Cluster(..) => entry.file().is_some_and(|file| file.hash().is_some()),
        Place::Backup(..) => false,
    }
}

/// Compares modification times as precisely as a local file system on either side stores them.
pub(super) fn has_same_time(source: &TreeEntry, target: &TreeEntry) -> bool {
    let local = source.as_local().or(target.as_local());
    let step_ns = local.map_or(1, |it| it.time_step_ns);
    let steps = |time: Timestamp| {
        let nanos = i128::from(time.seconds()) * 1_000_000_000 + i128::from(time.nanos());
        nanos.div_euclid(step_ns.into())
    };
    steps(source.attrs.mtime) == steps(target.attrs.mtime)
}

/// Returns for how long another write could still give a local file the same `mtime`. `step_ns` is the known
/// precision of its times. A time in the future is no write's.
pub(super) fn rest_of_tick(mtime: Timestamp, step_ns: u32, now: WallTime) -> Duration {
    // A whole second suggests a file system that stores no more.
    let guessed_ms = if mtime.nanos() == 0 { 1_000 } else { 1 };
    let tick_ms = u64::from(step_ns / 1_000_000).max(guessed_ms) + FILE_CLOCK_LAG_MS;
    let age_ms = u64::try_from(now.0.saturating_sub(mtime.wall_time().0));
    Duration::from_millis(age_ms.map_or(0, |age_ms| tick_ms.saturating_sub(age_ms)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tick_ends_after_the_precision_of_the_time_and_the_lag_of_the_clock() {
        let rest_ms = |mtime_ms, step_ns, now_ms| {
            rest_of_tick(WallTime(mtime_ms).into(), step_ns, WallTime(now_ms)).as_millis()
        };
        assert_eq!(rest_ms(4_100, 1, 4_105), 16);
        assert_eq!(rest_ms(4_100, 1, 4_121), 0);
        assert_eq!(rest_ms(4_000, 1, 4_500), 520);
        assert_eq!(rest_ms(4_000, 2_000_000_000, 4_500), 1_520);
        assert_eq!(rest_ms(9_000, 1, 4_500), 0);
    }
}
