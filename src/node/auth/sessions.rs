//! Issues and verifies sessions. A session is stored nowhere: its token states it, under a key that every
//! node derives from the signing CA's key-encryption key. Each request checks its source again.

use crate::auth::component::Auth;
use crate::caller::Caller;
use crate::cluster::accounts::exclusion;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::config::cluster::Setting;
use dfs_core::error::{AccessReason, Code, Error, Reason, Result};
use dfs_core::types::{CaGeneration, DfsPath, SecretKey, WallTime};
use dfs_identity::session_body;
use dfs_proto::notification::Subscription;
use dfs_proto::sign_in::{
    NewSession, Session, SessionCredentials, SessionGeneration, SessionSource,
};
use dfs_proto::{AccessKey, KeyActions, KeyScope, key_id};
use std::sync::Arc;

/// The duration of a session whose client names none, as in AWS.
const DURATION_MS_DEFAULT: u64 = 3_600_000;
/// The shortest duration that a client may ask for, as in AWS.
const DURATION_MS_MIN: u64 = 900_000;

impl Auth {
    /// Issues a session that stands for the caller's own credential, and does not outlast it.
    ///
    /// # Errors
    /// `denied` for a caller with a session; `usage` for a duration beyond the limits.
    pub(crate) async fn create_session(
        &self,
        caller: &Caller,
        new: NewSession,
    ) -> Result<SessionCredentials> {
        let (source, scope) = match (&caller.key, caller.identity) {
            (Some(key), _) if !key_id::is_session(&key.id) => (
                SessionSource::Key(key_id::reference(&key.id, key.created)),
                key.scope.clone(),
            ),
            (None, Some(id)) => (
                SessionSource::Identity(id),
                full_scope(caller.admin, caller.short_lived_until),
            ),
            _ => {
                let why = "only an access key or a user's identity can create a session";
                return Err(Error::new(Code::Denied, why)
                    .hint("use the credential that this one comes from"));
            }
        };
        self.issue_session(&caller.user, source, scope, new).await
    }

    /// Issues a session that ends with `scope` at the latest.
    pub(super) async fn issue_session(
        &self,
        user: &str,
        source: SessionSource,
        mut scope: KeyScope,
        new: NewSession,
    ) -> Result<SessionCredentials> {
        let longest = self.session_ms_max();
        let duration_ms = new.duration_ms.unwrap_or(DURATION_MS_DEFAULT.min(longest));
        if !(DURATION_MS_MIN..=longest).contains(&duration_ms) {
            let why = format!(
                "a session lasts between {} and {} seconds",
                DURATION_MS_MIN / 1_000,
                longest / 1_000
            );
            return Err(Error::usage(why).hint("the setting `session_max` has the upper limit"));
        }
        let end = WallTime(self.env.clock.wall().0.saturating_add_unsigned(duration_ms));
        // Clients are told whole seconds.
        let end = scope.expires.map_or(end, |it| it.min(end)).0 / 1_000 * 1_000;
        scope.expires = Some(WallTime(end));
        self.seal_session(user, source, scope, new).await
    }

    pub(super) fn session_ms_max(&self) -> u64 {
        self.cluster.setting(Setting::SessionMax)
    }

    /// Returns the reference by which this node reads a subscription's bucket as its author. It lasts until
    /// the CA is replaced, and no longer than the sign-ins of an author who is bound to a provider: only
    /// their renewals show that the provider still has the account.
    ///
    /// # Errors
    /// `denied` if all those sign-ins have ended.
    pub(crate) async fn reader_reference(&self, subscription: &Subscription) -> Result<String> {
        let user = &subscription.author;
        let is_bound = {
            let view = self.cluster.view();
            let account = view.cluster.accounts.user(user);
            account.is_some_and(|it| it.binding().is_some())
        };
        let mut expires = None;
        if is_bound {
            let identities = self.identities(Some(user.clone())).await?;
            let ends = identities.iter().map(|it| it.expires);
            expires = ends.chain(subscription.credential_expires).max();
            if expires.is_none_or(|end| end <= self.env.clock.wall()) {
                let why = format!("the sign-in of {user}, who has set the rules, has expired");
                let hint = "sign in again, or set the rules as a local user";
                return Err(Error::new(Code::Denied, why).hint(hint));
            }
        }
        let scope = KeyScope {
            prefix: subscription.path.clone(),
            actions: KeyActions::READ_ONLY,
            admin: subscription.is_admin,
            expires,
        };
        let session = self
            .seal_session(user, SessionSource::Node, scope, NewSession::default())
            .await?;
        Ok(key_id::session_reference(
            &session.id,
            session.token.expose(),
        ))
    }

