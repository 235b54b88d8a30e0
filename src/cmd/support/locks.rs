//! Looks up the locks that `dfs stat` shows.

use crate::output::lock::ShownLock;
use crate::support::context::Context;
use dfs_client::{AccountNames, Client, EntryInfo, LockScope};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ReadLevel};

/// Returns the lock on each path: that on a directory's entries, or else that on the name. `infos`
/// has the result of a stat for each.
pub async fn locks_on(
    (cx, client): (&Context, &Client),
    names: &mut AccountNames,
    (paths, infos): (&[DfsPath], &[Result<EntryInfo>]),
    level: ReadLevel,
) -> Result<Vec<Option<ShownLock>>> {
    let (mut indices, mut asked) = (Vec::new(), Vec::new());
    for (index, (path, info)) in paths.iter().zip(infos).enumerate() {
        let name = (!path.is_root()).then_some(LockScope::Name);
        let entries = matches!(info, Ok(EntryInfo::Dir(_))).then_some(LockScope::Entries);
        for scope in entries.into_iter().chain(name) {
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
