//! Pure: applies the root group's commands about OpenID Connect providers. They are a field of the
//! cluster's record, so they reach every node with the cluster view.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::{DEFINITION_BYTES_MAX, PROVIDERS_MAX};
use crate::read;
use dfs_core::codec;
use dfs_core::error::Code;
use dfs_proto::sign_in::{Provider, Providers};

impl RootBatch<'_> {
    pub(crate) fn set_provider(&mut self, new: Provider) -> CommandResult {
        if codec::encode(&new).len() > DEFINITION_BYTES_MAX {
            let why = format!("a provider's settings have at most {DEFINITION_BYTES_MAX} bytes");
            return reject(Code::Usage, why, "map fewer groups");
        }
        let groups = read::user_groups(self.view)?;
        let mut mapped = new.group_map.iter().map(|(_, group)| group);
        if let Some(name) = mapped.find(|name| groups.iter().all(|it| it.name != **name)) {
            let hint = "create it with `dfs group create`";
            return reject(Code::NotFound, format!("there is no group {name}"), hint);
        }
        let Providers(mut all) = self.cluster.extensions.get().unwrap_or_default();
        all.retain(|old| old.name != new.name);
        if let Some(other) = all.iter().find(|old| old.issuer == new.issuer) {
            let why = format!("provider {} has this issuer", other.name);
            return reject(Code::Exists, why, "change that provider instead");
        }
        if all.len() >= PROVIDERS_MAX {
            let why = format!("there are {PROVIDERS_MAX} providers already");
            return reject(Code::Conflict, why, "remove one with `dfs sso rm`");
        }
        all.insert(all.partition_point(|old| old.name < new.name), new);
        self.store_providers(all)
    }

    /// The provider's users stay, and work again once a provider has the same issuer.
    pub(crate) fn remove_provider(&mut self, name: &str) -> CommandResult {
        let Providers(mut all) = self.cluster.extensions.get().unwrap_or_default();
        all.retain(|old| old.name != name);
        self.store_providers(all)
    }

    fn store_providers(&mut self, all: Vec<Provider>) -> CommandResult {
        self.cluster.extensions.set_or_remove(&Providers(all));
        self.cluster.view += 1;
        Ok(Ok(RootOutput::Nothing))
    }
}
