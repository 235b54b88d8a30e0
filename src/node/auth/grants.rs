//! Identifies the caller of a request that a gateway has sent under a bucket policy's Allow.

use crate::auth::component::Auth;
use crate::caller::Caller;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::WallTime;
use dfs_net::Peer;
use dfs_proto::{AccessKey, BucketGrant};
use std::sync::Arc;

impl Auth {
    /// Returns a caller with the ids of the bucket's owner, who is never an administrator. The name,
    /// the key's id and the limits are those of the real caller. An anonymous one has an empty key
    /// id, and shares the owner's limits.
    ///
    /// # Errors
    /// `denied` if the owner was removed, or the key is not valid or is limited to another path.
    pub(crate) async fn identify_grant(&self, grant: BucketGrant) -> Result<Caller> {
        let denied = |why: &str| Error::new(Code::Denied, why).at(&grant.bucket);
        let find_owner = || {
            let view = self.cluster.view();
            let mut users = view.cluster.accounts.users.iter();
            let owner = users.find(|user| user.uid == grant.owner && !user.revoked);
            owner.map(|user| user.name.clone())
        };
        let mut name = find_owner();
        if name.is_none() {
            self.cluster.catch_up_with_root().await?;
            name = find_owner();
        }
        let name = name.ok_or_else(|| denied("the bucket's owner is no longer a user"))?;
        let user = Peer::User {
            group: name.clone(),
            name,
            admin: false,
            serial: 0,
        };
        let account = self.cluster.endpoint().and_then(|it| it.account(&user));
        let owner = self.cluster.identify(&user, account).await?;
        let real = match &grant.key {
            Some(reference) => self.identify_key_reference(reference).await?,
            None => owner.clone(),
        };
        let scope = grant.scope(real.key.as_ref().map(|key| &key.scope));
        let key = AccessKey {
            id: real.key.map(|key| key.id.clone()).unwrap_or_default(),
            sealed_secret: bytes::Bytes::new(),
            scope: scope.ok_or_else(|| denied("the access key is limited to another path"))?,
            created: WallTime(0),
            parent: None,
        };
        Ok(Caller {
            user: real.user,
            account: real.account,
            limits: real.limits,
            key: Some(Arc::new(key)),
            ..owner
        })
    }
}
