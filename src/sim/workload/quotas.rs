//! The quota workload: fills a directory up to its limit on entries, and keeps changing it there.
//! Started by the run. Its invariant is `quotas`:
//!
//! 1. While the directory is in one shard, a create succeeds exactly if it stays within the limit.
//! 2. A removal and a rename below the quota are never rejected by it.
//! 3. A rename into it happens entirely or not at all, also if a create takes the last entry between
//!    its prepare and its commit.
//!
//! The ordinary user has a quota too, so that every shard counts its owners during all workloads. The
//! invariants `health` and `replicas` then check those counters, with the old versions, markers and
//! uploads in them. The removals here exceed the limit, so their trash is evicted meanwhile.

use crate::harness::config::USER;
use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::edits::toggle_shard;
use crate::workload::recorder::Recorder;
use dfs_client::{Client, Op, OpIds, QuotaSubject, Removal};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Precondition, QuotaChange, Replacement};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The entries that fit in the two subdirectories.
const ITEMS_MAX: usize = 3;
/// The longest pause between two steps.
const PAUSE_MAX_MS: u64 = 1_000;
const IDS: &OpIds = &OpIds::Automatic;

/// Gives the ordinary user a quota that no workload reaches.
pub async fn prepare(admin: &Client) -> Result<()> {
    limit_entries(admin, QuotaSubject::User(USER.to_owned()), 1 << 30).await
}

/// Works on one tree after another until the run stops. Any failure ends the work on a tree,
/// because its usage may then be unknown.
pub async fn work(admin: Client, recorder: Recorder, is_sharded: bool, seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    while !recorder.is_stopping() {
        if let Err(error) = work_on_tree(&admin, &recorder, is_sharded, rng).await
            && (error.exceeds_quota() || !recorder.is_excused(&error))
        {
            recorder.violation(format!("quotas: {:?} {error}", error.code));
        }
        pause(rng, &recorder, PAUSE_MAX_MS).await;
    }
}

async fn work_on_tree(
    admin: &Client,
    recorder: &Recorder,
    is_sharded: bool,
    rng: &mut StdRng,
) -> Result<()> {
    let top = format!("/quotas{}", rng.random::<u32>());
    let fs = admin.fs();
    let [limited, left, right] = ["q", "q/a", "q/b"].map(|below| path(&format!("{top}/{below}")));
    fs.mkdir(&left, 0o755, true, IDS).await?;
    fs.mkdir(&right, 0o755, true, IDS).await?;
    limit_entries(
        admin,
        QuotaSubject::Dir(limited.clone()),
        ITEMS_MAX as u64 + 2,
    )
    .await?;
    if is_sharded {
        toggle_shard(admin, &limited).await;
    }
    let mut items = Vec::new();
    while !recorder.is_stopping() {
        let [name, other] = [(); 2].map(|()| rng.random::<u64>());
        let new = path(&format!(
            "{}/{name}",
            [&left, &right][rng.random_range(0..2)]
        ));
        let rename = |from, to| {
            fs.change(
                Op::Rename {
                    from,
                    to,
                    replace: Replacement::Never,
                    posix: None,
                },
                IDS,
            )
        };
        let remove = |path| {
            let precondition = Precondition::Any;
            fs.change(
                Op::Remove {
                    path,
                    what: Removal::Tree,
                    precondition,
                    purge: false,
                    posix: None,
                },
                IDS,
            )
        };
        match rng.random_range(0..10) {
            0..3 if !items.is_empty() => drop(remove(items.remove(0)).await?),
            3 | 4 if !items.is_empty() => {
                rename(items.remove(0), new.clone()).await?;
                items.push(new);
            }
            5 if is_sharded => {
                toggle_shard(admin, &right).await;
            }
            6 | 7 => {
                let [from, to] =
                    [top.as_str(), left.as_str()].map(|dir| path(&format!("{dir}/{other}")));
                fs.mkdir(&from, 0o755, false, IDS).await?;
                let create = async {
                    tokio::time::sleep(std::time::Duration::from_millis(name % 100)).await;
                    fs.mkdir(&new, 0o755, false, IDS).await
                };
                let (moved, created) = tokio::join!(rename(from.clone(), to.clone()), create);
                items.extend(is_accepted(created)?.then_some(new));
                if is_accepted(moved)? {
                    items.push(to);
                } else {
                    remove(from).await?;
                }
            }
            _ => {
                let was_exact = is_in_one_shard(admin, &limited).await?;
                let is_created = is_accepted(fs.mkdir(&new, 0o755, false, IDS).await)?;
                let count = items.len();
                let is_exact = was_exact && is_in_one_shard(admin, &limited).await?;
                if is_exact && is_created != (count < ITEMS_MAX) {
                    recorder.violation(format!(
                        "quotas: {limited} has {count} items; created: {is_created}"
                    ));
                }
                items.extend(is_created.then_some(new));
            }
        }
        recorder.checked("quotas");
        pause(rng, recorder, PAUSE_MAX_MS).await;
    }
    Ok(())
}

/// Asks the cluster, which also splits and merges on its own.
async fn is_in_one_shard(admin: &Client, dir: &DfsPath) -> Result<bool> {
    let quotas = admin.fs().quotas(dir).await?;
    Ok(quotas.iter().all(|quota| quota.is_exact))
}

async fn limit_entries(admin: &Client, subject: QuotaSubject, limit: u64) -> Result<()> {
    let change = QuotaChange {
        bytes: None,
        entries: Some(Some(limit)),
    };
    admin.fs().set_quota(subject, change, IDS).await.map(drop)
}

fn is_accepted<T>(result: Result<T>) -> Result<bool> {
    match result {
        Err(error) if error.exceeds_quota() && !error.may_have_happened => Ok(false),
        result => result.map(|_| true),
    }
}
