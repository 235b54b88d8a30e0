//! Determines the caller of a request from its connection and its header, and checks that the sender
//! may claim what the header says.

use crate::caller::{ADMIN_UID, Caller, CallerContext, Cancellation};
use crate::node::Node;
use dfs_access::{Facts, KeyActions, LocalUser, Principal, Role, Scope, User};
use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, Gid, KeyAction, Uid};
use dfs_net::{Account, Peer};
use dfs_proto::{AccessFor, RateLimits, RequestContext, RequestHeader, RequestedRole};
use std::net::SocketAddr;
use std::sync::Arc;

/// The name of callers without a signature. No account can have it.
const ANONYMOUS: &str = "(anonymous)";

/// The id of a key is public, so only a node, which has checked the secret, may name one.
pub(super) fn may_act_for_keys(peer: &Peer) -> bool {
    matches!(peer, Peer::Node { .. })
}

/// A volume always acts for a local user, so that no entry gets the uid of its attachment. The uids of
/// pods stand for no account.
fn role_of_volume(role: RequestedRole) -> Result<Role> {
    let (uid, gid) = match role {
        RequestedRole::User => (ADMIN_UID, Gid(0)),
        RequestedRole::SharedMount { uid, gid } if !uid.is_attachment() => (uid, gid),
        RequestedRole::SharedMount { .. } | RequestedRole::Anonymous | RequestedRole::Lifecycle => {
            return Err(Error::new(Code::Denied, "a volume cannot act in this role"));
        }
    };
    let user = User {
        uid,
        gid,
        groups: Vec::new(),
        admin: uid == ADMIN_UID,
    };
    let name = String::new();
    Ok(Role::SharedMount(Box::new(LocalUser { user, name })))
}

impl Node {
    /// Returns the caller for whom a node has sent a request, or else the peer's user.
    ///
    /// # Errors
    /// `denied` if the credential is not valid, or the sender may not send this context.
    pub(crate) async fn identify(
        &self,
        peer: &Peer,
        remote: SocketAddr,
        account: Option<Arc<Account>>,
        header: &RequestHeader,
    ) -> Result<Caller> {
        let RequestContext { role, facts } = &header.context;
        let is_node = may_act_for_keys(peer);
        let is_anonymous = *role == RequestedRole::Anonymous;
        if !is_node && (is_anonymous || facts.is_some()) {
            let why = "only a node may send a request for the client of a gateway";
            return Err(Error::new(Code::Denied, why));
        }
        let mut caller = match header.key.as_deref().filter(|_| is_node) {
            _ if is_anonymous => self.anonymous_caller(),
            Some(id) => Box::pin(self.auth.identify_key_reference(id)).await?,
            None => self.cluster.identify(peer, account).await?,
        };
        let role = match *role {
            _ if caller.attachment.is_some() => role_of_volume(*role)?,
            RequestedRole::User if is_node && caller.key.is_none() => Role::Node,
            RequestedRole::User => Role::User,
            RequestedRole::Anonymous => Role::Anonymous,
            RequestedRole::Lifecycle => Role::Lifecycle,
            RequestedRole::SharedMount { uid, gid } => {
                caller.ensure_admin("act for the users of a shared mount")?;
                Role::SharedMount(Box::new(self.local_user(&caller, uid, gid)))
            }
        };
        let of_connection = || Facts {
            // A gateway's own address says nothing about the holder of a key.
            address: (caller.key.is_none() && !is_anonymous).then(|| remote.ip().to_canonical()),
            ..Facts::default()
        };
        caller.context = Arc::new(CallerContext {
            role,
            anonymous_scope: is_anonymous.then(|| self.anonymous_scope()),
            facts: facts.clone().unwrap_or_else(of_connection),
            time: self.env.clock.wall(),
        });
        Ok(caller)
    }

    /// Returns the principal about whose access a caller asks; `None`: the caller's own.
    ///
    /// # Errors
    /// `not_found` for an unknown or removed user.
    pub(super) async fn principal_of(
        &self,
        who: AccessFor,
        asker: &Caller,
    ) -> Result<Option<Principal>> {
        let mut context = CallerContext {
            time: asker.context.time,
            ..CallerContext::default()
        };
        context.facts.address = asker.context.facts.address;
        let mut other = match who {
            AccessFor::Caller => return Ok(None),
            AccessFor::Anonymous => {
                context.role = Role::Anonymous;
                context.anonymous_scope = Some(self.anonymous_scope());
                self.anonymous_caller()
            }
            AccessFor::User(name) => {
                let peer = Peer::user(&name, self.cluster.active_user(&name)?.admin);
                self.cluster.identify(&peer, None).await?
            }
        };
        other.context = Arc::new(context);
        Ok(Some(other.principal()))
    }

    /// All callers without a signature together get one user's share of this node.
    fn anonymous_caller(&self) -> Caller {
        let peer = Peer::user(ANONYMOUS, false);
        Caller {
            user: ANONYMOUS.into(),
            uid: Uid::ANONYMOUS,
            gid: Gid(Uid::ANONYMOUS.0),
            groups: Vec::new(),
            admin: false,
            certificate_group: String::new(),
            issuer: None,
            account: self.cluster.endpoint().and_then(|it| it.account(&peer)),
            limits: RateLimits::default(),
            key: None,
            attachment: None,
            session_policy: None,
            identity: None,
            short_lived_until: None,
            cancellation: Cancellation::default(),
            holder: None,
            is_in_lock_group: false,
            context: Arc::default(),
        }
    }

    /// Returns what any grant can let a caller without a signature do.
    pub(crate) fn anonymous_scope(&self) -> Scope {
        let mut actions = KeyActions::READ_ONLY;
        if self.cluster.setting(Setting::S3PublicWrites) != 0 {
            actions = actions
                .with(KeyAction::Write)
                .with(KeyAction::Delete)
                .with(KeyAction::Share);
        }
        Scope {
            prefix: DfsPath::root(),
            actions,
            policy: None,
        }
    }

    /// The local root is the administrator who has mounted. No other local user has such rights.
    fn local_user(&self, mounter: &Caller, uid: Uid, gid: Gid) -> LocalUser {
        let view = self.cluster.view();
        let admin = uid == ADMIN_UID;
        let account_uid = if admin { mounter.uid } else { uid };
        let mut users = view.cluster.accounts.users.iter();
        let account = users.find(|user| user.uid == account_uid);
        let groups = account.map(|it| [&it.groups[..], &[it.gid]].concat());
        LocalUser {
            user: User {
                uid,
                gid,
                groups: groups.unwrap_or_default(),
                admin,
            },
            name: account.map(|it| it.name.clone()).unwrap_or_default(),
        }
    }
}
