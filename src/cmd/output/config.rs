//! Pure: the settings of the cluster with their origins, as text.

use crate::output::table::Table;
use dfs_core::types::NodeId;
use dfs_json::admin::{SettingOrigin, SettingRow};

/// Nodes with the same value that are listed by id.
const LISTED_MAX: usize = 8;

/// Renders the settings as a table, with values that `config set` accepts.
pub fn render_settings(rows: &[SettingRow]) -> Table {
    let mut table = Table::new(&["SETTING", "VALUE", "FROM"]);
    for row in rows {
        for value in &row.values {
            let mut from = match value.origin {
                SettingOrigin::Default => "default".into(),
                SettingOrigin::Node => list(&value.nodes),
                SettingOrigin::Cluster if row.setting.is_policy() => "cluster (policy of /)".into(),
                SettingOrigin::Cluster => "cluster".into(),
            };
            for own in &row.overridden {
                let text = row.setting.format(own.value);
                from += &format!("; overrides {text} of {}", list(&own.nodes));
            }
            table.row(vec![
                row.setting.name().into(),
                row.setting.format(value.value),
                from,
            ]);
        }
    }
    table
}

fn list(nodes: &[NodeId]) -> String {
    match nodes {
        [node] => format!("node {node}"),
        _ if nodes.len() > LISTED_MAX => format!("{} nodes", nodes.len()),
        _ => {
            let ids: Vec<String> = nodes.iter().map(ToString::to_string).collect();
            format!("nodes {}", ids.join(","))
        }
    }
}
