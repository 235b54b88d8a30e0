//! Signs in the users of OpenID Connect providers. Any node serves any step, for its gateways. The root
//! group is written only for a new user, changed groups, or a new or renewed identity.

use crate::auth::access_keys::with_older_ciphers;
use crate::auth::audit::event::{Action, Actor, Event};
use crate::auth::component::Auth;
use crate::auth::sessions::full_scope;
use crate::cluster::accounts::exclusion;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{SecretKey, Subject, Uid, WallTime};
use dfs_identity::{AccessKeyCipher, request_key_hash};
use dfs_proto::UserAccount;
use dfs_proto::sign_in::{
    IdentityId, IdentityInfo, NewSession, Provider, SessionSource, SignInRequest, SignInResponse,
};
use dfs_root::{IdentityRecord, RootCommand, RootOutput};
use dfs_web::oidc::{Claimed, Confirmed, DevicePoll, RelyingParty, claimed_issuer};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;

/// What `dfs identity ls` shows as the device of a browser.
const CONSOLE: &str = "(console)";

/// When claims are written to the root group, after which no older ones count.
#[derive(Clone, Copy, PartialEq)]
enum Recorded {
    Always,
    /// Some clients present a web token before every request.
    IfChanged,
}

/// The provider's token with which an identity is renewed.
pub(super) struct RefreshToken {
    pub secret: SecretKey,
    /// It was sealed before the last rotation of the CA, and the next one would make it unreadable.
    pub has_old_cipher: bool,
}

impl Auth {
    /// Takes one step of a sign-in for the client at `remote`, and audits its end.
    ///
    /// # Errors
    /// `denied` if the provider or the cluster refuses; `unavailable` if the provider does not respond.
    pub(crate) async fn sign_in(
        self: &Arc<Self>,
        request: SignInRequest,
        remote: SocketAddr,
    ) -> Result<SignInResponse> {
        let is_job = matches!(request, SignInRequest::WebToken(..));
        // The flows of users wait for a provider, and anyone can start one. Jobs are verified here.
        let permit = (!is_job).then(|| self.sign_ins.try_acquire());
        let Ok(_permit) = permit.transpose() else {
            return Err(Error::unavailable("too many sign-ins at once").hint("try again"));
        };
        self.ensure_keys_trusted()?;
        let result = self.take_step(request).await;
        let (user, error) = match &result {
            Ok(SignInResponse::Certified { user, .. }) => (Some(user), None),
            Ok(SignInResponse::Session(session)) if !is_job => (Some(&session.user), None),
            Err(error) if error.code == Code::Denied => (None, Some(error)),
            _ => return result,
        };
        let actor = Actor {
            user: user.cloned(),
            remote: Some(remote),
            ..Actor::default()
        };
        // Anyone can cause a denial, so those are limited like all others.
        let action = user.map_or_else(
            || Action::new("sign-in"),
            |_| Action::act("sign-in", json!({})),
        );
        self.audit().record(&Event::new(actor, action, error));
        result
    }

    async fn take_step(self: &Arc<Self>, request: SignInRequest) -> Result<SignInResponse> {
        Ok(match request {
            SignInRequest::Providers => {
                SignInResponse::Providers(self.providers_for_users().map(|it| it.name).collect())
            }
            SignInRequest::StartDevice(name) => {
                let provider = self.provider_named(name.as_deref())?;
                SignInResponse::DeviceStarted(self.relying_party()?.start_device(&provider).await?)
            }
            SignInRequest::PollDevice {
                provider,
                device_code,
                request,
                device,
            } => {
                let provider = self.provider_named(Some(&provider))?;
                // The provider's code works only once, so all that can be checked comes first.
                let id = IdentityId::of_key(&request_key_hash(&request)?);
                self.cluster.catch_up_with_root().await?;
                match self
                    .relying_party()?
                    .poll_device(&provider, device_code.expose())
                    .await?
                {
                    DevicePoll::Pending { slow_down } => SignInResponse::Pending { slow_down },
                    DevicePoll::Approved(confirmed) => {
                        let identity = self
                            .record_sign_in(&provider, confirmed, id, &device)
                            .await?;
                        self.certify_device(identity, request).await?
                    }
                }
            }
            SignInRequest::StartCode {
                provider,
                redirect_uri,
            } => {
                let provider = self.provider_named(provider.as_deref())?;
                SignInResponse::CodeStarted(
                    self.relying_party()?
                        .start_code(&provider, &redirect_uri)
                        .await?,
                )
            }
            SignInRequest::FinishCode {
                provider,
                redirect_uri,
                code,
                verifier,
                nonce,
            } => {
                let provider = self.provider_named(Some(&provider))?;
                let finishing = self.relying_party()?.finish_code(
                    &provider,
                    &redirect_uri,
                    code.expose(),
                    verifier.expose(),
                    &nonce,
                );
                let confirmed = Confirmed {
                    refresh_token: None,
                    ..finishing.await?
                };
                self.start_console_session(&provider, confirmed).await?
            }
            SignInRequest::WebToken(token, new) => {
                let provider = self.cluster.provider_of(&claimed_issuer(token.expose())?)?;
                let claimed = self
                    .relying_party()?
                    .verify_web_token(&provider, token.expose())
                    .await?;
                let user = self.update_user(&claimed, Recorded::IfChanged).await?;
                let admin = claimed.account.admin;
                let scope = full_scope(admin, Some(self.end_of_lifetime(&provider)));
                SignInResponse::Session(
                    self.issue_session(&user, SessionSource::WebToken, scope, new)
                        .await?,
                )
            }
        })
    }

