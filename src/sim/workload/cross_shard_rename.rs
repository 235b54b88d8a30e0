//! The cross-shard-rename workload: moves files and small directories between directories that
//! become shards. Only one client moves each item, so it knows the current location. Under any
//! fault, the item must be complete at that location and nowhere else. Started by the run, and
//! checked again at its end.

use crate::harness::config::{CHUNK_BYTES, INLINE_BYTES};
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{Client, OpIds, PutOptions, admin};
use dfs_core::error::{Code, Error};
use dfs_core::types::{DfsPath, ReadLevel, Replacement};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// Number of directories that items move between.
const PARENT_DIRS: usize = 3;
/// The longest pause between two steps.
const PAUSE_MAX_MS: u64 = 300;
/// The longest pause during the quiet phase.
pub const SLOW_PAUSE_MAX_MS: u64 = 6_000;
/// Most checks that run concurrently with one rename.
const CHECKS_PER_RENAME: u32 = 12;
/// One in this many steps splits off a shard.
const SPLIT_ONE_IN: u32 = 8;

/// All items of the workload. Clones share state.
#[derive(Clone, Default)]
pub struct RenameItems(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    all: Vec<RenameItem>,
    /// Number of successful renames.
    renames: usize,
}

/// A file, or a directory with two files.
#[derive(Clone, Debug)]
pub struct RenameItem {
    pub name: String,
    /// Its files, by path relative to its name.
    pub files: Vec<(&'static str, Bytes)>,
    /// Its creation was acknowledged.
    pub created: bool,
}

impl RenameItems {
    pub fn all(&self) -> Vec<RenameItem> {
        self.0.lock().all.clone()
    }

    /// Adds an item that is not created yet. Returns its number and the item.
    fn add(&self, rng: &mut StdRng) -> (usize, RenameItem) {
        let all = &mut self.0.lock().all;
        let number = all.len();
        let mut content = |len: u64| {
            let len = rng.random_range(1..=len) as usize;
            Bytes::from(format!("{number:<len$}"))
        };
        let files = match number % 2 {
            0 => vec![("", content(3 * CHUNK_BYTES))],
            _ => vec![
                ("/small", content(INLINE_BYTES)),
                ("/in/large", content(2 * CHUNK_BYTES)),
            ],
        };
        let new = RenameItem {
            name: format!("t{number}"),
            files,
            created: false,
        };
        all.push(new.clone());
        (number, new)
    }

    fn mark_created(&self, number: usize) {
        self.0.lock().all[number].created = true;
    }

    fn record_rename(&self) {
        self.0.lock().renames += 1;
    }

    pub fn renames(&self) -> usize {
        self.0.lock().renames
    }
}

/// Returns the directories that items move between.
pub fn parent_dirs() -> [DfsPath; PARENT_DIRS] {
    [0, 1, 2].map(|dir| path(&format!("/way{dir}")))
}

pub fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).expect("the path consists of valid names")
}

/// Creates and moves one item after another until the run stops.
pub async fn work(client: Client, recorder: Recorder, all: RenameItems, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    for dir in parent_dirs() {
        let ids = &OpIds::Automatic;
        while client.fs().mkdir(&dir, 0o755, true, ids).await.is_err() {
            if recorder.is_stopping() {
                return;
            }
            pause(&mut rng, &recorder, PAUSE_MAX_MS).await;
        }
    }
    while !recorder.is_stopping() {
        let (number, item) = all.add(&mut rng);
        let from = rng.random_range(0..PARENT_DIRS);
        if put(&client, &parent_dirs()[from], &item).await.is_ok() {
            all.mark_created(number);
            rename_loop(&client, &recorder, &all, &mut rng, from, &item.name).await;
        }
        pause(&mut rng, &recorder, PAUSE_MAX_MS).await;
    }
}

