//! The name range workload. Started by the run. One task divides the directories of the other
//! workloads, whose invariants must hold as before. Another changes a directory of its own while it
//! splits and merges the ranges. Its invariant is `ranges`:
//!
//! 1. A listing has each name once and in order, and `stat` counts them all.
//! 2. Of an `rmdir` and a concurrent create, at most one succeeds.

use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::recorder::Recorder;
use dfs_client::{Client, ListOptions, OpIds, Removal, admin};
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, Kind, Name, Precondition, ReadLevel, Replacement};
use dfs_proto::EntryInfo;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;

/// The longest pauses between two steps of each task.
const PAUSE_MAX_MS: u64 = 400;
const DIVIDE_PAUSE_MAX_MS: u64 = 3_000;
/// The ranges that a task adds, because each shard slows the simulation.
const RANGES_MAX: usize = 3;
const FOREIGN_RANGES_MAX: usize = 6;
const IDS: &OpIds = &OpIds::Automatic;

/// Only some runs with shards have it, because a divided directory cannot be merged.
pub fn is_enabled(seed: u64) -> bool {
    seed % 5 < 3
}

/// Divides the directories of the other workloads at random names, and merges some ranges again.
pub async fn divide(admin: Client, recorder: Recorder, seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let mut ranges = Vec::new();
    while !recorder.is_stopping() {
        pause(rng, &recorder, DIVIDE_PAUSE_MAX_MS).await;
        // Errors are expected: the directory may be locked, moved or divided there already.
        if rng.random_range(0..FOREIGN_RANGES_MAX) < ranges.len() {
            let chosen = rng.random_range(0..ranges.len());
            let (path, at): (DfsPath, Name) = Clone::clone(&ranges[chosen]);
            recorder.trace(format_args!("merging the range of {path} at {at}"));
            let request = admin::MergeRange {
                path,
                at,
                require_empty: false,
            };
            if admin.admin().call(request).await.is_ok() {
                recorder.checked("merged ranges of other workloads");
                ranges.swap_remove(chosen);
            }
        } else if let Some((path, at)) = random_entry(&admin, rng).await {
            recorder.trace(format_args!("dividing {path} at {at}"));
            if admin
                .admin()
                .call(admin::SplitRange {
                    path: path.clone(),
                    at: at.clone(),
                })
                .await
                .is_ok()
            {
                recorder.checked("divided directories");
                ranges.push((path, at));
            }
        }
    }
}

async fn random_entry(admin: &Client, rng: &mut StdRng) -> Option<(DfsPath, Name)> {
    let mut dir = DfsPath::root();
    loop {
        let (name, info) = list(admin, &dir, 100).await.ok()?.into_iter().choose(rng)?;
        if info.kind() != Kind::Dir || rng.random_ratio(1, if dir.is_root() { 10 } else { 3 }) {
            return Some((dir, name));
        }
        dir = dir.join(&name).ok()?;
    }
}

async fn list(admin: &Client, dir: &DfsPath, limit: u32) -> Result<Vec<(Name, EntryInfo)>> {
    let options = ListOptions::default();
    let mut all: Vec<(Name, EntryInfo)> = Vec::new();
    loop {
        let after = all.last().map(|(name, _)| name);
        let page = admin
            .fs()
            .list_page(dir, after, limit, None, &options)
            .await?;
        let page = page.expect("a request without a tag gets a page");
        all.extend(page.entries);
        if !page.more {
            return Ok(all);
        }
    }
}

/// Works on one directory after another until the run stops. Any failure ends the work on a
/// directory, because its names may then be unknown.
pub async fn work(admin: Client, recorder: Recorder, seed: u64) {
    let rng = &mut StdRng::seed_from_u64(seed);
    while !recorder.is_stopping() {
        let mut dir = DividedDir {
            admin: &admin,
            recorder: &recorder,
            path: path(&format!("/ranges{}", rng.random::<u32>())),
            names: BTreeSet::new(),
        };
        if let Err(error) = dir.work(rng).await
            && !recorder.is_excused(&error)
        {
            recorder.violation(format!("ranges: {:?} {error}", error.code));
        }
        pause(rng, &recorder, DIVIDE_PAUSE_MAX_MS).await;
    }
}