    /// Asks the provider again about an identity, and returns its new record.
    pub(super) async fn confirm_identity(
        &self,
        provider: &Provider,
        subject: &str,
        old: &IdentityInfo,
        token: SecretKey,
    ) -> Result<IdentityInfo> {
        let mut confirmed = self
            .relying_party()?
            .refresh(provider, subject, token.expose())
            .await?;
        confirmed.refresh_token.get_or_insert(token);
        self.record_sign_in(provider, confirmed, old.id, &old.device)
            .await
    }

    /// Checks the settings of a provider, and that this node can reach it.
    pub(crate) async fn check_provider(&self, provider: &Provider) -> Result<()> {
        // The prefix must leave room for a name.
        Subject::user(
            &provider.name,
            &format!("{}{:016}", provider.name_prefix, 0),
            false,
        )?;
        if !Provider::LIFETIME_MS.contains(&provider.lifetime_ms) {
            return Err(
                Error::usage("a sign-in lasts between 20 seconds and 7 days")
                    .hint("choose another --lifetime"),
            );
        }
        if provider.client_id.is_none() && provider.audiences.is_empty() {
            let why =
                "a provider needs a client id for users, or an audience for the tokens of jobs";
            return Err(Error::usage(why).hint("give --client-id or --audience"));
        }
        // A client would repeat `unavailable` until its timeout.
        let checked = self.relying_party()?.check(provider).await;
        checked.map_err(|error| match error.code {
            Code::Unavailable => {
                Error::usage(error.message).hint("check --issuer, and that every node can reach it")
            }
            _ => error,
        })
    }

    async fn certify_device(
        self: &Arc<Self>,
        identity: IdentityInfo,
        request: Bytes,
    ) -> Result<SignInResponse> {
        let user = identity.user;
        let subject = Subject::user(&user, &user, false)?;
        let certificate = self
            .renew_user_certificate(&subject, identity.id, request)
            .await?;
        let nodes = self.cluster.advertised_nodes().into_iter();
        Ok(SignInResponse::Certified {
            user,
            ca: self.issuer_of(&certificate)?.to_vec(),
            certificate,
            addresses: nodes.map(|it| it.address).collect(),
        })
    }

    /// A browser gets an identity too, so that its session can be listed and revoked.
    async fn start_console_session(
        &self,
        provider: &Provider,
        confirmed: Confirmed,
    ) -> Result<SignInResponse> {
        let admin = confirmed.claimed.account.admin;
        let id = IdentityId::of_serial(self.env.rng.u64() >> 1);
        let identity = self
            .record_sign_in(provider, confirmed, id, CONSOLE)
            .await?;
        let new = NewSession {
            duration_ms: Some(self.session_ms_max()),
            policy: None,
        };
        let scope = full_scope(admin, Some(identity.expires));
        let session = self
            .issue_session(&identity.user, SessionSource::Identity(id), scope, new)
            .await?;
        Ok(SignInResponse::Session(session))
    }

