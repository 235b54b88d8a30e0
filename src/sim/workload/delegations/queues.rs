//! Write-behind. A holder changes the files of one new directory after another, and another client
//! lists them. Its invariant is `queues`:
//!
//! 1. The cluster always has a prefix of the holder's changes, which includes all before a flush. Only
//!    changes that follow a reported loss may break that.
//! 2. A linearizable or follower read sees every change that has returned, unless that is lost, or is
//!    replayed after a revocation.
//! 3. A holder that loses changes reports exactly those, with their contents.

use super::calls;
use crate::checker::history::NAMES;
use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{Client, EntryInfo, ListOptions, LostChanges, Op, OpIds, Removal};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, ETag, Precondition, ReadLevel};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::Arc;

pub const TOP: &str = "/queued";
pub const BATCHES: &str = "queued batches";
pub const RECALLS: &str = "recalled write delegations";

/// Changes of one directory. A recall ends them early, because none would be queued after it.
const CHANGES: usize = 40;
/// The longest pause between two changes, so that a batch has a few.
const CHANGE_PAUSE_MAX_MS: u64 = 50;
/// The longest pause between two directories, and between two listings.
const PAUSE_MAX_MS: u64 = 600;

/// The files of a directory. No two contents have the same size.
type Files = BTreeMap<DfsPath, (Bytes, ETag)>;

/// What the clients share. Clones share state.
#[derive(Clone)]
pub struct Queues {
    recorder: Recorder,
    is_sharded: bool,
    dirs: Arc<Mutex<Vec<Arc<Dir>>>>,
}

struct Dir {
    path: DfsPath,
    /// Its holder, while that is at work.
    holder: Mutex<Option<Client>>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    /// The files after each number of changes that the cluster may have.
    states: Vec<Files>,
    /// The number of changes that have returned.
    returned: usize,
    /// The number of those that the holder has called durable.
    durable: usize,
    /// The first change that a reader has missed although it had returned.
    missed: Option<usize>,
    /// Whether a change may have succeeded after others were lost.
    after_loss: bool,
}

impl Queues {
    pub fn new(recorder: Recorder, is_sharded: bool) -> Queues {
        Queues {
            recorder,
            is_sharded,
            dirs: Arc::default(),
        }
    }

    fn is_over(&self) -> bool {
        self.recorder.is_stopping() || self.recorder.is_slow()
    }

    fn violation(&self, dir: &Dir, text: String) {
        self.recorder
            .violation(format!("queues: {}: {text}", dir.path));
    }

    /// Changes directories until the faults end, each through a new holder.
    pub async fn work(self, client: Client, seed: u64) {
        let rng = &mut StdRng::seed_from_u64(seed);
        while !self.is_over() {
            let path = path(&format!("{TOP}/{}/d", rng.random::<u32>()));
            if client
                .fs()
                .mkdir(&path, 0o755, true, &OpIds::Automatic)
                .await
                .is_ok()
            {
                let history = Mutex::new(History {
                    states: vec![Files::new()],
                    ..History::default()
                });
                self.hold(
                    &client,
                    Arc::new(Dir {
                        path,
                        holder: Mutex::default(),
                        history,
                    }),
                    rng,
                )
                .await;
            }
            pause(rng, &self.recorder, PAUSE_MAX_MS).await;
        }
    }

