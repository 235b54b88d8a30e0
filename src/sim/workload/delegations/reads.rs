//! Reads under read delegations. Each client changes one new tree after another, because a recall
//! ends the delegations of a tree for longer than a run lasts. After each change, all holders of the
//! tree read the name at once, even those that are cut off.

use super::calls;
use crate::checker::history::{
    Entry, NAMES, NameId, ObservedFile, Operation, Outcome, PutCondition, Replace, Response, Tag,
    UNHASHED, half_of,
};
use crate::harness::config::INLINE_BYTES;
use crate::workload::cross_shard_rename::{path, pause};
use crate::workload::files::etag;
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{Client, EntryInfo, OpIds, Removal};
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{ChunkHash, DfsPath, FileInfo, Precondition, ReadLevel};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

pub const TOP: &str = "/cached";
pub const HITS: &str = "cached reads";
pub const RECALLS: &str = "recalled read delegations";

/// The steps in which a tree is changed by its first holder, and then those without delegations.
const OWN_STEPS: usize = 4;
const PLAIN_STEPS: usize = 2;
/// The longest pause between two steps, and between two trees.
const STEP_PAUSE_MAX_MS: u64 = 300;
const TREE_PAUSE_MAX_MS: u64 = 2_000;
/// Long enough for a holder to return an unused delegation.
const IDLE_PAUSE: Duration = Duration::from_millis(3_500);
/// How often a holder looks for jobs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What the clients share. Clones share state.
#[derive(Clone)]
pub struct Reads {
    recorder: Recorder,
    is_sharded: bool,
    /// For the holder of each client.
    jobs: Arc<Mutex<BTreeMap<usize, Vec<Job>>>>,
    /// The histories whose trees may have left their paths, so that `not_found` says nothing.
    gone: Arc<Mutex<BTreeSet<u32>>>,
}

/// What a holder is to do in the tree of a history.
enum Job {
    Acquire(u32),
    Read(u32, Operation),
}

/// One client's view of the tree of a history.
#[derive(Clone)]
struct Tree<'a> {
    reads: &'a Reads,
    client: &'a Client,
    number: usize,
    history: u32,
    /// The directory above the delegated one.
    top: String,
}

impl Reads {
    pub fn new(recorder: Recorder, is_sharded: bool) -> Reads {
        Reads {
            recorder,
            is_sharded,
            jobs: Arc::default(),
            gone: Arc::default(),
        }
    }

    /// Works until the faults end.
    pub async fn work(self, number: usize, plain: Client, seed: u64) {
        let holder = calls::holder(&plain, TOP, false);
        let rng = &mut StdRng::seed_from_u64(seed);
        let change_trees = async {
            while !self.recorder.is_stopping() && !self.recorder.is_slow() {
                let tree = self.tree(&holder, number, self.recorder.new_history());
                if let Err(error) = tree.work(&plain, rng).await
                    && !self.recorder.is_excused(&error)
                {
                    self.recorder.violation(format!("delegations: {error}"));
                }
                pause(rng, &self.recorder, TREE_PAUSE_MAX_MS).await;
            }
        };
        tokio::join!(self.serve(number, &holder), change_trees);
    }

    /// Runs the jobs of a holder concurrently, so that one without a reply delays no cached read.
    async fn serve(&self, number: usize, holder: &Client) {
        let run = |job| async move {
            match job {
                Job::Acquire(history) => self.tree(holder, number, history).acquire().await,
                Job::Read(history, op) => {
                    self.tree(holder, number, history)
                        .run(op, Bytes::new())
                        .await
                }
            }
        };
        let mut running = FuturesUnordered::new();
        let mut recalls = 0;
        while !running.is_empty() || !self.recorder.is_stopping() && !self.recorder.is_slow() {
            running.extend(
                self.jobs
                    .lock()
                    .entry(number)
                    .or_default()
                    .drain(..)
                    .map(run),
            );
            tokio::select! {
                biased;
                Some(()) = running.next() => {}
                () = sleep(POLL_INTERVAL) => {}
            }
            if holder.delegations().stats().recalls > recalls {
                recalls += 1;
                self.recorder.checked(RECALLS);
            }
        }
    }

