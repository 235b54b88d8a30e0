//! The workload around a lost quorum. Clients move files and directories between shards, split and
//! merge them, and write new files, but never remove anything. So whichever of these changes a
//! recovery loses, every file from before must still be somewhere. Started by `disaster`.

use crate::harness::config::CHUNK_BYTES;
use crate::workload::cross_shard_rename::path;
use bytes::Bytes;
use dfs_client::{Client, OpIds, Overwrite, PutOptions, admin};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, ETag, Replacement};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::Duration;

/// Holds all that this workload changes.
pub const TOP: &str = "/witnesses";
/// The file in each directory that is overwritten.
pub const HOT: &str = "hot";
/// Number of directories. All but the first start as shards.
const DIRS: usize = 4;
/// Number of items, each with a task that moves it. The odd ones are directories.
pub const ITEMS: usize = 6;
/// Files that are written while the quorum is lost are shorter than this. They are inline, so no
/// survivor has their entry without their content.
pub const SMALL_MAX: usize = 500;
/// The longest pause between two steps of a task.
const PAUSE_MAX_MS: u64 = 200;

/// The ETags that clients were given. Clones share state.
#[derive(Clone, Default)]
pub struct Issued(pub Arc<Mutex<Vec<ETag>>>);

pub fn dirs() -> impl Iterator<Item = DfsPath> {
    (0..DIRS).map(dir)
}

fn dir(number: usize) -> DfsPath {
    path(&format!("{TOP}/{}", number % DIRS))
}

fn item_in(item: usize, number: usize) -> DfsPath {
    path(&format!("{}/item{item}", dir(number)))
}

/// Creates or overwrites a file, and its directory if necessary. A new version needs another `len`,
/// because a put of equal content changes nothing.
pub async fn write(client: &Client, to: &DfsPath, len: usize) -> Result<ETag> {
    let parent = to.parent().expect("the path has a parent");
    client
        .fs()
        .mkdir(&parent, 0o755, true, &OpIds::Automatic)
        .await?;
    let options = PutOptions {
        overwrite: Overwrite::Current,
        ..PutOptions::default()
    };
    let content = Bytes::from(format!("{:<len$}", to.as_str()));
    Ok(client.files().put_bytes(content, to, &options).await?.etag)
}

/// Creates the directories and the items.
pub async fn prepare(client: &Client) -> Result<()> {
    for number in 0..DIRS {
        write(client, &path(&format!("{}/{HOT}", dir(number))), 0).await?;
        if number > 0 {
            toggle_shard(client, dir(number), true).await;
        }
    }
    for item in 0..ITEMS {
        let below = ["", "/file"][item % 2];
        let file = path(&format!("{}{below}", item_in(item, item)));
        write(client, &file, item * CHUNK_BYTES as usize / 2).await?;
    }
    Ok(())
}

async fn toggle_shard(client: &Client, at: DfsPath, split: bool) {
    // Ignore errors: it may be so already, or the shard may have child shards.
    if split {
        let _ = client.admin().call(admin::SplitShard(at)).await;
    } else {
        let _ = client.admin().call(admin::MergeShard(at)).await;
    }
}

/// Moves one item and changes its surroundings, until a move has an unknown outcome.
pub async fn work(client: Client, issued: Issued, item: usize, seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut at = item;
    for step in 0.. {
        match rng.random_range(0..30) {
            0 => toggle_shard(&client, dir(at), rng.random()).await,
            1 => toggle_shard(&client, item_in(item, at), rng.random()).await,
            choice @ 2..10 => {
                let name = match choice % 2 {
                    0 => HOT.to_owned(),
                    _ => format!("new{item}-{step}"),
                };
                let to = path(&format!("{}/{name}", dir(at)));
                let written = write(&client, &to, rng.random_range(0..SMALL_MAX)).await;
                issued.0.lock().extend(written.ok());
            }
            _ => {
                let next = at + rng.random_range(1..DIRS);
                let from = item_in(item, at);
                let to = item_in(item, next);
                let moving = client
                    .fs()
                    .rename(&from, &to, Replacement::Never, &OpIds::Automatic);
                match moving.await {
                    Ok(_) => at = next,
                    Err(error) if error.may_have_happened => return,
                    Err(_) => {}
                }
            }
        }
        let pause = rng.random_range(0..PAUSE_MAX_MS);
        tokio::time::sleep(Duration::from_millis(pause)).await;
    }
}
