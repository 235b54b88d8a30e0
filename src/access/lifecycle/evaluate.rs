//! Pure: says when a version or an upload is due. Runs and response headers both ask here.

use super::document::{Conditions, Configuration, Rule, Status, Tag};
use crate::policy::KeyMove;
use dfs_core::error::Result;
use dfs_core::types::{FileInfo, ImportedFrom, Timestamp, WallTime};

/// The enabled rules of a bucket.
#[derive(Debug)]
pub struct Lifecycle(Vec<(Conditions, Rule)>);

/// A version or an upload, as the rules see it.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// Its key.
    pub key: &'a str,
    /// Selects the action that applies.
    pub stage: Stage,
    /// When it has entered that stage.
    pub since: WallTime,
    /// Bytes; 0 for a marker or an upload.
    pub size: u64,
    /// As `a=1&b=2`. `None`: assume that they match, to learn whether they are worth reading.
    pub tags: Option<&'a [u8]>,
}

/// What a [`Subject`] is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The current version.
    Current,
    /// An old version or marker, with the number of newer noncurrent versions.
    Noncurrent(u32),
    /// A delete marker without other versions.
    LoneMarker,
    /// A multipart upload.
    Upload,
}

/// The earliest action on a [`Subject`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Due<'a> {
    /// From when on a run takes it.
    pub at: WallTime,
    /// The id of its rule.
    pub rule: &'a str,
    /// The number of noncurrent versions that the rule keeps.
    pub kept_versions: u32,
}

impl Lifecycle {
    /// Parses a document. Fails like [`Configuration::parse`].
    pub fn parse(json: &str) -> Result<Lifecycle> {
        let rules = Configuration::parse(json)?.rules.into_iter();
        let enabled = rules.filter(|rule| rule.status == Status::Enabled);
        Ok(Lifecycle(
            enabled.map(|rule| (rule.conditions(), rule)).collect(),
        ))
    }

    /// Returns the earliest action of any rule. An age is rounded up to the end of a day.
    pub fn due(&self, subject: &Subject<'_>, day_ms: u64) -> Option<Due<'_>> {
        let matching = self
            .0
            .iter()
            .filter(|(conditions, _)| conditions.hold_for(subject));
        matching
            .filter_map(|(_, rule)| rule.due(subject, day_ms))
            .min_by_key(|due| due.at)
    }

    /// Returns the prefixes in which versions may expire, in order. None contains another.
    pub fn prefixes(&self) -> Vec<&str> {
        let expiring = self.0.iter().filter(|(_, rule)| {
            rule.expiration.is_some() || rule.noncurrent_version_expiration.is_some()
        });
        let mut prefixes = Vec::from_iter(expiring.map(|(conditions, _)| conditions.prefix()));
        prefixes.sort_unstable();
        prefixes.dedup_by(|later, earlier| later.starts_with(*earlier));
        prefixes
    }

    /// Returns whether a rule may expire an entry after a move that does not before. Adds to `steps`.
    pub(crate) fn starts_expiring(&self, keys: KeyMove<'_>, steps: &mut u64) -> bool {
        *steps += self.0.len() as u64;
        self.0.iter().any(|(conditions, rule)| {
            let prefix = conditions.prefix();
            let may_cover =
                |key: &str| key.starts_with(prefix) || keys.is_dir && prefix.starts_with(key);
            (rule.expiration.is_some() || rule.noncurrent_version_expiration.is_some())
                && keys.to.is_some_and(may_cover)
                && !keys.from.is_some_and(|key| key.starts_with(prefix))
        })
    }

    /// Returns whether a rule within one of the [`prefixes`](Self::prefixes) needs more than live keys.
    pub fn needs_history(&self, prefix: &str, is_versioned: bool) -> bool {
        let mut within = self
            .0
            .iter()
            .filter(|(conditions, _)| conditions.prefix().starts_with(prefix));
        within.any(|(conditions, rule)| {
            let erases_markers = rule.expiration.as_ref().is_some_and(|it| {
                it.expired_object_delete_marker == Some(true)
                    || is_versioned && it.days.is_some() && conditions.tags.is_empty()
            });
            erases_markers || rule.noncurrent_version_expiration.is_some()
        })
    }

    /// Returns whether a rule applies to uploads.
    pub fn aborts_uploads(&self) -> bool {
        self.0
            .iter()
            .any(|(_, rule)| rule.abort_incomplete_multipart_upload.is_some())
    }
}

impl Conditions {
    fn hold_for(&self, subject: &Subject<'_>) -> bool {
        let has = |tag: &Tag| {
            subject.tags.is_none_or(|tags| {
                form_urlencoded::parse(tags)
                    .any(|(key, value)| key == tag.key && value == tag.value)
            })
        };
        subject.key.starts_with(self.prefix())
            && self
                .object_size_greater_than
                .is_none_or(|it| subject.size > it.unsigned_abs())
            && self
                .object_size_less_than
                .is_none_or(|it| subject.size < it.unsigned_abs())
            && self.tags.iter().all(has)
    }
}

impl Rule {
    fn due(&self, subject: &Subject<'_>, day_ms: u64) -> Option<Due<'_>> {
        let day_ms = i64::try_from(day_ms).unwrap_or(i64::MAX).max(1);
        let after = |days: i32| {
            let day = subject
                .since
                .0
                .div_euclid(day_ms)
                .saturating_add(i64::from(days) + 1);
            WallTime(day.saturating_mul(day_ms))
        };
        let expiration = self.expiration.as_ref();
        let mut kept_versions = 0;
        let at = match subject.stage {
            Stage::Current => expiration?.days.map(after).or(expiration?.midnight())?,
            Stage::LoneMarker if expiration?.expired_object_delete_marker == Some(true) => {
                subject.since
            }
            Stage::LoneMarker => after(expiration?.days?),
            Stage::Noncurrent(newer) => {
                let action = self.noncurrent_version_expiration?;
                kept_versions = action
                    .newer_noncurrent_versions
                    .map_or(0, i32::unsigned_abs);
                if newer < kept_versions {
                    return None;
                }
                action.noncurrent_days.map_or(subject.since, after)
            }
            Stage::Upload => after(
                self.abort_incomplete_multipart_upload?
                    .days_after_initiation,
            ),
        };
        Some(Due {
            at,
            rule: &self.id,
            kept_versions,
        })
    }
}

/// Returns what S3 shows as `Last-Modified`: the time of the commit, or that of an import's source.
pub fn last_modified(file: &FileInfo) -> Timestamp {
    let committed = file.committed();
    let source = file.attrs.extensions.get::<ImportedFrom>();
    // With a time in the future, `If-Modified-Since` would miss the next versions.
    source.map_or(committed, |source| source.modified.min(committed))
}