    async fn hold(&self, client: &Client, dir: Arc<Dir>, rng: &mut StdRng) {
        let holder = calls::holder(client, dir.path.as_str(), true);
        calls::ask_to_write(&holder, dir.path.as_str()).await;
        *dir.holder.lock() = Some(holder.clone());
        self.dirs.lock().push(dir.clone());
        let changed = self.change(&holder, &dir, rng).await;
        let waits = rng.random_ratio(3, 4);
        let give_up = async {
            if waits {
                std::future::pending::<()>().await;
            }
        };
        holder.delegations().close(give_up).await;
        dir.holder.lock().take();
        let lost = holder.delegations().take_lost();
        let stats = holder.delegations().stats();
        (0..stats.batches).for_each(|_| self.recorder.checked(BATCHES));
        (0..stats.recalls).for_each(|_| self.recorder.checked(RECALLS));
        let history = &mut *dir.history.lock();
        let committed = history.returned - stats.lost_changes as usize;
        if !history.after_loss {
            history.durable = history.durable.max(committed);
            if let [lost] = &lost[..] {
                self.check_loss(&dir, history, lost);
            }
            history.after_loss = lost.len() > 1;
        }
        if let Some(missed) = history.missed.filter(|it| *it <= committed)
            && !history.after_loss
            && stats.replayed_changes == 0
        {
            self.violation(
                &dir,
                format!("a read has missed change {missed}, which was neither lost nor replayed"),
            );
        }
        if let Some(error) = lost
            .first()
            .map(|lost| lost.cause.clone())
            .or(changed.err())
            && !self.recorder.is_excused(&error)
            && !matches!(
                error.reason,
                Some(Reason::DelegationRevoked | Reason::WrongShard)
            )
        {
            self.violation(&dir, format!("a change failed: {error}"));
        }
    }

    async fn change(&self, holder: &Client, dir: &Dir, rng: &mut StdRng) -> Result<()> {
        let mut files = Files::new();
        for number in 1..=CHANGES {
            pause(rng, &self.recorder, CHANGE_PAUSE_MAX_MS).await;
            let stats = holder.delegations().stats();
            if self.is_over()
                || stats.lost_changes > 0
                || number > CHANGES / 4 && stats.write_held + stats.queued_changes == 0
            {
                break;
            }
            let op = self.next_change(dir, &mut files, number, rng);
            self.recorder
                .trace(format_args!("change {number} of {}", dir.path));
            dir.history.lock().states.push(files.clone());
            let written = files.get_mut(op.path().unwrap());
            // Only a system call is ever queued.
            let output = if rng.random_ratio(1, 16) {
                holder.fs().change_shared(op).await?
            } else {
                calls::change(holder, op).await?
            };
            if let Some((_, etag)) = written {
                if *etag == ETag::default() {
                    self.recorder.new_file(output.etag.id);
                }
                *etag = output.etag;
            }
            dir.history.lock().returned = number;
            dir.history.lock().after_loss = holder.delegations().stats().lost_changes > 0;
            if rng.random_ratio(1, 16) {
                holder.delegations().flush(&dir.path).await?;
                dir.history.lock().durable = number;
            }
        }
        Ok(())
    }

    /// Returns a valid operation, and applies it to `files`.
    fn next_change(&self, dir: &Dir, files: &mut Files, number: usize, rng: &mut StdRng) -> Op {
        let [file, other] = [(); 2].map(|()| {
            path(&format!(
                "{}/{}",
                dir.path,
                NAMES[rng.random_range(0..NAMES.len())]
            ))
        });
        // The last ones are too large to be inline.
        let (_, mut content) = self.recorder.new_content(32 * number);
        let Some((old, etag)) = files.remove(&file) else {
            files.insert(file.clone(), (content.clone(), ETag::default()));
            return calls::put(file, Precondition::Absent, content);
        };
        let op = match rng.random_range(0..4) {
            0 => return calls::remove(file, Removal::File),
            1 if other != file => {
                files.insert(other.clone(), (old, etag));
                return calls::rename(file, other);
            }
            2 => {
                let added = content.slice(old.len()..);
                content = [old, added.clone()].concat().into();
                calls::append(file.clone(), Precondition::Is(etag.id), added)
            }
            _ => calls::put(file.clone(), Precondition::Matches(etag), content.clone()),
        };
        files.insert(file, (content, etag));
        op
    }

