//! Pure: the settings in effect at a path with their origins, and what a change of a policy does.

use crate::entry::versioning::VersioningJson;
use crate::timestamp::Time;
use crate::view::json_view;
use PolicyValue::{Bytes, Choice, Count, Flag, Milliseconds, Text};
use dfs_client::{ColdDir, RewriteReport};
use dfs_core::config::units::{exact_duration, exact_size};
use dfs_core::types::{Ceilings, Compression, DfsPath, Policy, Versioning};
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use utoipa::ToSchema;

const RETAIN_FOR: &str = "retain-for";
const EC_MIN_SIZE: &str = "ec-min-size";
const AFTER: &str = "after";
/// The settings that have no effect in a versioned tree.
const VERSION_LIMITS: [&str; 3] = ["keep-versions", "keep-for", "max-versions"];

/// One setting in effect.
#[derive(Serialize, ToSchema)]
pub struct PolicySetting<'a> {
    /// Its name; for a number, its flag in `policy set`.
    #[serde(skip)]
    pub flag: &'static str,
    /// A number, a text, a flag or null.
    #[schema(value_type = Value)]
    pub value: PolicyValue,
    /// The directory that sets it; null for the built-in default.
    #[schema(value_type = Option<String>)]
    pub from: Option<&'a DfsPath>,
}

/// The value of a [`PolicySetting`].
#[derive(PartialEq, PartialOrd, Serialize)]
#[serde(untagged)]
pub enum PolicyValue {
    Count(u64),
    Bytes(u64),
    Milliseconds(u64),
    Text(String),
    Flag(bool),
    /// One of a few names; null if none applies.
    Choice(Option<&'static str>),
}

json_view! {
    /// The result of `policy apply`. `snapshots` counts those that may keep the replaced chunks.
    pub struct PolicyApplyJson(path: DfsPath, it: RewriteReport, snapshots: u64) {
        "path": path,
        "rewritten": it.rewritten,
        "unchanged": it.unchanged,
        "skipped": it.skipped,
        "conflicts": it.conflicts,
        "failed": it.failed,
        "bytes": it.bytes,
        "old_versions": it.old_versions,
        "snapshots": snapshots,
    }
}

/// The document of `policy get`. Its keys are the flags in snake case; durations end in `_ms`.
#[derive(Serialize, ToSchema)]
#[schema(as = Policy)]
pub struct PolicyJson<'a> {
    #[schema(value_type = String)]
    path: &'a DfsPath,
    policy: BTreeMap<String, &'a PolicySetting<'a>>,
    /// Only for an administrator, and where `after_ms` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    conversion: Option<ConversionJson>,
}

/// The latest run that converts the cold files below a directory.
#[derive(Serialize, ToSchema)]
#[schema(as = Conversion)]
pub struct ConversionJson {
    /// The directory that sets the policy.
    pub path: String,
    /// `pending` before the first run has reported, then `running`, `paused` or `complete`.
    pub state: &'static str,
    /// When the run has last reported, in RFC 3339.
    pub time: Option<String>,
    /// Why the run is paused.
    pub pause: Option<String>,
    /// The entries that it has read.
    pub scanned: u64,
    pub converted: u64,
    pub bytes: u64,
    /// Files that were skipped for a lock, a retention or a legal hold.
    pub locked: u64,
    /// Files that were skipped because a snapshot holds their content.
    pub in_snapshots: u64,
    /// Files that changed meanwhile.
    pub conflicts: u64,
    pub failed: u64,
    /// The first of those failures.
    pub error: Option<String>,
    /// The files that all runs under this policy have converted.
    pub total_converted: u64,
    pub total_bytes: u64,
}

impl From<ColdDir> for ConversionJson {
    fn from(dir: ColdDir) -> ConversionJson {
        let state = match &dir.record {
            None => "pending",
            Some(record) if record.position.is_none() => "complete",
            Some(record) if record.pause.is_some() => "paused",
            Some(_) => "running",
        };
        let time = dir
            .record
            .as_ref()
            .map(|record| Time::exact(record.at).to_string());
        let record = dir.record.unwrap_or_default();
        let counts = record.counts;
        ConversionJson {
            path: dir.path.to_string(),
            state,
            time,
            pause: record.pause,
            scanned: counts.scanned,
            converted: counts.converted,
            bytes: counts.bytes,
            locked: counts.locked,
            in_snapshots: counts.in_snapshots,
            conflicts: counts.conflicts,
            failed: counts.failed,
            error: record.failure,
            total_converted: record.total_files,
            total_bytes: record.total_bytes,
        }
    }
}

