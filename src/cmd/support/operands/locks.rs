//! Looks up the locks that errors name.

use crate::output::error::replace_hint;
use crate::support::context::Context;
use dfs_client::{Client, Held, LockScope};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::DfsPath;
use dfs_json::ShownLock;

/// If a lock below a directory has caused an error, adds its path and its holder.
pub async fn name_lock_below(cx: &Context, client: &Client, error: Error) -> Error {
    let dir = error
        .path
        .as_deref()
        .filter(|_| error.is(Reason::LockedBelow));
    let Some(Ok(dir)) = dir.map(DfsPath::parse) else {
        return error;
    };
    match Box::pin(hint_for_lock_below(cx, client, &dir)).await {
        Ok(hint) => replace_hint(error, &hint),
        Err(cause) => {
            tracing::debug!(%cause, "cannot find the lock below a directory");
            error
        }
    }
}

async fn hint_for_lock_below(cx: &Context, client: &Client, dir: &DfsPath) -> Result<String> {
    let Some((path, lock)) = client.locks().find_below(dir).await? else {
        let hint = "try again; if the lock is where you may not list, ask an administrator";
        return Ok(hint.to_owned());
    };
    let mut names = client.fs().account_names();
    let group = client.who_am_i().group.0;
    names.learn(client, lock.holder, group).await?;
    let scope = match lock.held {
        Held::Lock(scope) => scope,
        Held::Range(..) => LockScope::Name,
    };
    let lock = ShownLock::new(lock, scope, &names, cx.env.clock.wall());
    Ok(format!(
        "{path} is locked {lock}; ask its holder, or an administrator for `dfs unlock --force`"
    ))
}
