//! Pure: the JSON forms of cluster settings and directory policies.

use crate::view::json_view;
use dfs_client::RewriteReport;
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
    /// Its name; for a number, its flag in `policy set`.
    #[serde(skip)]
    pub flag: &'static str,
    pub value: PolicyValue,
    /// The directory that sets it; null for the built-in default.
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
#[derive(Serialize)]
pub struct PolicyJson<'a> {
    path: &'a DfsPath,
    policy: BTreeMap<String, &'a PolicySetting<'a>>,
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
        PolicyJson { path, policy }
    }
}
