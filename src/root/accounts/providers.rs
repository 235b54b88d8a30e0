//! Pure: applies the root group's commands about OpenID Connect providers. They are a field of the
//! cluster's record, so they reach every node with the cluster view.

use super::users::ensure_not_chosen;
use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::{DEFINITION_BYTES_MAX, PROVIDERS_MAX};
use crate::read;
use crate::records::{UserRecord, encoded, user_key};
use dfs_core::codec;
use dfs_core::error::Code;
use dfs_proto::GroupAccount;
use dfs_proto::sign_in::{Provider, Providers};
use std::collections::BTreeSet;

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
        let users = read::users(self.view)?;
        for (_, name) in &new.group_map {
            if let Err(rejection) = ensure_not_chosen(&users, name) {
                return Ok(Err(rejection));
            }
        }
        let Providers(mut all) = self.cluster.extensions.get().unwrap_or_default();
        let old = all.iter().find(|old| old.issuer == new.issuer).cloned();
        all.retain(|old| old.name != new.name);
        if let Some(other) = all.iter().find(|old| old.issuer == new.issuer) {
            let why = format!("provider {} has this issuer", other.name);
            return reject(Code::Exists, why, "change that provider instead");
        }
        if all.len() >= PROVIDERS_MAX {
            let why = format!("there are {PROVIDERS_MAX} providers already");
            return reject(Code::Conflict, why, "remove one with `dfs sso rm`");
        }
        self.withdraw_rights(old.as_ref(), &new, users, &groups);
        all.insert(all.partition_point(|old| old.name < new.name), new);
        self.store_providers(all)
    }

    /// Takes from a provider's users each group and role that may have come from a mapping that is gone.
    /// Those who are still entitled get it back with their next renewal.
    fn withdraw_rights(
        &mut self,
        old: Option<&Provider>,
        new: &Provider,
        users: Vec<UserRecord>,
        groups: &[GroupAccount],
    ) {
        let old = old.filter(|old| old.groups_claim == new.groups_claim);
        let keeps_admins = old
            .is_some_and(|old| (old.admin_groups.iter()).all(|it| new.admin_groups.contains(it)));
        let keeps = |group: &&GroupAccount| {
            old.is_some_and(|old| {
                let mut own = old.group_map.iter().filter(|it| it.1 == group.name);
                own.all(|it| new.group_map.contains(it))
            })
        };
        let kept = BTreeSet::from_iter(groups.iter().filter(keeps).map(|group| group.gid));
        for mut user in users {
            let account = &mut user.account;
            if account.binding().is_some_and(|it| it.issuer == new.issuer) {
                let before = (account.admin, account.groups.len());
                account.admin &= keeps_admins;
                account.groups.retain(|gid| kept.contains(gid));
                if before != (account.admin, account.groups.len()) {
                    self.put(user_key(&user.account.name), encoded(&user));
                }
            }
        }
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
