//! Pure: the settings of the cluster with their origins, as text and as JSON.

use crate::output::table::Table;
use dfs_core::config::cluster::Setting;
use dfs_core::types::{NodeId, Policy};
use dfs_json::admin::{SettingJson, SettingOrigin, SettingValue};
use dfs_proto::SettingsInfo;
use std::collections::BTreeMap;

/// Nodes with the same value that are listed by id.
const LISTED_MAX: usize = 8;

/// One setting, with all values that bear on it.
pub struct SettingRow {
    setting: Setting,
    /// The values in effect. There are several only if the nodes' own differ.
    values: Vec<SettingValue>,
    /// The nodes' own values that the cluster's overrides.
    overridden: Vec<SettingValue>,
    /// The values that apply without the cluster's.
    fallback: Vec<u64>,
}

impl SettingRow {
    /// Collects the values of a setting. `policy` is that of `/`.
    pub fn new(setting: Setting, info: &SettingsInfo, policy: &Policy) -> SettingRow {
        let mut by_value: BTreeMap<Option<u64>, Vec<NodeId>> = BTreeMap::new();
        for (node, own) in &info.nodes {
            let own = own.as_ref().and_then(|own| own.get(setting));
            by_value.entry(own).or_default().push(*node);
        }
        if by_value.is_empty() {
            by_value.insert(None, Vec::new());
        }
        let new = |value, origin, nodes| SettingValue {
            value,
            origin,
            nodes,
        };
        let own = by_value.into_iter().map(|(value, nodes)| match value {
            Some(value) => new(value, SettingOrigin::Node, nodes),
            None => new(setting.default_value(), SettingOrigin::Default, Vec::new()),
        });
        let mut own: Vec<SettingValue> = own.collect();
        let fallback = own.iter().map(|it| it.value).collect();
        let set = info.cluster.get(setting).or(setting.value_in(policy));
        let (values, overridden) = match set {
            Some(value) => {
                own.retain(|it| it.origin == SettingOrigin::Node);
                (vec![new(value, SettingOrigin::Cluster, Vec::new())], own)
            }
            None => (own, Vec::new()),
        };
        SettingRow {
            setting,
            values,
            overridden,
            fallback,
        }
    }

    pub fn json(&self) -> SettingJson<'_> {
        SettingJson {
            key: self.setting.name(),
            unit: self.setting.unit(),
            values: &self.values,
            overridden: &self.overridden,
        }
    }

    /// Describes setting the cluster's value, or removing it. Also returns whether that drops or
    /// moves data.
    pub fn describe_change(&self, value: Option<u64>) -> (String, bool) {
        let before: Vec<u64> = self.values.iter().map(|it| it.value).collect();
        let after = value.map_or(self.fallback.clone(), |value| vec![value]);
        let mut pairs = (before.iter()).flat_map(|from| after.iter().map(move |to| (*from, *to)));
        let consequence = pairs.find_map(|(from, to)| self.setting.consequence(from, to));
        let [from, to] = [&before, &after].map(|values| {
            let texts = values.iter().map(|value| self.setting.format(*value));
            Vec::from_iter(texts).join(" or ")
        });
        let effect = consequence.map(|it| format!(" ({it})")).unwrap_or_default();
        let action = format!("change {} from {from} to {to}{effect}", self.setting.name());
        (action, consequence.is_some())
    }
}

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
