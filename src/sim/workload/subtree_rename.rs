//! The subtree-rename workload: renames, removes and restores directories that contain shards, and
//! changes their modes and policies. Only one client changes each subtree, so it knows the current
//! name. Under any fault, the entire subtree must be under that name and no other. Started by the
//! run, and checked again at its end.

use crate::harness::config::{CHUNK_BYTES, INLINE_BYTES};
use crate::workload::cross_shard_rename::{SLOW_PAUSE_MAX_MS, check_atomic_rename, path};
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{Client, OpIds, PutOptions, admin};
use dfs_core::error::{Code, Error};
use dfs_core::types::{DfsPath, Policy, Precondition, ReadLevel, Replacement};
use dfs_proto::{AttrChanges, Removal};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// Most subtrees per client process. A client starts another when it no longer knows the state of
/// the last.
const SUBTREES_MAX: usize = 2;
/// The longest pause between two steps.
const PAUSE_MAX_MS: u64 = 800;
/// One in this many steps removes the subtree and restores it.
const REMOVE_ONE_IN: u32 = 5;
/// The directories of a subtree that may become shards, including its root. The names are
/// stored on the simulated disks, so changing them changes what a seed does.
const SHARD_DIRS: [&str; 3] = ["", "/room", "/room/closet"];

/// All subtrees that were started. Clones share state.
#[derive(Clone, Default)]
pub struct Subtrees(Arc<Mutex<Vec<Subtree>>>);

#[derive(Clone, Debug)]
pub struct Subtree {
    number: usize,
    /// Its files, by relative path.
    pub files: Vec<(&'static str, Bytes)>,
    /// The subtree is known to exist.
    pub exists: bool,
    changes: usize,
}

impl Subtree {
    /// Returns the two names that the subtree alternates between.
    pub fn names(&self) -> [DfsPath; 2] {
        ["old", "new"].map(|name| path(&format!("/{name}{}", self.number)))
    }
}

impl Subtrees {
    pub fn all(&self) -> Vec<Subtree> {
        self.0.lock().clone()
    }

    fn set_exists(&self, subtree: &Subtree, exists: bool) {
        self.0.lock()[subtree.number].exists = exists;
    }

    /// Returns the total number of renames and of remove-and-restore cycles.
    pub fn changes(&self) -> usize {
        self.0.lock().iter().map(|subtree| subtree.changes).sum()
    }

    fn record_change(&self, subtree: &Subtree) {
        self.0.lock()[subtree.number].changes += 1;
    }

