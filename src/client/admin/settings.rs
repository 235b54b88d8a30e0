//! Changes a setting of the cluster, which is either in the root group or in the policy of `/`.

use crate::api::options::OpIds;
use crate::client::{Client, Fs};
use dfs_core::config::cluster::Setting;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Policy, ReadLevel};
use dfs_proto::SettingsInfo;
use dfs_proto::call::admin::SetSetting;

impl Fs<'_> {
    /// Returns the policy of `/`.
    ///
    /// # Errors
    /// `unavailable` if no node responds within the client's timeout.
    pub async fn root_policy(self) -> Result<Policy> {
        let policies = self
            .policies(&DfsPath::root(), ReadLevel::Linearizable)
            .await?;
        Ok(policies.first().map(|it| it.1).unwrap_or_default())
    }
}

impl Client {
    /// The dry run of [`Client::set_setting`]. Returns the present settings and policy of `/`, of
    /// which only the one that has this setting is filled in.
    ///
    /// # Errors
    /// As the change, unless the setting is part of the policy.
    pub async fn check_setting(
        &self,
        setting: Setting,
        value: Option<u64>,
    ) -> Result<(SettingsInfo, Policy)> {
        if setting.is_policy() {
            return Ok((SettingsInfo::default(), self.fs().root_policy().await?));
        }
        let info = self.admin().call(request(setting, value, true)).await?;
        Ok((info, Policy::default()))
    }

    /// Sets the cluster's value of a setting, or with `None` removes it.
    ///
    /// # Errors
    /// `denied` for an ordinary user; `usage` if the value contradicts another.
    pub async fn set_setting(&self, setting: Setting, value: Option<u64>) -> Result<()> {
        if !setting.is_policy() {
            return self
                .admin()
                .call(request(setting, value, false))
                .await
                .map(drop);
        }
        // Only a whole policy can be replaced by one that lacks a field.
        let reset = value.is_none();
        let kept = if reset {
            self.fs().root_policy().await?
        } else {
            Policy::default()
        };
        let mut set = setting.with_value(kept, value);
        // A reset keeps it, and repeating it could undo a concurrent change.
        set.versioning = None;
        // At most this repeats the redundancy that `/` has.
        self.fs()
            .set_policy_allowing_lower_tolerance(&DfsPath::root(), set, reset, &OpIds::Automatic)
            .await?;
        Ok(())
    }
}

fn request(setting: Setting, value: Option<u64>, dry_run: bool) -> SetSetting {
    SetSetting {
        name: setting.name().into(),
        value: value.map(|value| setting.format(value)),
        dry_run,
    }
}