    fn submit(&self, holders: &[usize], mut job: impl FnMut() -> Job) {
        for holder in holders {
            self.jobs.lock().entry(*holder).or_default().push(job());
        }
    }

    fn tree<'a>(&'a self, client: &'a Client, number: usize, history: u32) -> Tree<'a> {
        Tree {
            reads: self,
            client,
            number,
            history,
            top: format!("{TOP}/{history}"),
        }
    }
}

impl Tree<'_> {
    fn half(&self, half: u8) -> DfsPath {
        path(&format!("{}/d/{half}", self.top))
    }

    fn at(&self, name: NameId) -> DfsPath {
        path(&format!(
            "{}/{}",
            self.half(half_of(name)),
            NAMES[usize::from(name)]
        ))
    }

    async fn work(&self, plain: &Client, rng: &mut StdRng) -> Result<()> {
        let Reads {
            recorder,
            jobs,
            gone,
            is_sharded,
        } = self.reads;
        for half in [0, 1].map(|half| self.half(half)) {
            plain
                .fs()
                .mkdir(&half, 0o755, true, &OpIds::Automatic)
                .await?;
        }
        let mut holders = Vec::from_iter(jobs.lock().keys().copied());
        holders.retain(|it| *it != self.number && rng.random());
        self.reads.submit(&holders, || Job::Acquire(self.history));
        holders.push(self.number);
        self.acquire().await;
        for _ in 0..OWN_STEPS {
            pause(rng, recorder, STEP_PAUSE_MAX_MS).await;
            tokio::join!(
                self.change(&holders, rng.random()),
                self.change(&holders, rng.random())
            );
        }
        let mut other = Tree {
            client: plain,
            ..self.clone()
        };
        match rng.random_range(0..8) {
            0 => sleep(IDLE_PAUSE).await,
            1 | 2 => {
                gone.lock().insert(self.history);
                other.top += "-moved";
                let mover = if rng.random() { plain } else { self.client };
                calls::change(mover, calls::rename(path(&self.top), path(&other.top))).await?;
            }
            3 if *is_sharded => calls::reshard(plain, &path(&self.top), rng.random()).await,
            _ => {}
        }
        for _ in 0..PLAIN_STEPS {
            other.change(&holders, rng.random()).await;
            pause(rng, recorder, STEP_PAUSE_MAX_MS).await;
        }
        gone.lock().insert(self.history);
        // The entries would cause automatic splits.
        calls::change(plain, calls::remove(path(&other.top), Removal::Tree))
            .await
            .ok();
        Ok(())
    }

    /// Asks for a delegation, and fills the cache. The first request may be for a declined ancestor.
    async fn acquire(&self) {
        for _ in 0..2 {
            calls::ask_to_read(self.client, &format!("{}/d", self.top)).await;
            sleep(10 * POLL_INTERVAL).await;
        }
        for name in [0, 2] {
            self.run(Operation::Stat { name }, Bytes::new()).await;
        }
    }

    /// Changes a name. This client's holder reads it meanwhile, and all `holders` read it afterwards.
    async fn change(&self, holders: &[usize], seed: u64) {
        let rng = &mut StdRng::seed_from_u64(seed);
        let count = NAMES.len() as NameId;
        let name = rng.random_range(0..count);
        let len = rng.random_range(8..INLINE_BYTES * 5 / 4);
        let (content, bytes) = self.reads.recorder.new_content(len as usize);
        let put = |condition| Operation::Put {
            name,
            content,
            condition,
        };
        let found = self.client.fs().stat_without_ranges(&self.at(name)).await;
        let op = match (found, rng.random_range(0..6)) {
            (Err(_), 0) => Operation::Mkdir { name },
            (Err(_), _) => put(PutCondition::Absent),
            (Ok(_), 0 | 1) => Operation::Rename {
                from: name,
                to: (name + rng.random_range(1..count)) % count,
                replace: Replace::Posix,
            },
            (Ok(EntryInfo::File(_)), 2) => Operation::Remove { name, tag: None },
            (Ok(EntryInfo::File(file)), _) => put(PutCondition::Matches(Tag {
                id: file.attrs.id.0,
                version: file.version.0,
            })),
            (Ok(_), _) => Operation::Rmdir { name },
        };
        let reads = [
            Operation::Get { name },
            Operation::Stat { name },
            Operation::List {
                half: half_of(name),
            },
        ];
        let mut read = || Job::Read(self.history, reads[rng.random_range(0..reads.len())]);
        self.reads.submit(&[self.number], &mut read);
        self.run(op, bytes).await;
        self.reads.submit(holders, read);
    }

    /// Executes an operation and records its outcome.
    async fn run(&self, op: Operation, content: Bytes) {
        let recorder = &self.reads.recorder;
        let began = recorder.now();
        let is_gone = || self.reads.gone.lock().contains(&self.history);
        let pending = recorder.invoke(self.number, self.history, op);
        let outcome = match self.execute(op, content).await {
            Ok(response) => Outcome::Responded(response),
            Err(error) if error.is(Reason::StalePath) => Outcome::NotDone,
            Err(error) if error.code == Code::NotFound && is_gone() => Outcome::NotDone,
            Err(error) => recorder.classify_error(op, &error),
        };
        if recorder.now() == began && matches!(outcome, Outcome::Responded(_)) {
            recorder.checked(HITS);
        }
        recorder.complete(pending, outcome);
    }

    async fn execute(&self, op: Operation, content: Bytes) -> Result<Response> {
        let change = match op {
            Operation::Put {
                name, condition, ..
            } => {
                let precondition = match condition {
                    PutCondition::Matches(tag) => Precondition::Matches(etag(tag)),
                    _ => Precondition::Absent,
                };
                let output = calls::change(
                    self.client,
                    calls::put(self.at(name), precondition, content),
                )
                .await?;
                return Ok(Response::Wrote {
                    id: output.etag.id.0,
                    version: output.etag.version.0,
                });
            }
            Operation::Remove { name, .. } => calls::remove(self.at(name), Removal::File),
            Operation::Rmdir { name } => calls::remove(self.at(name), Removal::EmptyDir),
            Operation::Mkdir { name } => calls::mkdir(self.at(name)),
            Operation::Rename { from, to, .. } => calls::rename(self.at(from), self.at(to)),
            read => return self.read(read).await,
        };
        calls::change(self.client, change).await?;
        Ok(Response::Done)
    }

    async fn read(&self, op: Operation) -> Result<Response> {
        let fs = self.client.fs();
        let observed = |file: &FileInfo, content| {
            Entry::File(ObservedFile {
                id: file.attrs.id.0,
                version: file.version.0,
                content,
            })
        };
        let entry = |info: &EntryInfo| match info {
            EntryInfo::File(file) => observed(file, UNHASHED),
            _ => Entry::Dir,
        };
        Ok(match op {
            Operation::Stat { name } => {
                Response::Entry(entry(&fs.stat_without_ranges(&self.at(name)).await?))
            }
            Operation::Get { name } => {
                let (file, bytes) =
                    calls::read(self.client, &self.at(name), ReadLevel::Linearizable).await?;
                let content =
                    self.reads
                        .recorder
                        .content_of(ChunkHash::of(&bytes), file.size, "open");
                Response::Entry(observed(&file, content))
            }
            Operation::List { half } => {
                let page = fs
                    .list_cached(&self.half(half), None, NAMES.len() as u32)
                    .await?;
                let number =
                    |name: &str| NAMES.iter().position(|it| *it == name).unwrap() as NameId;
                let entries = page.unwrap().entries.into_iter();
                Response::Listing(
                    entries
                        .map(|(name, info)| (number(name.as_str()), entry(&info)))
                        .collect(),
                )
            }
            _ => unreachable!("this workload has no {op:?}"),
        })
    }
}
