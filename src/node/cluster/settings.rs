//! Shows and changes the cluster's settings that are kept in the root group. Components read them
//! from the cluster view whenever they need one; only the metadata store is told.

use crate::cluster::component::Cluster;
use crate::cluster::topology::tolerance::ensure_attainable;
use dfs_core::config::cluster::{Setting, Values};
use dfs_core::error::{Error, Result};
use dfs_core::types::DfsPath;
use dfs_env::ScanThrottle;
use dfs_proto::{NodeInfo, SettingsInfo, StoredSettings};
use dfs_root::RootCommand;
use std::sync::Arc;
use std::time::Duration;

impl Cluster {
    /// Returns the value of a setting that applies on this node.
    pub(crate) fn setting(&self, setting: Setting) -> u64 {
        let own = &self.local.description.settings;
        self.view().settings.effective(own, setting)
    }

    /// Returns a throttle that follows the setting `scan_pause`.
    pub(crate) fn scan_throttle(self: &Arc<Self>) -> ScanThrottle {
        let cluster = self.clone();
        let percent = move || cluster.setting(Setting::ScanPause);
        ScanThrottle::new(self.env.clock.clone(), percent)
    }

    /// Returns the cluster's values and those of each member, as of the root leader's view.
    pub(crate) async fn settings_info(&self) -> Result<SettingsInfo> {
        self.catch_up_with_root().await?;
        let view = self.view();
        let own = |info: &NodeInfo| {
            let stored: Option<StoredSettings> = info.extensions.get();
            (info.node, stored.map(|stored| stored.0))
        };
        Ok(SettingsInfo {
            cluster: Values::clone(&view.settings),
            nodes: view.members().map(own).collect(),
        })
    }

    /// Sets or removes the cluster's value of a setting. Returns the settings from before.
    ///
    /// # Errors
    /// `usage` for a wrong name or value; `conflict` if the nodes cannot tolerate that many failures.
    pub(crate) async fn set_setting(
        &self,
        name: &str,
        value: Option<&str>,
        dry_run: bool,
    ) -> Result<SettingsInfo> {
        let setting = Setting::named(name)?;
        if setting.is_policy() {
            let error = Error::usage(format!("`{name}` is part of the policy of /"));
            return Err(error.hint("change it with `dfs policy set /`"));
        }
        let value = value.map(|text| setting.parse(text)).transpose()?;
        let before = self.settings_info().await?;
        let mut new = before.cluster.clone();
        new.set(setting, value);
        for own in before.nodes.iter().filter_map(|(_, own)| own.as_ref()) {
            new.ensure_consistent(own, setting)?;
        }
        if let (Setting::MaxFailures, Some(most)) = (setting, value) {
            let view = self.view();
            ensure_attainable(&view.cluster.nodes, &view.domains, most)?;
        }
        if !dry_run {
            let old = StoredSettings(before.cluster.clone());
            let new = StoredSettings(new);
            self.root_command(RootCommand::SetSettings { old, new })
                .await?;
        }
        Ok(before)
    }

    /// Returns the audited paths, as of the root leader's view.
    pub(crate) async fn audited_paths(&self) -> Result<Vec<DfsPath>> {
        self.catch_up_with_root().await?;
        Ok(self.view().audited.0.iter().cloned().collect())
    }

    /// Adds or removes an audited path. Returns the paths from before.
    pub(crate) async fn set_audited(
        &self,
        path: DfsPath,
        is_audited: bool,
    ) -> Result<Vec<DfsPath>> {
        if path.is_snapshot_path() {
            let error = Error::usage("a snapshot cannot be audited alone").at(&path);
            return Err(error.hint("name the live directory, which includes its snapshots"));
        }
        let before = self.audited_paths().await?;
        self.root_command(RootCommand::SetAudited { path, is_audited })
            .await?;
        self.catch_up_with_root()
            .await
            .map_err(Error::unknown_outcome)?;
        Ok(before)
    }

    /// Passes the cluster's flush thresholds on to the metadata store.
    pub(crate) fn apply_flush_settings(&self) {
        let view = self.view();
        let bytes = view.settings.get(Setting::FlushSize);
        let after = view.settings.get(Setting::FlushAfter);
        self.replicas.override_flush(
            bytes.and_then(|bytes| usize::try_from(bytes).ok()),
            after.map(Duration::from_millis),
        );
    }
}
