//! The state of the snapshot workload, which outlives its clients: every tree that each writer has
//! had, and what is known about each snapshot.

use crate::checker::moments::{Moment, NEVER, TimedState, have_common_moment, periods_of};
use crate::workload::cross_shard_rename::path;
use bytes::Bytes;
use dfs_client::SnapshotReport;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, DfsPath, Name};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// The directory whose snapshots are checked.
pub const VOLUME: &str = "/volume";
/// The directory to which entries leave the volume, and from which they enter it.
pub const OUTSIDE: &str = "/outside";
/// The extended attribute that the writers set.
pub const XATTR: &str = "user.note";

pub type SharedModel = Arc<Mutex<SnapshotModel>>;
/// Entries by their live paths.
pub type ModelTree = BTreeMap<DfsPath, ModelEntry>;
/// What the model does not predict about each entry: its id, version and times.
pub type Stamps = BTreeMap<DfsPath, String>;

#[derive(Clone, PartialEq, Eq)]
pub struct ModelEntry {
    pub mode: u16,
    /// `None` for a directory.
    pub content: Option<Bytes>,
    pub xattr: Option<Bytes>,
}

impl fmt::Debug for ModelEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let brief = |bytes: &Bytes| (bytes.len(), ChunkHash::of(bytes).0[0]);
        let content = self.content.as_ref().map(brief);
        write!(f, "{:o} {content:?} {:?}", self.mode, self.xattr)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existence {
    Present,
    Absent,
    /// Its creation or removal has an unknown outcome.
    Unknown,
}

/// A snapshot that a client has tried to create.
#[derive(Clone)]
pub struct ModelSnapshot {
    /// Its index in [`SnapshotModel::snapshots`].
    pub number: usize,
    /// [`VOLUME`] or `/`.
    pub dir: DfsPath,
    pub name: Name,
    pub existence: Existence,
    invoked: Moment,
    completed: Moment,
    /// The entries and bytes that its creation has reported for the volume.
    totals: Option<(u64, u64)>,
    first_read: Option<(ModelTree, Stamps)>,
}

impl ModelSnapshot {
    pub fn path(&self) -> DfsPath {
        self.dir.snapshot(&self.name).expect("the path is short")
    }

    /// Returns where the snapshot shows a live path of the volume.
    pub fn path_of(&self, live: &DfsPath) -> DfsPath {
        let below = &live.as_str()[self.dir.as_str().len()..];
        path(&format!("{}/{below}", self.path()))
    }
}

#[derive(Default)]
pub struct SnapshotModel {
    now: Moment,
    /// The history of each writer. The names of writer 3 start with `w3-`.
    writers: Vec<Vec<TimedState<ModelTree>>>,
    pub snapshots: Vec<ModelSnapshot>,
}

impl SnapshotModel {
    fn tick(&mut self) -> Moment {
        self.now += 1;
        self.now
    }

    /// Adds a writer that has no entries yet, and returns its number.
    pub fn add_writer(&mut self) -> usize {
        self.writers.push(vec![TimedState {
            state: ModelTree::new(),
            invoked: 0,
            completed: 0,
        }]);
        self.writers.len() - 1
    }

    /// Records the invocation of the change that leads to `tree`.
    pub fn begin_change(&mut self, writer: usize, tree: &ModelTree) {
        let invoked = self.tick();
        let mut state = tree.clone();
        state.retain(|at, _| at.as_str().starts_with(VOLUME));
        self.writers[writer].push(TimedState {
            state,
            invoked,
            completed: NEVER,
        });
    }

    /// Records that the writer's latest change has been applied, or never will be.
    pub fn end_change(&mut self, writer: usize, is_applied: bool) {
        let completed = self.tick();
        let latest = self.writers[writer].pop().filter(|_| is_applied);
        self.writers[writer].extend(latest.map(|it| TimedState { completed, ..it }));
    }

    pub fn begin_snapshot(&mut self, dir: DfsPath) -> ModelSnapshot {
        let number = self.snapshots.len();
        let snapshot = ModelSnapshot {
            number,
            dir,
            name: Name::parse(&format!("s{number}")).expect("it is a name"),
            existence: Existence::Unknown,
            invoked: self.tick(),
            completed: NEVER,
            totals: None,
            first_read: None,
        };
        self.snapshots.push(snapshot.clone());
        snapshot
    }

    pub fn end_snapshot(&mut self, number: usize, result: &Result<SnapshotReport>) {
        let now = self.tick();
        let snapshot = &mut self.snapshots[number];
        match result {
            Ok(report) => {
                let attrs = report.snapshot.attrs;
                snapshot.existence = Existence::Present;
                snapshot.completed = now;
                snapshot.totals = (!snapshot.dir.is_root()).then_some((attrs.entries, attrs.bytes));
            }
            Err(error) if error.may_have_happened => {}
            Err(_) => snapshot.existence = Existence::Absent,
        }
    }

    /// Records a complete read of a snapshot, and returns what is wrong with it.
    pub fn check_read(&mut self, number: usize, read: (ModelTree, Stamps)) -> Option<String> {
        let snapshot = &mut self.snapshots[number];
        let first = snapshot.first_read.get_or_insert_with(|| read.clone());
        if *first != read {
            return Some(format!("it has changed from {first:?} to {read:?}"));
        }
        let (tree, _) = read;
        let mut periods = vec![vec![snapshot.invoked..=snapshot.completed]];
        for (writer, history) in self.writers.iter().enumerate() {
            let prefix = format!("{VOLUME}/w{writer}-");
            let mut own = tree.clone();
            own.retain(|at, _| at.as_str().starts_with(&prefix));
            periods.push(periods_of(history, |state| *state == own));
        }
        if !have_common_moment(&periods) {
            return Some(format!(
                "it shows no single moment (its call, then each writer: {periods:?}): {tree:?}"
            ));
        }
        let contents = tree.values().filter_map(|entry| entry.content.as_ref());
        let bytes: usize = contents.map(Bytes::len).sum();
        let totals = (tree.len() as u64, bytes as u64);
        let wrong = snapshot.totals.filter(|reported| *reported != totals)?;
        Some(format!(
            "its entries and bytes are {totals:?}, not {wrong:?}"
        ))
    }
}