/// A directory that only one task changes, and the names that it must have.
struct DividedDir<'a> {
    admin: &'a Client,
    recorder: &'a Recorder,
    path: DfsPath,
    names: BTreeSet<Name>,
}

impl DividedDir<'_> {
    async fn work(&mut self, rng: &mut StdRng) -> Result<()> {
        let client = self.admin;
        let recorder = self.recorder;
        client.fs().mkdir(&self.path, 0o755, false, IDS).await?;
        let mut ranges = 0;
        while !recorder.is_stopping() && !rng.random_ratio(1, 30) {
            let path = self.path.clone();
            let at = random_name(rng);
            let choice = rng.random_range(0..4);
            let change_boundary = async {
                if choice == 0 && ranges < RANGES_MAX {
                    let split = client.admin().call(admin::SplitRange { path, at }).await;
                    ranges += usize::from(split.is_ok());
                } else if choice == 1
                    && client
                        .admin()
                        .call(admin::MergeRange {
                            path,
                            at,
                            require_empty: false,
                        })
                        .await
                        .is_ok()
                {
                    recorder.checked("merged ranges");
                    ranges = ranges.saturating_sub(1);
                }
            };
            tokio::join!(change_boundary, self.change_and_check(rng)).1?;
            pause(rng, recorder, PAUSE_MAX_MS).await;
        }
        self.race_rmdir(rng).await
    }

    async fn change_and_check(&mut self, rng: &mut StdRng) -> Result<()> {
        let fs = self.admin.fs();
        let [name, other] = [(); 2].map(|()| random_name(rng));
        let at = self.path.join(&name)?;
        if !self.names.remove(&name) {
            fs.mkdir(&at, 0o755, false, IDS).await?;
            self.names.insert(name);
        } else if other != name && rng.random() && self.names.insert(other.clone()) {
            fs.rename(&at, &self.path.join(&other)?, Replacement::Never, IDS)
                .await?;
        } else {
            fs.remove_tree(&at, true, IDS, &|_| {}).await?;
        }
        let listed = list(self.admin, &self.path, 2).await?;
        let listed = Vec::from_iter(listed.into_iter().map(|(name, _)| name));
        let counted = match fs.stat(&self.path, ReadLevel::Linearizable).await? {
            EntryInfo::Dir(dir) => Some(dir.stats.entries as usize),
            _ => None,
        };
        if !listed.iter().eq(&self.names) || counted != Some(listed.len()) {
            let DividedDir { path, names, .. } = self;
            let text =
                format!("ranges: {path} has {names:?}, lists {listed:?}, counts {counted:?}");
            self.recorder.violation(text);
        }
        self.recorder.checked("ranges");
        Ok(())
    }

    async fn race_rmdir(&self, rng: &mut StdRng) -> Result<()> {
        let fs = self.admin.fs();
        for name in &self.names {
            fs.remove_tree(&self.path.join(name)?, true, IDS, &|_| {})
                .await?;
        }
        let new = self.path.join(&random_name(rng))?;
        let create = async {
            tokio::time::sleep(std::time::Duration::from_millis(rng.random_range(0..40))).await;
            fs.mkdir(&new, 0o755, false, IDS).await
        };
        match tokio::join!(
            fs.remove(&self.path, Removal::EmptyDir, Precondition::Any, IDS),
            create
        ) {
            (Ok(_), Ok(_)) => self
                .recorder
                .violation(format!("ranges: rmdir has removed {new}")),
            (Err(error), _) if error.code != Code::NotEmpty => return Err(error),
            (_, Err(error)) if error.code != Code::NotFound => return Err(error),
            _ => self.recorder.checked("removals of divided directories"),
        }
        Ok(())
    }
}

fn random_name(rng: &mut StdRng) -> Name {
    Name::parse(&rng.random_range('a'..='h').to_string()).expect("a letter is a valid name")
}