    /// Checks rule 3.
    fn check_loss(&self, dir: &Dir, history: &mut History, lost: &LostChanges) {
        let committed = history.returned - lost.ops.len();
        let is_committed = |content| history.states[committed].values().any(|it| it.0 == content);
        let last = history.states[history.returned]
            .iter()
            .map(|(path, it)| (path, &it.0));
        let expected = BTreeMap::from_iter(last.filter(|it| !is_committed(it.1)));
        let reported = BTreeMap::from_iter(lost.files.iter().map(|it| (&it.path, &it.content)));
        if reported != expected {
            self.violation(
                dir,
                format!("{:?} are lost, not {:?}", expected.keys(), reported.keys()),
            );
        }
        if !lost.cause.may_have_happened {
            history.states.truncate(committed + 1);
        }
        self.recorder.checked("lost queues");
    }

    /// Lists the newest directory until the faults end. A stale read recalls nothing.
    pub async fn observe(self, admin: Client, seed: u64) {
        let rng = &mut StdRng::seed_from_u64(seed);
        while !self.is_over() {
            pause(rng, &self.recorder, PAUSE_MAX_MS).await;
            let Some(dir) = self.dirs.lock().last().cloned() else {
                continue;
            };
            let level = match rng.random_range(0..24) {
                0..3 => ReadLevel::Linearizable,
                3..6 => ReadLevel::Follower,
                6 if self.is_sharded => {
                    calls::reshard(&admin, &dir.path.parent().unwrap(), rng.random()).await;
                    ReadLevel::Linearizable
                }
                _ => ReadLevel::Stale,
            };
            let _ = self.check_listing(&admin, &dir, level).await;
        }
    }

    /// Checks rules 1 and 2, and returns the files that the listing shows.
    async fn check_listing(&self, client: &Client, dir: &Dir, level: ReadLevel) -> Result<Files> {
        let returned = dir.history.lock().returned;
        let durable = dir.history.lock().durable;
        let options = ListOptions {
            attrs: true,
            level,
            ..ListOptions::default()
        };
        let listing = client.fs().list(&dir.path, options).all().await?;
        let sizes = Vec::from_iter(
            listing
                .entries
                .iter()
                .filter_map(|(name, info)| match info {
                    EntryInfo::File(file) => Some((dir.path.join(name).ok()?, file.size as usize)),
                    _ => None,
                }),
        );
        let history = &mut *dir.history.lock();
        let is_listed = |files: &Files| {
            files
                .iter()
                .map(|(path, it)| (path.clone(), it.0.len()))
                .eq(sizes.clone())
        };
        let Some(seen) = history.states.iter().rposition(is_listed) else {
            let has_lost = |holder: &Client| holder.delegations().stats().lost_changes > 0;
            if !history.after_loss && !dir.holder.lock().as_ref().is_some_and(has_lost) {
                self.violation(dir, format!("no prefix of the changes gives {sizes:?}"));
            }
            return Ok(Files::new());
        };
        if seen < returned && level != ReadLevel::Stale {
            history.missed = Some(history.missed.unwrap_or(usize::MAX).min(seen + 1));
        }
        if seen < durable && level != ReadLevel::Stale {
            self.violation(dir, format!("a read has missed durable change {durable}"));
        }
        self.recorder.checked("prefixes of a queue");
        Ok(history.states[seen].clone())
    }

    /// Checks all directories with their contents, after the holder has stopped.
    pub async fn check_all(&self, client: &Client) {
        let dirs = self.dirs.lock().clone();
        for dir in dirs {
            if let Err(error) = self.check_contents(client, &dir).await {
                self.violation(&dir, format!("the last read failed: {error}"));
            }
        }
    }

    async fn check_contents(&self, client: &Client, dir: &Dir) -> Result<()> {
        let level = ReadLevel::Linearizable;
        for (file, (content, _)) in self.check_listing(client, dir, level).await? {
            if calls::read(client, &file, level).await?.1 != content {
                self.violation(dir, format!("{file} has another content"));
            }
        }
        Ok(())
    }
}
