//! Pure: admits the kinds of request that an access key may send. The shards decide its paths and
//! actions, like all other access.

use crate::caller::Caller;
use crate::rpc::volume_scope;
use dfs_core::error::{AccessReason, Code, Error, Reason, Result};
use dfs_core::types::KeyAction;
use dfs_proto::{ClientRequest, KeyAccess, KeyScope, RequestHeader};

/// Checks that the caller's key or attachment, if there is one, may send a request.
///
/// # Errors
/// `denied`, also if the header names a key that the sender may not act for.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn ensure_in_scope(
    caller: &Caller,
    header: &RequestHeader,
    request: &ClientRequest,
) -> Result<()> {
    if let Some(attachment) = &caller.attachment {
        volume_scope::ensure_allowed(attachment, request)?;
    }
    let scope = match (&caller.key, &header.key) {
        (Some(key), _) => &key.scope,
        (None, None) => return Ok(()),
        (None, Some(_)) => {
            let why = "only a node may act for an access key";
            return Err(Error::new(Code::Denied, why));
        }
    };
    match request.facts().access {
        // This keeps it from adding to a shard's log, and from using up its user's keys.
        KeyAccess::Write | KeyAccess::WriteAll if scope.actions.is_read_only() => {
            Err(denied("the access key is read-only"))
        }
        KeyAccess::Read | KeyAccess::Write => Ok(()),
        KeyAccess::ReadAll | KeyAccess::WriteAll if caller.session_policy.is_some() => {
            Err(Reason::from(AccessReason::SessionPolicy).into())
        }
        KeyAccess::ReadAll => ensure_everywhere(scope, KeyAction::List),
        KeyAccess::WriteAll => ensure_everywhere(scope, KeyAction::Settings),
        KeyAccess::Never(what) => {
            let error = Error::new(Code::Denied, format!("an access key cannot {what}"));
            Err(error.hint("run the `dfs` command with an identity"))
        }
    }
}

fn ensure_everywhere(scope: &KeyScope, action: KeyAction) -> Result<()> {
    if !scope.prefix.is_root() {
        return Err(denied(format!(
            "the access key is limited to {}",
            scope.prefix
        )));
    }
    if !scope.actions.contains(action) {
        return Err(Reason::from(AccessReason::NotInScope(action)).into());
    }
    Ok(())
}

fn denied(why: impl Into<String>) -> Error {
    Error::new(Code::Denied, why).hint("use another key, or an identity")
}
