//! The `Auth` component.

use crate::auth::audit::log::AuditLog;
use crate::auth::identity::Identity;
use crate::auth::key_index::KeyIndex;
use crate::auth::step_progress::StepProgress;
use crate::cluster::component::Cluster;
use crate::local::Local;
use crate::replica::manager::Replicas;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::FeatureLevel;
use dfs_env::Env;
use dfs_identity::{AccessKeyCipher, KeyRequest};
use dfs_proto::sign_in::IdentityId;
use dfs_web::oidc::RelyingParty;
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// Sign-ins of users that one node serves at a time. Each may wait 10 s for a provider.
const SIGN_INS_MAX: usize = 256;

/// Holds this node's credentials, and signs certificates if it is a member of the root group.
pub(crate) struct Auth {
    pub(super) env: Env,
    pub(super) local: Arc<Local>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) cluster: Arc<Cluster>,
    pub(super) identity: Arc<Identity>,
    pub(super) key_index: KeyIndex,
    /// The cipher of access keys that was last used, with the certificate of its CA.
    pub(super) key_cipher: RwLock<Option<(Bytes, AccessKeyCipher)>>,
    /// Held while the credentials or the KEKs change. Holds the key that waits for a certificate from
    /// a new CA.
    pub(super) changing: tokio::sync::Mutex<Option<KeyRequest>>,
    pub(super) step_progress: Mutex<StepProgress>,
    /// Created at its first use, because that reads the system's certificates.
    pub(super) relying_party: OnceLock<Result<RelyingParty>>,
    /// Bounds the sign-ins in flight, which need no credential.
    pub(super) sign_ins: Semaphore,
    /// The identities whose provider this node is asking.
    pub(super) renewing: Mutex<BTreeSet<IdentityId>>,
    audit: Arc<AuditLog>,
}

impl Auth {
    pub(crate) fn new(
        local: Arc<Local>,
        replicas: Arc<Replicas>,
        cluster: Arc<Cluster>,
        identity: Identity,
    ) -> Arc<Auth> {
        let identity = Arc::new(identity);
        let files = identity.clone();
        let raise = Arc::new(move |level: FeatureLevel| files.raise_level(level));
        cluster.peers().set_dir_level(identity.level(), raise);
        Arc::new(Auth {
            env: local.env.clone(),
            audit: AuditLog::new(local.env.clone(), &local.data),
            local,
            replicas,
            cluster,
            identity,
            key_index: KeyIndex::default(),
            relying_party: OnceLock::new(),
            sign_ins: Semaphore::new(SIGN_INS_MAX),
            renewing: Mutex::default(),
            key_cipher: RwLock::default(),
            changing: tokio::sync::Mutex::default(),
            step_progress: Mutex::default(),
        })
    }

    /// Runs work on the identity files in the blocking pool, so that a hung disk stops no other task.
    pub(super) async fn with_files<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Auth) -> T + Send + 'static,
    ) -> T {
        let auth = self.clone();
        self.env.run_blocking(move || work(&auth)).await
    }

    /// Returns this node's audit log.
    pub(crate) fn audit(&self) -> &Arc<AuditLog> {
        &self.audit
    }

    /// Returns this node's credentials.
    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }
}