    fn add(&self) -> Subtree {
        let all = &mut self.0.lock();
        let number = all.len();
        let content = |len: u64| Bytes::from(format!("{number:<len$}", len = len as usize));
        let subtree = Subtree {
            number,
            files: vec![
                ("/room/small", content(INLINE_BYTES)),
                ("/room/closet/large", content(2 * CHUNK_BYTES)),
            ],
            exists: false,
            changes: 0,
        };
        all.push(subtree.clone());
        subtree
    }
}

/// Creates subtrees and renames them until the run stops.
pub async fn work(client: Client, recorder: Recorder, all: Subtrees, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    for _ in 0..SUBTREES_MAX {
        let subtree = all.add();
        if build(&client, &subtree).await.is_err() {
            continue;
        }
        all.set_exists(&subtree, true);
        rename_loop(&client, &recorder, &all, &mut rng, &subtree).await;
    }
}

async fn build(client: &Client, subtree: &Subtree) -> Result<(), Error> {
    let ids = &OpIds::Automatic;
    let [at, _] = subtree.names();
    client
        .fs()
        .mkdir(&path(&format!("{at}{}", SHARD_DIRS[2])), 0o755, true, ids)
        .await?;
    for (below, bytes) in &subtree.files {
        let to = path(&format!("{at}{below}"));
        let options = PutOptions::default();
        client
            .files()
            .put_bytes(bytes.clone(), &to, &options)
            .await?;
    }
    Ok(())
}

/// Renames a subtree back and forth until an outcome is unknown.
async fn rename_loop(
    client: &Client,
    recorder: &Recorder,
    all: &Subtrees,
    rng: &mut StdRng,
    subtree: &Subtree,
) {
    let names = subtree.names();
    let mut current = 0;
    while !recorder.is_stopping() {
        if let Some(dir) = SHARD_DIRS.get(rng.random_range(0..6)) {
            // Ignore errors: it may already be a shard.
            let split = admin::SplitShard(path(&format!("{}{dir}", names[current])));
            let _ = client.admin().call(split).await;
        }
        if rng.random() {
            change_inherited(client, recorder, rng, &names[current]).await;
        }
        if rng.random_ratio(1, REMOVE_ONE_IN) {
            all.set_exists(subtree, false);
            if !remove_and_restore(client, recorder, &names[current], subtree).await {
                return;
            }
            all.set_exists(subtree, true);
            all.record_change(subtree);
        }
        let from = &names[current];
        let to = &names[1 - current];
        let ids = &OpIds::Automatic;
        let renaming = client.fs().rename(from, to, Replacement::Never, ids);
        match check_atomic_rename(client, recorder, from, to, renaming).await {
            Ok(_) => {
                current = 1 - current;
                all.record_change(subtree);
            }
            Err(error) if error.may_have_happened => return,
            Err(error) => {
                let impossible = [Code::NotFound, Code::Exists, Code::Conflict];
                if impossible.contains(&error.code) {
                    recorder.violation(format!("{from} was not renamed to {to}: {error}"));
                }
            }
        }
        for (index, name) in names.iter().enumerate() {
            for (below, _) in &subtree.files {
                let at = path(&format!("{name}{below}"));
                let exists = match client.fs().stat(&at, ReadLevel::Linearizable).await {
                    Ok(_) => true,
                    Err(error) if error.code == Code::NotFound => false,
                    Err(_) => continue,
                };
                if exists != (index == current) {
                    let text = format!(
                        "{at} exists: {exists}; the subtree should be at {}",
                        names[current]
                    );
                    recorder.violation(text);
                }
            }
        }
        let longest = if recorder.is_slow() {
            SLOW_PAUSE_MAX_MS
        } else {
            PAUSE_MAX_MS
        };
        let pause = rng.random_range(0..longest);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}

/// Changes what the shards of a subtree inherit. A new policy must be in effect below at once.
async fn change_inherited(client: &Client, recorder: &Recorder, rng: &mut StdRng, top: &DfsPath) {
    let dir = path(&format!("{top}{}", SHARD_DIRS[rng.random_range(0..2)]));
    let ids = &OpIds::Automatic;
    if rng.random() {
        // Ignore the result: the `links` invariant holds either way.
        let mode = AttrChanges::mode(0o700 | rng.random_range(0..0o100));
        let _ = client.fs().set_attrs(&dir, mode, ids).await;
        return;
    }
    let policy = Policy {
        keep_for_ms: Some(rng.random::<u32>().into()),
        ..Policy::default()
    };
    let deepest = path(&format!("{top}{}", SHARD_DIRS[2]));
    if client
        .fs()
        .set_policy(&dir, policy, true, ids)
        .await
        .is_ok()
        && let Ok(seen) = client
            .fs()
            .policies(&deepest, ReadLevel::Linearizable)
            .await
        && !seen.contains(&(dir.clone(), policy))
    {
        recorder.violation(format!(
            "{deepest} does not inherit the new policy of {dir}"
        ));
    }
}

/// Removes a subtree and restores it. Returns false if it may be gone.
async fn remove_and_restore(
    client: &Client,
    recorder: &Recorder,
    name: &DfsPath,
    subtree: &Subtree,
) -> bool {
    let ids = &OpIds::Automatic;
    let removed = client
        .fs()
        .remove(name, Removal::Tree, Precondition::Any, ids);
    match removed.await {
        Ok(_) => {}
        Err(error) => return !error.may_have_happened,
    }
    for (below, _) in &subtree.files {
        let at = path(&format!("{name}{below}"));
        if client.fs().stat(&at, ReadLevel::Linearizable).await.is_ok() {
            recorder.violation(format!("{at} exists after {name} was removed"));
        }
    }
    while !recorder.is_stopping() {
        match client.fs().undelete(name, ids).await {
            Ok(_) => return true,
            // The grace period may have expired.
            Err(error) if error.may_have_happened || error.code == Code::NotFound => return false,
            Err(_) => {}
        }
    }
    false
}
