//! Pure: the settings in effect at a path and their origins, as text.

use crate::output::table::Table;
use crate::output::text::Escaped;
use dfs_core::config::units::human_size;
use dfs_core::types::DfsPath;
use dfs_json::admin::policy::{ConversionJson, PolicySetting, value_text};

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

/// Renders the latest run of a conversion, as lines that follow that table.
pub fn render_conversion(run: &ConversionJson) -> String {
    let path = Escaped::always(&run.path);
    let mut text = format!("\nconversion of cold files in {path}: {}", run.state);
    let Some(time) = &run.time else {
        return text + "\n";
    };
    text += &format!(
        " at {time}\n  this run: {} converted ({}), {} locked, {} in snapshots, {} changed meanwhile, \
         {} failed\n  all runs: {} converted ({})\n",
        run.converted,
        human_size(run.bytes),
        run.locked,
        run.in_snapshots,
        run.conflicts,
        run.failed,
        run.total_converted,
        human_size(run.total_bytes),
    );
    for (label, why) in [("paused because", &run.pause), ("first error", &run.error)] {
        if let Some(why) = why {
            text += &format!("  {label}: {}\n", Escaped::always(why));
        }
    }
    text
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
