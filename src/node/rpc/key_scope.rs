//! Pure: keeps a caller with an access key within the key's scope. The permissions of the key's
//! user are checked later, as for any caller.

use crate::caller::Caller;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::DfsPath;
use dfs_proto::{Address, ClientRequest, KeyAccess, KeyScope, Op, RequestHeader, RequestPaths};

/// Checks that the caller's key, if there is one, may send a request.
///
/// # Errors
/// `denied`, also if the header names a key that the sender may not act for.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn ensure_in_scope(
    caller: &Caller,
    header: &RequestHeader,
    request: &ClientRequest,
) -> Result<()> {
    let scope = match (&caller.key, &header.key) {
        (Some(key), _) => &key.scope,
        (None, None) => return Ok(()),
        (None, Some(_)) => {
            let why = "only a node may act for an access key";
            return Err(Error::new(Code::Denied, why));
        }
    };
    let facts = request.facts();
    match facts.access {
        KeyAccess::Read => {}
        KeyAccess::Write => ensure_writable(scope)?,
        KeyAccess::ReadAll => ensure_no_prefix(scope)?,
        KeyAccess::WriteAll => {
            ensure_writable(scope)?;
            ensure_no_prefix(scope)?;
        }
        KeyAccess::Never(what) => {
            let error = Error::new(Code::Denied, format!("an access key cannot {what}"));
            return Err(error.hint("run the `dfs` command with an identity"));
        }
    }
    let check = |path: &DfsPath| ensure_in_prefix(scope, path);
    match facts.paths {
        RequestPaths::None => Ok(()),
        RequestPaths::Entry(path) => check(path),
        RequestPaths::Dir(path) => check(&path),
        RequestPaths::Entries(paths) => paths.iter().try_for_each(check),
        RequestPaths::Files(files) => files.iter().try_for_each(|(path, _)| check(path)),
        RequestPaths::Locks(locks) => locks.iter().try_for_each(|(path, _)| check(path)),
        RequestPaths::Ops(_, ops) => ops.iter().try_for_each(|op| ensure_op_in_prefix(scope, op)),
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
    if scope.actions.is_read_only() {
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
