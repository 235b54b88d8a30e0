//! Pure: the JSON forms of cluster settings and directory policies.

use dfs_core::config::cluster::Unit;
use dfs_core::types::{DfsPath, NodeId};
use serde::Serialize;
use std::collections::BTreeMap;

/// The settings of the cluster.
#[derive(Serialize)]
pub struct SettingsJson<'a> {
    pub settings: Vec<SettingJson<'a>>,
}

/// One setting of the cluster.
#[derive(Serialize)]
pub struct SettingJson<'a> {
    pub key: &'static str,
    pub unit: Unit,
    pub values: &'a [SettingValue],
    pub overridden: &'a [SettingValue],
}

/// A value of a setting.
#[derive(Serialize)]
pub struct SettingValue {
    pub value: u64,
    pub origin: SettingOrigin,
    /// The nodes that have it as their own; empty for another origin.
    pub nodes: Vec<NodeId>,
}

/// Where a value is set.
#[derive(Clone, Copy, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum SettingOrigin {
    Default,
    /// The settings file or the environment of a node.
    Node,
    Cluster,
}

/// One setting in effect.
#[derive(Serialize)]
pub struct PolicySetting<'a> {
    /// Its flag in `policy set`.
    #[serde(skip)]
    pub flag: &'static str,
    #[serde(skip)]
    pub unit: Unit,
    pub value: u64,
    /// The directory that sets it; null for the built-in default.
    pub from: Option<&'a DfsPath>,
}

/// The document of `policy get`. Its keys are the flags in snake case; durations end in `_ms`.
#[derive(Serialize)]
pub struct PolicyJson<'a> {
    path: &'a DfsPath,
    policy: BTreeMap<String, &'a PolicySetting<'a>>,
}

impl<'a> PolicyJson<'a> {
    pub fn new(path: &'a DfsPath, settings: &'a [PolicySetting<'a>]) -> Self {
        let keyed = settings.iter().map(|setting| {
            let suffix = match setting.unit {
                Unit::Milliseconds => "_ms",
                Unit::Count | Unit::Bytes => "",
            };
            (setting.flag.replace('-', "_") + suffix, setting)
        });
        let policy = keyed.collect();
        PolicyJson { path, policy }
    }
}