    async fn seal_session(
        &self,
        user: &str,
        source: SessionSource,
        scope: KeyScope,
        new: NewSession,
    ) -> Result<SessionCredentials> {
        let ca = self.cluster.view().cluster.ca.clone();
        let cipher = self.access_key_cipher(&ca).await?;
        let session = Session {
            ca: CaGeneration::of_issuer(&ca)?,
            nonce: self.env.rng.u64().to_le_bytes(),
            user: user.to_owned(),
            source,
            scope,
            policy: new.policy,
            created: self.env.clock.wall(),
            generation: self.session_generation(user),
        };
        let sealed = cipher.seal_session(&codec::encode(&session));
        Ok(SessionCredentials {
            id: sealed.id,
            secret: sealed.secret,
            token: sealed.token,
            user: session.user,
            expires: session.scope.expires.unwrap_or(WallTime(i64::MAX)),
        })
    }

    fn session_generation(&self, user: &str) -> SessionGeneration {
        let view = self.cluster.view();
        let account = view.cluster.accounts.user(user);
        account
            .and_then(|it| it.extensions.get())
            .unwrap_or_default()
    }

    /// Returns the secret of the session with this reference, and the caller that it stands for.
    ///
    /// # Errors
    /// `denied` if its token is not valid, or it or its source has ended; `unavailable` if this node cannot
    /// tell.
    pub(super) async fn open_session(&self, reference: &str) -> Result<(SecretKey, Caller)> {
        self.ensure_keys_trusted()?;
        let id = key_id::of_reference(reference);
        let token = key_id::session_token(reference).unwrap_or_default();
        let body = session_body(token).ok_or_else(invalid_token)?;
        let secret = match self.verify_token(id, token, &body).await? {
            Some(secret) => secret,
            None => self.verify_token_of_other_ca(id, token, &body).await?,
        };
        let session: Session = codec::decode(&body).map_err(|_| invalid_token())?;
        if session.scope.has_expired(self.env.clock.wall()) {
            return Err(expired());
        }
        if let SessionSource::Key(source) = &session.source {
            self.identify_lasting_key(source).await?;
        }
        let expires = session.scope.expires;
        let key = AccessKey {
            id: id.to_owned(),
            sealed_secret: Bytes::new(),
            scope: session.scope,
            created: session.created,
            parent: None,
            identity: None,
        };
        let mut caller = self.identify_holder(&session.user, Arc::new(key)).await?;
        // No client has the secret of a node's session.
        if session.source != SessionSource::Node
            && session.generation < self.session_generation(&session.user)
        {
            return Err(expired());
        }
        caller.session_policy = session.policy;
        caller.short_lived_until = expires;
        if let SessionSource::Identity(identity) = session.source {
            let view = self.cluster.view();
            let user = view.cluster.accounts.user(&session.user);
            if let Some(why) = user.and_then(|user| exclusion(user, Some(identity))) {
                return Err(Error::new(Code::Denied, why));
            }
            caller.identity = Some(identity);
        }
        Ok((secret, caller))
    }

    async fn verify_token(&self, id: &str, token: &str, body: &[u8]) -> Result<Option<SecretKey>> {
        let ca = self.cluster.view().cluster.ca.clone();
        Ok(self
            .access_key_cipher(&ca)
            .await?
            .open_session(id, token, body))
    }

    /// A rotation of the CA ends all sessions. They count as expired, because clients then get new ones.
    async fn verify_token_of_other_ca(
        &self,
        id: &str,
        token: &str,
        body: &[u8],
    ) -> Result<SecretKey> {
        let (claimed, _) =
            codec::decode_start::<CaGeneration>(body).map_err(|_| invalid_token())?;
        let state = self.cluster.ca_state();
        if claimed < state.signer {
            return Err(expired());
        }
        if claimed > state.signer {
            Box::pin(self.cluster.catch_up_with_root()).await?;
        }
        self.verify_token(id, token, body)
            .await?
            .ok_or_else(invalid_token)
    }
}

/// Returns the scope of a session that has all rights of its user.
pub(super) fn full_scope(admin: bool, expires: Option<WallTime>) -> KeyScope {
    KeyScope {
        prefix: DfsPath::root(),
        actions: KeyActions::ALL,
        admin,
        expires,
    }
}

fn expired() -> Error {
    Reason::from(AccessReason::SessionExpired).into()
}

fn invalid_token() -> Error {
    Error::new(Code::Denied, "the session token is missing or not valid")
        .hint("send the token that came with this access key id")
}