async fn put(client: &Client, dir: &DfsPath, item: &RenameItem) -> Result<(), Error> {
    let ids = &OpIds::Automatic;
    for (below, bytes) in &item.files {
        let to = path(&format!("{dir}/{}{below}", item.name));
        let parent = to.parent().expect("the path has a parent");
        client.fs().mkdir(&parent, 0o755, true, ids).await?;
        let options = PutOptions::default();
        client
            .files()
            .put_bytes(bytes.clone(), &to, &options)
            .await?;
    }
    Ok(())
}

/// Sleeps for up to `longest_ms`, or longer in the quiet phase.
pub async fn pause(rng: &mut StdRng, recorder: &Recorder, longest_ms: u64) {
    let longest = if recorder.is_slow() {
        SLOW_PAUSE_MAX_MS
    } else {
        longest_ms
    };
    let pause = rng.random_range(0..longest);
    tokio::time::sleep(Duration::from_millis(pause)).await;
}

/// Runs a rename while checking that it is atomic: once the source is gone, the destination must
/// exist. It reads from followers, which must wait for intents as the leader does.
pub async fn check_atomic_rename<T>(
    client: &Client,
    recorder: &Recorder,
    from: &DfsPath,
    to: &DfsPath,
    moving: impl Future<Output = T>,
) -> T {
    let is_missing = async |at: &DfsPath| {
        let found = client.fs().stat(at, ReadLevel::Follower).await;
        found.is_err_and(|error| error.code == Code::NotFound)
    };
    let watching = async {
        for _ in 0..CHECKS_PER_RENAME {
            if is_missing(from).await {
                if is_missing(to).await {
                    recorder.violation(format!("for a moment neither {from} nor {to} existed"));
                }
                return;
            }
        }
    };
    futures::future::join(moving, watching).await.0
}

/// Moves an item until an outcome is unknown. That rename may still take effect, so the location is
/// unknown too.
async fn rename_loop(
    client: &Client,
    recorder: &Recorder,
    all: &RenameItems,
    rng: &mut StdRng,
    start: usize,
    name: &str,
) {
    let dirs = parent_dirs();
    let mut at = start;
    let path_in_dir = |dir: usize| path(&format!("{}/{name}", dirs[dir]));
    while !recorder.is_stopping() {
        if rng.random_ratio(1, SPLIT_ONE_IN) {
            // Split the parent, and the item too if it is a directory. Ignore errors: they may
            // already be shards.
            for at in [dirs[at].clone(), path_in_dir(at)] {
                let _ = client.admin().call(admin::SplitShard(at)).await;
            }
        }
        let next = (at + rng.random_range(1..PARENT_DIRS)) % PARENT_DIRS;
        let from = path_in_dir(at);
        let to = path_in_dir(next);
        let ids = &OpIds::Automatic;
        let moving = client.fs().rename(&from, &to, Replacement::Never, ids);
        let failure = match check_atomic_rename(client, recorder, &from, &to, moving).await {
            Ok(_) => {
                at = next;
                all.record_rename();
                None
            }
            Err(error) if error.may_have_happened => return,
            Err(error) => Some(error),
        };
        let impossible = [Code::NotFound, Code::Exists, Code::Conflict];
        if let Some(error) = failure.filter(|error| impossible.contains(&error.code)) {
            recorder.violation(format!("{from} was not moved to {to}: {error}"));
        }
        for (dir, shown) in dirs.iter().enumerate() {
            let exists = match client
                .fs()
                .stat(&path_in_dir(dir), ReadLevel::Linearizable)
                .await
            {
                Ok(_) => true,
                Err(error) if error.code == Code::NotFound => false,
                Err(_) => continue,
            };
            if exists != (dir == at) {
                let text = format!(
                    "{name} exists in {shown}: {exists}; it should be in {}",
                    dirs[at]
                );
                recorder.violation(text);
            }
        }
        pause(rng, recorder, PAUSE_MAX_MS).await;
    }
}