impl<'a> PolicyJson<'a> {
    pub fn new(path: &'a DfsPath, settings: &'a [PolicySetting<'a>]) -> Self {
        let keyed = settings.iter().map(|setting| {
            let suffix = match setting.value {
                PolicyValue::Milliseconds(_) => "_ms",
                _ => "",
            };
            (setting.flag.replace('-', "_") + suffix, setting)
        });
        let policy = keyed.collect();
        PolicyJson {
            path,
            policy,
            conversion: None,
        }
    }

    /// Adds the state of the conversion of cold files.
    pub fn with_conversion(self, dir: Option<ColdDir>) -> Self {
        let conversion = dir.map(ConversionJson::from);
        PolicyJson { conversion, ..self }
    }
}

/// Returns the settings that result from the policies on a path, which start at `/`.
pub fn effective_settings(policies: &[(DfsPath, Policy)]) -> Vec<PolicySetting<'_>> {
    let policy = Policy::inherited(policies.iter().map(|(_, own)| *own));
    let now = policy.settings();
    let setting = |flag, value, is_set: fn(&Policy) -> bool| {
        let from = policies
            .iter()
            .rfind(|(_, own)| is_set(own))
            .map(|(dir, _)| dir);
        PolicySetting { flag, value, from }
    };
    let redundancy = now.for_cold_files().redundancy;
    let compression = match now.compression {
        Compression::Off => "off",
        Compression::Zstd => "zstd",
    };
    let mut settings = vec![
        setting("keep-versions", Count(now.keep_versions.into()), |p| {
            p.keep_versions.is_some()
        }),
        setting("keep-for", Milliseconds(now.keep_for_ms), |p| {
            p.keep_for_ms.is_some()
        }),
        setting("max-versions", Count(now.versions_max.into()), |p| {
            p.versions_max.is_some()
        }),
        setting("trash-for", Milliseconds(now.trash_ms), |p| {
            p.trash_ms.is_some()
        }),
        setting("chunk-size", Bytes(now.chunk_bytes), |p| {
            p.chunk_bytes.is_some()
        }),
        setting("inline-size", Bytes(now.inline_bytes), |p| {
            p.inline_bytes.is_some()
        }),
        setting("upload-ttl", Milliseconds(now.upload_ttl_ms), |p| {
            p.upload_ttl_ms.is_some()
        }),
        setting("redundancy", Text(redundancy.to_string()), |p| {
            p.redundancy.is_some()
        }),
    ];
    settings.extend(coding(policies));
    settings.extend([
        setting("compression", Text(compression.into()), |p| {
            p.compression.is_some()
        }),
        versioning_setting(policies, "versioning", |it| Choice(Some(it.versioning))),
        versioning_setting(policies, "object-lock", |it| Flag(it.object_lock)),
        versioning_setting(policies, RETAIN_FOR, |it| Milliseconds(it.retain_for_ms)),
        versioning_setting(policies, "retention-mode", |it| Choice(it.retention_mode)),
    ]);
    settings.extend(ceilings(policies));
    settings
}

/// Returns the parts of the redundancy that only an erasure code has.
fn coding(policies: &[(DfsPath, Policy)]) -> Vec<PolicySetting<'_>> {
    let nearest = policies
        .iter()
        .rev()
        .find_map(|(dir, own)| Some((dir, own.redundancy?, own.coding)));
    let Some((dir, code, coding)) = nearest.filter(|(_, code, _)| code.is_erasure_coded()) else {
        return Vec::new();
    };
    let mut settings = vec![PolicySetting {
        flag: EC_MIN_SIZE,
        value: Bytes(coding.bytes_min.unwrap_or(code.coded_bytes_min()).into()),
        from: coding.bytes_min.map(|_| dir),
    }];
    settings.extend(coding.after_ms.map(|ms| PolicySetting {
        flag: AFTER,
        value: Milliseconds(ms),
        from: Some(dir),
    }));
    settings
}

/// Describes how those parts change, as far as either side sets them.
fn coding_changes(before: &[PolicySetting<'_>], after: &[PolicySetting<'_>]) -> Vec<String> {
    let describe = |(flag, unset): (&str, &str)| {
        let [old, new] = [before, after].map(|all| {
            let set = all.iter().find(|it| it.flag == flag && it.from.is_some());
            set.map_or(unset.to_owned(), value_text)
        });
        (old != new).then(|| format!("{flag} from {old} to {new}"))
    };
    let parts = [(EC_MIN_SIZE, "default"), (AFTER, "none")];
    parts.into_iter().filter_map(describe).collect()
}

/// Returns the ceilings that apply on a path, each from the highest directory with the strictest value.
pub fn ceilings(policies: &[(DfsPath, Policy)]) -> Vec<PolicySetting<'_>> {
    let all = Policy::inherited(policies.iter().map(|(_, own)| *own)).ceilings;
    let ceiling = |flag, part: fn(Ceilings) -> Option<PolicyValue>| {
        let value = part(all)?;
        let origin = policies
            .iter()
            .find(|(_, own)| part(own.ceilings) == part(all));
        let from = origin.map(|(dir, _)| dir);
        Some(PolicySetting { flag, value, from })
    };
    let found = [
        ceiling("max-trash", |it| it.trash_ms_max.map(Milliseconds)),
        ceiling("max-retention", |it| it.retention_ms_max.map(Milliseconds)),
        ceiling("no-compliance", |it| {
            it.forbids_compliance.then_some(Flag(true))
        }),
        ceiling("no-public-access", |it| {
            it.forbids_public_access.then_some(Flag(true))
        }),
        ceiling("no-snapshots", |it| {
            it.forbids_snapshots.then_some(Flag(true))
        }),
    ];
    found.into_iter().flatten().collect()
}

