//! Pure: keeps a caller with an access key within the key's scope. The permissions of the key's
//! user are checked later, as for any caller.
//!
//! A request that names a ticket, a proof or an upload instead of a path passes. The holder of a
//! key never sees those: a gateway obtains them by an earlier request, whose path was checked.

use dfs_core::config::cluster::Setting;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::DfsPath;
use dfs_proto::ca::CaRequest;
use dfs_proto::space::SpaceRequest;
use dfs_proto::{AccountRequest, Address, AdminRequest, ClientRequest, KeyScope, LockQuery, Op};
use dfs_proto::{ControlRequest, TokenRole};

/// Checks that a key may send a request. A kind of request that is not listed needs a key without
/// a prefix that may write.
///
/// # Errors
/// `denied`.
pub(super) fn ensure_in_scope(scope: &KeyScope, request: &ClientRequest) -> Result<()> {
    match request {
        ClientRequest::Stat { path, .. }
        | ClientRequest::StatUnless { path, .. }
        | ClientRequest::List { path, .. }
        | ClientRequest::ListWithPosition { path, .. }
        | ClientRequest::Lifecycle { bucket: path }
        | ClientRequest::Xattrs { path, .. }
        | ClientRequest::Policy { path, .. }
        | ClientRequest::Snapshots { path }
        | ClientRequest::ShardRoots { path, .. }
        | ClientRequest::Versions { path, .. }
        | ClientRequest::StatVersion { path, .. }
        | ClientRequest::Deleted { path, .. } => ensure_in_prefix(scope, path),
        ClientRequest::Scan(request) | ClientRequest::ScanVersions { request, .. } => {
            ensure_in_prefix(scope, &request.top_dir())
        }
        ClientRequest::Find(request) => ensure_in_prefix(scope, &request.dir),
        ClientRequest::Watch(request) => ensure_in_prefix(scope, &request.scope.path),
        ClientRequest::Multipart(query) => ensure_in_prefix(scope, query.path()),
        ClientRequest::Space(SpaceRequest::Uploads { under, .. }) => ensure_in_prefix(scope, under),
        ClientRequest::Space(SpaceRequest::Quotas(path) | SpaceRequest::QuotasBelow { path, .. }) => {
            ensure_in_prefix(scope, path)
        }
        // A key with a prefix gets only the quota of its own user.
        ClientRequest::Space(SpaceRequest::UserQuotas(_)) => Ok(()),
        // A key with a prefix gets only the capacity.
        ClientRequest::Space(SpaceRequest::Report(_)) => Ok(()),
        ClientRequest::StatMany { paths, .. } => {
            (paths.iter()).try_for_each(|path| ensure_in_prefix(scope, path))
        }
        ClientRequest::Locks { paths, .. } => {
            (paths.iter()).try_for_each(|(path, _)| ensure_in_prefix(scope, path))
        }
        ClientRequest::Lock(LockQuery::Below { top, .. } | LockQuery::List { top, .. }) => {
            ensure_in_prefix(scope, top)
        }
        ClientRequest::Lock(LockQuery::Blocker(op)) => ensure_in_prefix(scope, op.path()),
        ClientRequest::Lock(LockQuery::Wait { op, .. } | LockQuery::Leave(op)) => {
            ensure_writable(scope).and_then(|()| ensure_in_prefix(scope, op.path()))
        }
        // It needs the secret id of a lease.
        ClientRequest::Lock(LockQuery::Locate { .. }) => ensure_writable(scope),
        ClientRequest::Resolve { files, .. } => {
            (files.iter()).try_for_each(|(path, _)| ensure_in_prefix(scope, path))
        }
        ClientRequest::Mutate { mutation, .. } => {
            ensure_writable(scope)?;
            (mutation.ops.iter()).try_for_each(|op| ensure_op_in_prefix(scope, op))
        }
        ClientRequest::UploadTicket(_)
        | ClientRequest::Known(_)
| ClientRequest::Staged { .. }
        | ClientRequest::Confirm { .. }
        | ClientRequest::OpStatus { .. } => ensure_writable(scope),
        ClientRequest::Hello { .. }
        | ClientRequest::Accounts
        | ClientRequest::Extents { .. }
        | ClientRequest::Pin { .. }
        | ClientRequest::RenewTicket(_)
        | ClientRequest::RenewRead(_)
        | ClientRequest::Routes(_)
        | ClientRequest::Replicas { .. }
        | ClientRequest::FindDir { .. }
        | ClientRequest::Owners { .. }
| ClientRequest::LocateChunks { .. }
        | ClientRequest::ReadCandidates { .. }
        // It is declined.
        | ClientRequest::Delegation(_)
        // The request inside is checked once it is decoded.
        | ClientRequest::ForShard { .. }
        | ClientRequest::Account(AccountRequest::WhoAmI) => Ok(()),
        // The root group rejects a wider key.
        ClientRequest::Account(AccountRequest::CreateKey(_)) => ensure_writable(scope),
        // It names the paths of all shards.
        ClientRequest::Retired | ClientRequest::ClusterStatus => ensure_no_prefix(scope),
        ClientRequest::Admin(AdminRequest::Events(_) | AdminRequest::ShardPage(_)) => ensure_no_prefix(scope),
        // `Auth::ensure_may_enroll` decides.
        ClientRequest::Admin(AdminRequest::CreateToken {
            role: TokenRole::User { admin: false, group: None, .. },
            ..
        }) => Ok(()),
        // A key must not widen its own rights.
        ClientRequest::Admin(AdminRequest::Control(ControlRequest::SetSetting { name, .. }))
            if name == Setting::HttpEnrollment.name() =>
        {
            let error = denied(format!("an access key cannot change `{name}`"));
            Err(error.hint("run `dfs config set` with an administrator's identity"))
        }
        ClientRequest::Admin(AdminRequest::Control(
            ControlRequest::Top(_) | ControlRequest::LoadHistory,
        )) => ensure_no_prefix(scope),
        ClientRequest::Admin(AdminRequest::Ca(request)) if *request != CaRequest::Show => {
            Err(denied("an access key cannot rotate the CA"))
        }
        // A certificate would outlive the key.
        ClientRequest::Renew { .. }
        | ClientRequest::Account(AccountRequest::Reissue(_))
        | ClientRequest::Admin(AdminRequest::CreateToken { .. } | AdminRequest::AddJoinSecret(_)) => {
            Err(denied("an access key cannot obtain a certificate or a token"))
        }
        _ => ensure_writable(scope).and_then(|()| ensure_no_prefix(scope)),
    }
}

