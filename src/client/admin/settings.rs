//! Changes a setting of the cluster, which is either in the root group or in the policy of `/`.

use crate::api::options::OpIds;
use crate::client::{Client, Fs};
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, Policy, ReadLevel, Redundancy};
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

    /// Sets the cluster's value of a setting, or with `None` removes it. The redundancy of `/` follows
    /// `max_failures`, unless `/` has another one than the default.
    ///
    /// # Errors
    /// `denied` for an ordinary user; `usage` if the value contradicts another; `conflict` if the
    /// nodes cannot tolerate that many failures.
    pub async fn set_setting(&self, setting: Setting, value: Option<u64>) -> Result<()> {
        if setting == Setting::MaxFailures {
            return Box::pin(self.set_max_failures(value)).await;
        }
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

    /// Changes `max_failures`. `/` gets more replicas before that, and gives them up afterwards, so
    /// an interruption never leaves it weaker than the setting.
    async fn set_max_failures(&self, value: Option<u64>) -> Result<()> {
        let call = |dry_run| {
            self.admin()
                .call(request(Setting::MaxFailures, value, dry_run))
        };
        let default_for = |most: Option<u64>| Redundancy::default_for(most.unwrap_or(0) as usize);
        let from = default_for(call(true).await?.cluster.get(Setting::MaxFailures));
        let to = default_for(value);
        let root = DfsPath::root();
        let ids = OpIds::Automatic;
        if to != Redundancy::DEFAULT && self.fs().root_policy().await?.redundancy.is_none() {
            let set = Policy {
                redundancy: Some(to),
                ..Policy::default()
            };
            self.fs().set_policy(&root, set, false, &ids).await?;
        }
        call(false).await?;
        if to != Redundancy::DEFAULT || from == to {
            return Ok(());
        }
        let cleared = async {
            let mut kept = self.fs().root_policy().await?.storage_policy();
            if kept.redundancy.take() == Some(from) {
                self.fs().set_policy(&root, kept, true, &ids).await?;
            }
            Ok(())
        };
        cleared.await.map_err(|error: Error| {
            let cause = &error.message;
            let why = format!("max_failures has changed, but / may still have {from} ({cause})");
            Error::new(error.code, why).hint("run `dfs policy set / --replicas 3`")
        })
    }
}

fn request(setting: Setting, value: Option<u64>, dry_run: bool) -> SetSetting {
    SetSetting {
        name: setting.name().into(),
        value: value.map(|value| setting.format(value)),
        dry_run,
    }
}
