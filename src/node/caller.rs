//! The user behind a client request, and how errors are presented to that user.

use dfs_access::{Facts, KeyActions, Role, Scope, SessionPolicy, User};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{CaGeneration, DfsPath, Gid, KeyAction, Uid, WallTime};
use dfs_net::Account;
use dfs_proto::delegation::HolderId;
use dfs_proto::sign_in::IdentityId;
use dfs_proto::volume::Attachment;
use dfs_proto::{AccessKey, RateLimits};
use dfs_shard::schema::command::Principal;
use dfs_shard::schema::delegations::Depth;
use dfs_shard::schema::steps::{Access, AccessKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Name of the first administrator, and of that user's group.
pub(crate) const ADMIN: &str = "admin";
/// The uid of the first administrator, to whom automatic splits and merges are attributed.
pub(crate) const ADMIN_UID: Uid = Uid(0);
/// What a writable volume may do in its directory.
const VOLUME_ACTIONS: KeyActions = KeyActions::READ_ONLY
    .with(KeyAction::Write)
    .with(KeyAction::Delete)
    .with(KeyAction::Share);

/// The caller of a request: the user that its certificate names, with the ids that the cluster view
/// has for that user. `Cluster::identify` builds it.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    /// The user's name.
    pub user: String,
    pub uid: Uid,
    /// The primary group.
    pub gid: Gid,
    /// The supplementary groups.
    pub groups: Vec<Gid>,
    /// The certificate is an administrator's.
    pub admin: bool,
    /// The group that the certificate names. A renewal keeps it, but it confers nothing.
    pub certificate_group: String,
    /// The CA of the connection's certificate; `None`: the request comes from this process.
    pub issuer: Option<CaGeneration>,
    /// The user's resource account on this node; `None`: per-user limits do not apply.
    pub account: Option<Arc<Account>>,
    /// The user's rate limits.
    pub limits: RateLimits,
    /// The access key or the session that limits this caller; `None`: the caller has a certificate.
    pub key: Option<Arc<AccessKey>>,
    /// The attachment that confines this caller; `None`: the caller is no volume.
    pub attachment: Option<Arc<Attachment>>,
    pub session_policy: Option<SessionPolicy>,
    /// The identity of the caller's certificate, or from which the caller's session comes.
    pub identity: Option<IdentityId>,
    /// The end of a short-lived certificate or a session. No credential that it creates lasts longer.
    pub short_lived_until: Option<WallTime>,
    pub cancellation: Cancellation,
    /// The holder whose delegations this read does not recall.
    pub holder: Option<HolderId>,
    /// The user is in the group `object-lock`.
    pub is_in_lock_group: bool,
    pub context: Arc<CallerContext>,
}

/// The parts of a [`Principal`] that depend on the request, and not on the account.
#[derive(Clone, Debug, Default)]
pub(crate) struct CallerContext {
    pub role: Role,
    /// Restricts a caller without a signature; `None` for all others.
    pub anonymous_scope: Option<Scope>,
    pub facts: Facts,
    pub time: WallTime,
}

/// Tells a change that its client no longer waits for it. Clones share their state. The default is
/// never cancelled.
#[derive(Clone, Debug, Default)]
pub(crate) struct Cancellation(Option<Arc<AtomicBool>>);

impl Cancellation {
    /// Returns one that can be cancelled.
    pub fn armed() -> Cancellation {
        Cancellation(Some(Arc::default()))
    }

    pub fn cancel(&self) {
        if let Some(flag) = &self.0 {
            flag.store(true, Ordering::Relaxed);
        }
    }

    pub fn is_cancelled(&self) -> bool {
        self.0
            .as_ref()
            .is_some_and(|flag| flag.load(Ordering::Relaxed))
    }
}

/// Returns the error of a cancelled request. Like every `busy`, it means that nothing was executed.
pub(crate) fn cancelled() -> Error {
    Error::new(Code::Busy, "the client no longer waits for the response")
}

