//! Looks up the locks that `dfs stat` shows, and those that errors name.

use crate::output::error::replace_hint;
use crate::output::lock::ShownLock;
use crate::support::context::Context;
use dfs_client::{AccountNames, Client, Held, LockScope};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, ReadLevel};

/// Returns the lock on each path: that on a directory's entries, or else that on the name. It asks
/// for both without knowing the kind of the entry, so that it can run beside the stat.
pub async fn locks_on(
    (cx, client): (&Context, &Client),
    names: &mut AccountNames,
    paths: &[DfsPath],
    level: ReadLevel,
) -> Result<Vec<Option<ShownLock>>> {
    let (mut indices, mut asked) = (Vec::new(), Vec::new());
    for (index, path) in paths.iter().enumerate() {
        let name = (!path.is_root()).then_some(LockScope::Name);
        for scope in [LockScope::Entries].into_iter().chain(name) {
            indices.push(index);
            asked.push((path.clone(), scope));
        }
    }
    let found = client.locks(&asked, level).await?;
    let (mut shown, now) = (vec![None; paths.len()], cx.env.clock.wall());
    for ((index, (_, scope)), lock) in indices.into_iter().zip(asked).zip(found) {
        if let (Some(lock), None) = (lock, &shown[index]) {
            // Any known group will do: only the user's name is needed.
            names
                .learn(client, lock.holder, client.who_am_i().group.0)
                .await?;
            shown[index] = Some(ShownLock::new(lock, scope, names, now));
        }
    }
    Ok(shown)
}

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
    let Some((path, lock)) = client.lock_below(dir).await? else {
        let hint = "try again; if the lock is where you may not list, ask an administrator";
        return Ok(hint.to_owned());
    };
    let (mut names, group) = (client.account_names(), client.who_am_i().group.0);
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
