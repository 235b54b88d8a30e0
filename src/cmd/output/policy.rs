//! Pure: the settings in effect at a path and their origins.

use crate::output::table::Table;
use crate::output::text::Escaped;
use dfs_core::config::units::{exact_duration, exact_size};
use dfs_core::types::{Compression, DfsPath, Policy, Versioning};
use dfs_json::VersioningJson;
use dfs_json::admin::PolicyValue::{Bytes, Choice, Count, Flag, Milliseconds, Text};
use dfs_json::admin::{PolicySetting, PolicyValue};
use std::time::Duration;

const RETAIN_FOR: &str = "retain-for";
/// The settings that have no effect in a versioned tree.
const VERSION_LIMITS: [&str; 3] = ["keep-versions", "keep-for", "max-versions"];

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
    let compression = match now.compression {
        Compression::Off => "off",
        Compression::Zstd => "zstd",
    };
    vec![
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
        setting("redundancy", Text(now.redundancy.to_string()), |p| {
            p.redundancy.is_some()
        }),
        setting("compression", Text(compression.into()), |p| {
            p.compression.is_some()
        }),
        versioning_setting(policies, "versioning", |it| Choice(Some(it.versioning))),
        versioning_setting(policies, "object-lock", |it| Flag(it.object_lock)),
        versioning_setting(policies, RETAIN_FOR, |it| Milliseconds(it.retain_for_ms)),
        versioning_setting(policies, "retention-mode", |it| Choice(it.retention_mode)),
    ]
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
    changed.push((path.clone(), new));
    let before = effective_settings(policies);
    let after = effective_settings(&changed);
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
    let mut action = match (changes.join(", "), keeps_less) {
        (none, _) if none.is_empty() => format!("change no setting in effect at {path}"),
        (changes, false) => format!("change {changes} at {path}"),
        (changes, true) => {
            format!("change {changes} at {path}; what is no longer kept is dropped for good")
        }
    };
    let starts_versioning = set.versioning.is_some() && !is_versioned(policies);
    if locks {
        action += "; Object Lock can never be turned off";
    } else if starts_versioning {
        action += "; versioning can be suspended, but never turned off";
    }
    (action, keeps_less || locks || starts_versioning)
}

/// Returns whether the path with these policies is in a versioned tree.
pub fn is_versioned(policies: &[(DfsPath, Policy)]) -> bool {
    policies.iter().any(|(_, own)| own.versioning.is_some())
}

/// Returns the value as `policy set` accepts it.
fn value_text(setting: &PolicySetting<'_>) -> String {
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

/// Renders the settings as a table, with values that `policy set` accepts.
pub fn render_policy(settings: &[PolicySetting<'_>]) -> Table {
    let mut table = Table::new(&["SETTING", "VALUE", "FROM"]);
    for setting in settings {
        let value = value_text(setting);
        let from = Escaped::always(setting.from.map_or("default", DfsPath::as_str));
        table.row(vec![setting.flag.to_owned(), value, from.to_string()]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_json::admin::PolicyJson;
    use serde_json::json;

    #[test]
    fn each_setting_comes_from_the_nearest_directory_that_sets_it() {
        let policy = |keep_versions, trash_ms| Policy {
            keep_versions,
            trash_ms,
            ..Policy::default()
        };
        let below = DfsPath::parse("/a").unwrap();
        let policies = [
            (DfsPath::root(), policy(Some(5), Some(60_000))),
            (below.clone(), policy(Some(0), None)),
        ];
        let settings = effective_settings(&policies);
        let document = serde_json::to_value(PolicyJson::new(&below, &settings)).unwrap();
        let shown = &document["policy"];
        assert_eq!(shown["keep_versions"], json!({"value": 0, "from": "/a"}));
        assert_eq!(shown["trash_for_ms"], json!({"value": 60_000, "from": "/"}));
        assert_eq!(shown["max_versions"], json!({"value": 1_000, "from": null}));
        let text = render_policy(&settings).to_string();
        assert!(
            text.contains("\nchunk-size      16MiB  default\n"),
            "{text}"
        );
    }
}