    async fn record_sign_in(
        &self,
        provider: &Provider,
        confirmed: Confirmed,
        id: IdentityId,
        device: &str,
    ) -> Result<IdentityInfo> {
        let user = self
            .update_user(&confirmed.claimed, Recorded::Always)
            .await?;
        let ca = self.cluster.view().cluster.ca.clone();
        let cipher = self.access_key_cipher(&ca).await?;
        let seal = |token| {
            cipher
                .seal(&*self.env.rng, Uid(0), &id.to_string(), &token)
                .into()
        };
        let info = IdentityInfo {
            user,
            id,
            device: IdentityInfo::device_name(device),
            created: self.env.clock.wall(),
            expires: self.end_of_lifetime(provider),
        };
        let sealed_refresh_token = confirmed.refresh_token.map(seal);
        self.put_identity(IdentityRecord {
            info: info.clone(),
            sealed_refresh_token,
        })
        .await?;
        Ok(info)
    }

    /// Makes a user as the provider describes the account, and returns that user's name. An account that
    /// is no longer admitted loses its groups and its role, and is then refused.
    async fn update_user(&self, claimed: &Claimed, recorded: Recorded) -> Result<String> {
        let Claimed { account, refusal } = claimed;
        let admit = |name| refusal.clone().map_or(Ok(name), Err);
        let view = self.cluster.view();
        let table = &view.cluster.accounts;
        let is_bound = |user: &&UserAccount| {
            user.binding()
                .is_some_and(|it| it.is_same(&account.binding))
        };
        let mut is_changed = true;
        if let Some(user) = table.users.iter().find(is_bound) {
            if let Some(why) = exclusion(user, None) {
                return Err(Error::new(Code::Denied, why).hint("ask an administrator"));
            }
            is_changed = account.changes(user, &account.gids(&table.groups, user.gid));
            if !is_changed && recorded == Recorded::IfChanged {
                return admit(user.name.clone());
            }
        } else if let Some(refusal) = refusal {
            return Err(refusal.clone());
        }
        let command = RootCommand::SignIn(Box::new(account.clone()));
        let RootOutput::User(user) = self.cluster.root_command(command).await? else {
            return Err(Error::failed("unexpected reply to a sign-in"));
        };
        if is_changed {
            self.cluster.publish_view().await;
        }
        admit(user.name)
    }

    /// Decrypts the refresh token of an identity.
    ///
    /// # Errors
    /// `denied` if it has none that can be read.
    pub(super) async fn open_refresh_token(&self, record: &IdentityRecord) -> Result<RefreshToken> {
        // The token may have been sealed under a CA that the view does not have yet.
        self.cluster.refresh_view_from_replica().await?;
        let view = self.cluster.view();
        let cipher = self.access_key_cipher(&view.cluster.ca).await?;
        let id = record.info.id.to_string();
        let open = |(age, cipher): (usize, AccessKeyCipher)| {
            let sealed = record.sealed_refresh_token.as_ref()?;
            Some(RefreshToken {
                secret: cipher.open(Uid(0), &id, sealed).ok()?,
                has_old_cipher: age > 0,
            })
        };
        let mut ciphers = with_older_ciphers(cipher, &view.cluster).enumerate();
        ciphers.find_map(open).ok_or_else(|| {
            let why = "the cluster has no refresh token of the provider for this sign-in";
            Error::new(Code::Denied, why).hint("run `dfs login --sso` again")
        })
    }

    fn end_of_lifetime(&self, provider: &Provider) -> WallTime {
        WallTime((self.env.clock.wall().0).saturating_add_unsigned(provider.lifetime_ms))
    }

    fn providers_for_users(&self) -> impl Iterator<Item = Provider> {
        let all = self.cluster.providers().into_iter();
        all.filter(|it| it.client_id.is_some())
    }

    fn provider_named(&self, name: Option<&str>) -> Result<Provider> {
        let all = Vec::from_iter(self.providers_for_users());
        let names = Vec::from_iter(all.iter().map(|it| it.name.as_str())).join(", ");
        let is_only = all.len() == 1;
        let found = all
            .into_iter()
            .find(|it| name.map_or(is_only, |name| it.name == name));
        found.ok_or_else(|| {
            if names.is_empty() {
                Error::usage("the cluster has no identity provider")
                    .hint("an administrator adds one with `dfs sso set`")
            } else {
                Error::usage(format!("the cluster's providers are: {names}"))
                    .hint("choose one with --provider")
            }
        })
    }

    fn relying_party(&self) -> Result<&RelyingParty> {
        let party = self
            .relying_party
            .get_or_init(|| RelyingParty::new(self.env.clone()));
        party.as_ref().map_err(Clone::clone)
    }
}
