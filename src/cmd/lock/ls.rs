//! `dfs lock ls`: lists locks, locked ranges and delegations.

use crate::args::paths;
use crate::output::error::Outcome;
use crate::output::table::Table;
use crate::support::context::Context;
use dfs_core::config::units::human_duration;
use dfs_core::types::DfsPath;
use dfs_json::{ListedLockJson, LocksJson};
use std::num::NonZeroUsize;
use std::time::Duration;

const EXAMPLES: &str = "\
# Who holds locks below /jobs?
dfs lock ls /jobs";

/// List the locks at and below a path
///
/// The kinds are `name` and `entries` for the locks of `dfs lock`, `range` for fcntl and flock on a
/// mount, and `delegation` for a tree that a mount caches. An ordinary user sees the locks on names
/// that the user could list, and no delegation of another user. Tokens are never shown.
#[derive(clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Stop after finding N locks
    #[arg(long, value_name = "N", default_value = "10000")]
    limit: NonZeroUsize,
    /// Remote name, file or directory
    #[arg(value_name = "PATH", default_value = "/", value_parser = paths::remote())]
    path: String,
}

pub async fn run(args: &Args, cx: &Context) -> Outcome {
    let path = DfsPath::parse(&args.path)?;
    let limit = args.limit.get();
    let client = cx.connect().await?;
    let now = cx.env.clock.wall();
    let leases = client.locks().list(&path, limit.saturating_add(1)).await?;
    let names = client.fs().all_account_names().await?;
    let locks = leases
        .iter()
        .map(|(path, lease)| ListedLockJson::new(path, lease, &names, now));
    let document = LocksJson {
        path: &path,
        locks: locks.take(limit).collect(),
        truncated: leases.len() > limit,
    };
    if cx.json() {
        return cx.out.json(&document);
    }
    let mut table = Table::new(&["KIND", "MODE", "BYTES", "HOLDER", "EXPIRES IN", "PATH"]);
    for (lock, (_, lease)) in document.locks.into_iter().zip(&leases) {
        let [start, end] =
            [lock.start, lock.end].map(|it| it.map_or(String::new(), |it| it.to_string()));
        table.row(vec![
            lock.kind.into(),
            lock.mode.into(),
            format!("{start}-{end}"),
            lock.holder,
            human_duration(Duration::from_millis(lease.remaining_ms)),
            lock.path.to_string(),
        ]);
    }
    cx.out.text(table)?;
    if document.truncated {
        cx.advise("there are more locks; name a deeper path, or raise --limit")?;
    }
    Ok(())
}
