//! Pure: the settings in effect at a path and their origins, as text.

use crate::output::table::Table;
use crate::output::text::Escaped;
use dfs_core::types::DfsPath;
use dfs_json::admin::policy::{PolicySetting, value_text};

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
    use dfs_core::types::Policy;
    use dfs_json::admin::policy::{PolicyJson, effective_settings};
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