impl Caller {
    /// Returns the first administrator.
    #[cfg(test)]
    pub fn first_admin() -> Caller {
        Caller {
            user: ADMIN.into(),
            uid: ADMIN_UID,
            gid: Gid(0),
            groups: Vec::new(),
            admin: true,
            certificate_group: ADMIN.into(),
            account: None,
            limits: RateLimits::default(),
            key: None,
            attachment: None,
            session_policy: None,
            identity: None,
            short_lived_until: None,
            cancellation: Cancellation::default(),
            holder: None,
            issuer: None,
            is_in_lock_group: false,
            context: Arc::default(),
        }
    }

    /// Returns the caller as a shard's log records it.
    pub fn principal(&self) -> Principal {
        let user = User {
            uid: self.uid,
            gid: self.gid,
            groups: self.groups.clone(),
            admin: self.is_admin_of_files(),
        };
        Principal {
            user,
            name: self.user.clone(),
            is_in_lock_group: self.is_in_lock_group,
            role: self.context.role.clone(),
            scope: self.scope(),
            facts: self.context.facts.clone(),
            time: self.context.time,
        }
    }

    /// Returns whether the caller has an administrator's rights to the files in its scope. A volume has,
    /// because its pods choose their uids. It is no administrator of anything else.
    pub fn is_admin_of_files(&self) -> bool {
        self.admin || self.attachment.is_some()
    }

    /// Returns the uid that the caller's client shows as its own. A volume is root.
    pub fn shown_uid(&self) -> Uid {
        self.attachment.as_ref().map_or(self.uid, |_| ADMIN_UID)
    }

    /// Returns the restriction of the caller's credential; `None`: it is a user's certificate.
    pub fn scope(&self) -> Option<Scope> {
        if let Some(attachment) = &self.attachment {
            return Some(Scope {
                prefix: attachment.dir.clone(),
                actions: if attachment.is_read_only {
                    KeyActions::READ_ONLY
                } else {
                    VOLUME_ACTIONS
                },
                policy: None,
            });
        }
        let Some(key) = &self.key else {
            return self.context.anonymous_scope.clone();
        };
        Some(Scope {
            prefix: key.scope.prefix.clone(),
            actions: key.scope.actions,
            policy: self.session_policy.clone(),
        })
    }

    /// Describes the caller's read of these paths, for the check against write delegations.
    pub fn reads<'p>(&self, paths: impl IntoIterator<Item = &'p DfsPath>, depth: Depth) -> Access {
        let live = paths.into_iter().filter(|path| !path.is_snapshot_path());
        Access {
            paths: live.cloned().collect(),
            depth,
            kind: AccessKind::ClientRead(self.principal(), self.holder),
        }
    }

    /// Ensures that the caller is an administrator. `what` names the action for the error message.
    ///
    /// # Errors
    /// `denied` for all other callers.
    pub fn ensure_admin(&self, what: &str) -> Result<()> {
        if self.admin {
            return Ok(());
        }
        let error = Error::new(Code::Denied, format!("only an administrator may {what}"));
        Err(error.hint("use an administrator's identity"))
    }

    /// Fails with `denied` for a credential that soon expires. It must not get one that lasts longer.
    pub fn ensure_lasting(&self, what: &str) -> Result<()> {
        if self.short_lived_until.is_none() {
            return Ok(());
        }
        let why = format!("a session or a sign-in through a provider cannot {what}");
        Err(Error::new(Code::Denied, why).hint("use a local administrator's identity"))
    }
}

/// Converts a local failure, such as a disk error, to `unavailable`, so that the client tries
/// another node.
pub(crate) fn local_failure_as_unavailable(error: Error) -> Error {
    match error.code {
        // A failure with a reason is the shard's verdict, which every node would repeat.
        Code::Failed if error.reason.is_none() => Error {
            code: Code::Unavailable,
            ..error
        },
        _ => error,
    }
}