/// Returns one part of the versioning. It comes from the highest directory from which on it has that
/// value, because only a stricter setting overrides that of an ancestor.
fn versioning_setting<'a>(
    policies: &'a [(DfsPath, Policy)],
    flag: &'static str,
    part: fn(VersioningJson) -> PolicyValue,
) -> PolicySetting<'a> {
    let value_in = |state| part(VersioningJson::new(state));
    let mut state = None;
    let mut from = None;
    for (dir, own) in policies {
        let below = Versioning::inherited(own.versioning, state);
        if value_in(below) != value_in(state) {
            from = Some(dir);
        }
        state = below;
    }
    let value = value_in(state);
    PolicySetting { flag, value, from }
}

/// Describes what `policy set` changes at a directory, given the policies on its path. Also returns
/// whether that cannot be undone: less is kept afterwards, versioning starts, or versions can be locked.
pub fn describe_change(
    policies: &[(DfsPath, Policy)],
    path: &DfsPath,
    set: Policy,
    reset: bool,
) -> (String, bool) {
    let mut changed = policies.to_vec();
    let own = changed
        .pop_if(|(dir, _)| dir == path)
        .map(|(_, own)| own)
        .unwrap_or_default();
    let locks = set.versioning.is_some_and(Versioning::has_object_lock);
    let permanent = own
        .versioning
        .filter(|state| state.has_object_lock() && !locks);
    let mut new = if reset { set } else { set.or(&own) };
    new.versioning = permanent.or(set.versioning).or(own.versioning);
    new.ceilings = own.ceilings;
    changed.push((path.clone(), new));
    let mut before = effective_settings(policies);
    let mut after = effective_settings(&changed);
    let of_coding = coding_changes(&before, &after);
    for settings in [&mut before, &mut after] {
        settings.retain(|it| ![EC_MIN_SIZE, AFTER].contains(&it.flag));
    }
    let mut changes = Vec::new();
    let mut keeps_less = false;
    for (old, new) in before
        .iter()
        .zip(&after)
        .filter(|(a, b)| a.value != b.value)
    {
        changes.push(format!(
            "{} from {} to {}",
            old.flag,
            value_text(old),
            value_text(new)
        ));
        // Counts and durations say how much is kept; the others affect only new content.
        keeps_less |= new.value < old.value
            && matches!(old.value, Count(_) | Milliseconds(_))
            && old.flag != RETAIN_FOR
            && !(VERSION_LIMITS.contains(&old.flag) && is_versioned(&changed));
    }
    changes.extend(of_coding);
    let mut action = match (changes.join(", "), keeps_less) {
        (none, _) if none.is_empty() => format!("change no setting in effect at {path}"),
        (changes, false) => format!("change {changes} at {path}"),
        (changes, true) => {
            format!("change {changes} at {path}; what is no longer kept is dropped for good")
        }
    };
    let [was_uncoded, is_uncoded] = [policies, &changed[..]]
        .map(|all| never_coded(Policy::inherited(all.iter().map(|(_, own)| *own))));
    if let (None, Some(warning)) = (was_uncoded, is_uncoded) {
        action = format!("{action}; {warning}");
    }
    if set
        .versioning
        .and_then(Versioning::default_retention)
        .is_some()
    {
        action += "; a subdirectory keeps a default retention that is longer or in a stricter mode";
    }
    let starts_versioning = set.versioning.is_some() && !is_versioned(policies);
    if locks {
        action += "; Object Lock can never be turned off";
    } else if starts_versioning {
        action += "; versioning can be suspended, but never turned off";
    }
    (action, keeps_less || locks || starts_versioning)
}

/// Says so if the chunks of a directory with this inherited policy are too small for its erasure code.
pub fn never_coded(policy: Policy) -> Option<String> {
    let settings = policy.settings().for_cold_files();
    let code = settings.redundancy;
    let stored = settings.redundancy_of(settings.chunk_bytes as u32);
    let size = exact_size(settings.chunk_bytes);
    (stored != code)
        .then(|| format!("chunks of {size} are too small for {code}, and are stored as {stored}"))
}

/// Returns whether the path with these policies is in a versioned tree.
pub fn is_versioned(policies: &[(DfsPath, Policy)]) -> bool {
    policies.iter().any(|(_, own)| own.versioning.is_some())
}

/// Returns the value as `policy set` accepts it.
pub fn value_text(setting: &PolicySetting<'_>) -> String {
    match &setting.value {
        Count(count) => count.to_string(),
        Bytes(bytes) => exact_size(*bytes),
        Milliseconds(ms) => exact_duration(Duration::from_millis(*ms)),
        Text(text) => text.clone(),
        Flag(true) => "on".to_owned(),
        Flag(false) => "off".to_owned(),
        Choice(name) => name.unwrap_or("none").to_owned(),
    }
}
