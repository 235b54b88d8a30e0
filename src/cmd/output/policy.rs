//! Pure: the settings in effect at a path and their origins.

use crate::output::table::Table;
use crate::output::text::Escaped;
use dfs_core::config::cluster::Unit;
use dfs_core::config::units::{exact_duration, exact_size};
use dfs_core::types::{DfsPath, Policy, Settings};
use dfs_json::admin::PolicySetting;
use std::time::Duration;

/// Returns the settings that result from the policies on a path, which start at `/`.
pub fn effective_settings(policies: &[(DfsPath, Policy)]) -> Vec<PolicySetting<'_>> {
    let setting = |flag, unit, default: u64, field: fn(&Policy) -> Option<u64>| {
        let mut nearest_first = policies.iter().rev();
        let set = nearest_first.find_map(|(dir, policy)| Some((field(policy)?, Some(dir))));
        let (value, from) = set.unwrap_or((default, None));
        PolicySetting {
            flag,
            unit,
            value,
            from,
        }
    };
    let default = Settings::default();
    let count = Unit::Count;
    let ms = Unit::Milliseconds;
    vec![
        setting("keep-versions", count, default.keep_versions.into(), |p| {
            p.keep_versions.map(u64::from)
        }),
        setting("keep-for", ms, default.keep_for_ms, |p| p.keep_for_ms),
        setting("max-versions", count, default.versions_max.into(), |p| {
            p.versions_max.map(u64::from)
        }),
        setting("trash-for", ms, default.trash_ms, |p| p.trash_ms),
        setting("chunk-size", Unit::Bytes, default.chunk_bytes, |p| {
            p.chunk_bytes
        }),
        setting("inline-size", Unit::Bytes, default.inline_bytes, |p| {
            p.inline_bytes
        }),
        setting("upload-ttl", ms, default.upload_ttl_ms, |p| p.upload_ttl_ms),
    ]
}

/// Describes what `policy set` changes at a directory, given the policies on its path. Also returns
/// whether less is kept afterwards.
pub fn describe_change(
    policies: &[(DfsPath, Policy)],
    path: &DfsPath,
    set: Policy,
    reset: bool,
) -> (String, bool) {
    let mut changed = policies.to_vec();
    changed.retain(|(dir, _)| !(reset && dir == path));
    changed.push((path.clone(), set));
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
        // The sizes affect only new content; all other settings say how much is kept.
        keeps_less |= new.value < old.value && !matches!(old.unit, Unit::Bytes);
    }
    let action = match (changes.join(", "), keeps_less) {
        (none, _) if none.is_empty() => format!("change no setting in effect at {path}"),
        (changes, false) => format!("change {changes} at {path}"),
        (changes, true) => {
            format!("change {changes} at {path}; what is no longer kept is dropped for good")
        }
    };
    (action, keeps_less)
}

/// Returns the value as `policy set` accepts it.
fn value_text(setting: &PolicySetting<'_>) -> String {
    match setting.unit {
        Unit::Count => setting.value.to_string(),
        Unit::Bytes => exact_size(setting.value),
        Unit::Milliseconds => exact_duration(Duration::from_millis(setting.value)),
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
        assert!(text.contains("\nchunk-size     16MiB  default\n"), "{text}");
    }
}