fn ensure_op_in_prefix(scope: &KeyScope, op: &Op) -> Result<()> {
    let facts = op.facts();
    // An inode may be anywhere, but an upload was reserved by the path of the same name.
    if matches!(facts.address, Some(Address::Entry(_))) && !facts.is_continuation {
        ensure_no_prefix(scope)?;
    }
    facts
        .paths()
        .try_for_each(|path| ensure_in_prefix(scope, path))
}

fn ensure_in_prefix(scope: &KeyScope, path: &DfsPath) -> Result<()> {
    if path.is_at_or_below(&scope.prefix) {
        Ok(())
    } else {
        Err(outside_prefix(scope).at(path))
    }
}

fn ensure_no_prefix(scope: &KeyScope) -> Result<()> {
    if scope.prefix.is_root() {
        Ok(())
    } else {
        Err(outside_prefix(scope))
    }
}

fn ensure_writable(scope: &KeyScope) -> Result<()> {
    if scope.read_only {
        Err(denied("the access key is read-only"))
    } else {
        Ok(())
    }
}

fn outside_prefix(scope: &KeyScope) -> Error {
    denied(format!("the access key is limited to {}", scope.prefix))
}

fn denied(why: impl Into<String>) -> Error {
    Error::new(Code::Denied, why).hint("use another key, or an identity")
}
