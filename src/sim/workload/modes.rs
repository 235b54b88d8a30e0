//! The mode workload: an administrator closes and opens a directory while the directories below it
//! are split off and merged. Each acknowledged change must hold at once for an ordinary user, who
//! reads and writes at the bottom. Started by the run.

use crate::harness::config::USER;
use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::edits::toggle_shard;
use crate::workload::recorder::Recorder;
use dfs_client::{AttrChanges, Client, OpIds, admin};
use dfs_core::error::{Reason, Result};
use dfs_core::types::ReadLevel;
use dfs_proto::NewUser;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The longest pause between two steps.
const PAUSE_MAX_MS: u64 = 1_500;
/// One in this many steps splits off or merges a directory.
const RESHARD_ONE_IN: u32 = 3;
const IDS: &OpIds = &OpIds::Automatic;

/// Creates the ordinary user.
pub async fn prepare(admin: &Client) -> Result<()> {
    let user = NewUser {
        name: USER.to_owned(),
        uid: None,
        groups: Vec::new(),
    };
    admin.admin().call(admin::AddUser(user)).await.map(drop)
}

/// Works on one tree after another until the run stops. Any failure ends the work on a tree,
/// because its modes may then be unknown.
pub async fn work(admin: Client, user: Client, recorder: Recorder, seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    while !recorder.is_stopping() {
        if let Err(error) = work_on_tree(&admin, &user, &recorder, rng).await
            && !recorder.is_excused(&error)
        {
            recorder.violation(format!("modes: {:?} {error}", error.code));
        }
        pause(rng, &recorder, PAUSE_MAX_MS).await;
    }
}

async fn work_on_tree(
    admin: &Client,
    user: &Client,
    recorder: &Recorder,
    rng: &mut StdRng,
) -> Result<()> {
    let top = format!("/modes{}", rng.random::<u32>());
    let dirs = ["", "/a", "/a/b", "/a/b/c"].map(|below| path(&format!("{top}{below}")));
    for dir in &dirs[..3] {
        admin.fs().mkdir(dir, 0o777, false, IDS).await?;
    }
    toggle_shard(admin, &dirs[2]).await;
    while !recorder.is_stopping() {
        if rng.random_ratio(1, RESHARD_ONE_IN) {
            toggle_shard(admin, &dirs[rng.random_range(1..3)]).await;
        }
        let dir = &dirs[rng.random_range(0..2)];
        for (mode, is_open) in [(0o700, false), (0o777, true)] {
            admin
                .fs()
                .set_attrs(dir, AttrChanges::mode(mode), IDS)
                .await?;
            let done = match rng.random_range(0..3) {
                0 => user.fs().mkdir(&dirs[3], 0o755, true, IDS).await.map(drop),
                1 => user
                    .fs()
                    .stat(&dirs[2], ReadLevel::Follower)
                    .await
                    .map(drop),
                _ => user
                    .fs()
                    .stat(&dirs[2], ReadLevel::Linearizable)
                    .await
                    .map(drop),
            };
            let is_allowed = match done {
                Err(e) if matches!(e.reason, Some(Reason::NoSearchPermission { .. })) => false,
                done => done.map(|()| true)?,
            };
            if is_allowed != is_open {
                let text = format!("modes: {dir} has mode {mode:o}; access allowed: {is_allowed}");
                recorder.violation(text);
            }
            recorder.checked("modes");
        }
        pause(rng, recorder, PAUSE_MAX_MS).await;
    }
    Ok(())
}
