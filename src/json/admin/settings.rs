//! Pure: the settings of the cluster with their origins, and what a change of one does.

use dfs_core::config::cluster::{Setting, Unit};
use dfs_core::types::{NodeId, Policy};
use dfs_proto::SettingsInfo;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The settings of the cluster.
#[derive(Serialize, ToSchema)]
#[schema(as = Settings)]
pub struct SettingsJson<'a> {
    pub settings: Vec<SettingJson<'a>>,
}

/// One setting of the cluster.
#[derive(Serialize, ToSchema)]
#[schema(as = Setting)]
pub struct SettingJson<'a> {
    pub key: &'static str,
    /// `count`, `bytes`, `milliseconds` or `boolean`.
    #[schema(value_type = String)]
    pub unit: Unit,
    #[schema(value_type = Vec<SettingValue>)]
    pub values: &'a [SettingValue],
    #[schema(value_type = Vec<SettingValue>)]
    pub overridden: &'a [SettingValue],
}

/// A value of a setting.
#[derive(Serialize, ToSchema)]
pub struct SettingValue {
    pub value: u64,
    pub origin: SettingOrigin,
    /// The nodes that have it as their own; empty for another origin.
    #[schema(value_type = Vec<u64>)]
    pub nodes: Vec<NodeId>,
}

/// Where a value is set.
#[derive(Clone, Copy, PartialEq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SettingOrigin {
    Default,
    /// The settings file or the environment of a node.
    Node,
    Cluster,
}

/// One setting, with all values that bear on it.
pub struct SettingRow {
    pub setting: Setting,
    /// The values in effect. There are several only if the nodes' own differ.
    pub values: Vec<SettingValue>,
    /// The nodes' own values that the cluster's overrides.
    pub overridden: Vec<SettingValue>,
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
