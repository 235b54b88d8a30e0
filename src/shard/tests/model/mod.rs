//! Compares random histories (`steps`) with a simple model of a tree (`tree`).
//!
//! After each step the shard's records are checked, and the results and all visible state are
//! compared with the model. Each history is then replayed in a single write batch and in batches of
//! three commands, which must give the same records.

mod steps;
mod tree;

use crate::schema::command::{ApplyOutput, Command, MaintenanceTask};
use crate::schema::keys;
use crate::schema::quotas::{QuotaTask, QuotaUpdate};
use crate::state::write_batch::WriteBatch;
use crate::testing::{TestShard, ann, mkdir_all, set_quota, write};
use crate::{apply, read};
use dfs_core::types::{
    Content, DfsPath, ETag, Extent, FileId, Policy, Precondition, QuotaId, Replacement, UploadId,
};
use dfs_proto::{Body, Data, Effect, EntryInfo, EntryRef, Op, OpResult, Staged, Target, UploadRef};
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence::WithSource;
use std::collections::BTreeSet;
use steps::{PlannedOp, Step, any_step};
use tree::{Expected, Item, Model, Node, TRASH_MS, UPLOAD_TTL_MS, Version, bytes_of};

/// Returns a shard with few versions and short times, so that retention and expiry occur within a
/// history.
fn new_shard() -> TestShard {
    TestShard::new(Policy {
        keep_versions: Some(1),
        keep_for_ms: Some(20_000),
        trash_ms: Some(TRASH_MS),
        upload_ttl_ms: Some(UPLOAD_TTL_MS),
        ..Policy::default()
    })
}

struct Run {
    shard: TestShard,
    model: Model,
    history: Vec<(Command, ApplyOutput)>,
    /// The index in `history` of the last request.
    last_request: Option<usize>,
    /// What the operations have returned so far.
    etags: Vec<ETag>,
    /// The ids of all entries that were ever visible.
    ids: BTreeSet<FileId>,
}

impl Run {
    fn new() -> Run {
        Run {
            shard: new_shard(),
            model: Model::new(),
            history: Vec::new(),
            last_request: None,
            etags: vec![ETag::default()],
            ids: BTreeSet::new(),
        }
    }

    fn step(&mut self, step: &Step) {
        self.model.time = self.shard.time;
        match step.clone() {
            Step::Request(planned, atomic) => {
                let ops = planned.into_iter().map(|op| self.complete(op)).collect();
                self.request(ops, atomic);
            }
            Step::Upload(at, extents, commit) => self.upload(&at, extents, commit),
            Step::Purge(records) => drop(self.purge(records, false)),
            Step::PurgeNow(records) => {
                while self.purge(records, true) {}
                self.model.root.purge();
            }
            Step::SetQuota(Some(at), quota) => {
                self.request(vec![mkdir_all(at.as_str())], false);
                // Only an administrator removes or renames a directory with a quota.
                self.shard.user.user.admin = true;
                self.request(vec![set_quota(at.as_str(), quota)], false);
            }
            Step::SetQuota(None, limits) => {
                self.model.root.dir().unwrap().quota = limits;
                let update = QuotaUpdate {
                    id: QuotaId::User(ann().uid),
                    limits,
                    elsewhere: None,
                };
                self.run_tasks(vec![MaintenanceTask::Quotas(QuotaTask::Update(vec![
                    update,
                ]))]);
            }
            Step::Expire => self.expire(),
            Step::AdvanceTime(ms) => {
                self.shard.time += ms;
                self.run_tasks(Vec::new());
            }
            Step::Retry => {
                if let Some((command, applied)) =
                    self.last_request.map(|at| self.history[at].clone())
                {
                    let before = self.shard.visible();
                    assert_eq!(self.command(command), applied);
                    assert_eq!(self.shard.visible(), before);
                }
            }
        }
        compare(
            &self.shard,
            &DfsPath::root(),
            &mut self.model.root,
            &mut self.ids,
        );
    }

    fn command(&mut self, command: Command) -> ApplyOutput {
        let applied = self.shard.command(&command);
        self.history.push((command, applied.clone()));
        applied
    }

    fn run_tasks(&mut self, tasks: Vec<MaintenanceTask>) -> ApplyOutput {
        self.command(self.shard.proposal(Vec::new(), tasks))
    }

    fn send(&mut self, ops: Vec<Op>, atomic: bool) -> Vec<OpResult> {
        let mut request = self.shard.request(ops);
        request.mutation.atomic = atomic;
        self.last_request = Some(self.history.len());
        let command = self.shard.proposal(vec![request], Vec::new());
        self.command(command).requests.remove(0)
    }

    /// Sends a request to the shard and to the model, and compares the results.
    fn request(&mut self, ops: Vec<Op>, atomic: bool) -> Vec<OpResult> {
        let before = self.model.clone();
        let mut expected: Vec<Expected> = ops.iter().map(|op| self.model.apply(op)).collect();
        if let Some(first) = expected.iter().position(Result::is_err).filter(|_| atomic) {
            let cause = expected[first];
            expected.fill(Err(dfs_core::error::Reason::NotExecuted.code()));
            expected[first] = cause;
            self.model = before;
        }
        let results = self.send(ops.clone(), atomic);
        let code = |result: &OpResult| result.map(drop).map_err(|it| it.reason.code());
        let codes: Vec<Expected> = results.iter().map(code).collect();
        assert_eq!(codes, expected, "{ops:?} gave {results:?}");
        // In a longer request, an entry may come and go before the model learns its id.
        if let [Ok(output)] = results[..] {
            self.etags.push(output.etag);
        }
        results
    }

    /// Fills in the ETag or id of an operation's condition.
    fn complete(&self, PlannedOp { mut op, stale }: PlannedOp) -> Op {
        let etag_at =
            |at: Option<&DfsPath>| match (stale, read::stat(&self.shard.keyspace, at.unwrap())) {
                (None, Ok(EntryInfo::File(file))) => file.etag(),
                (None, Ok(dir)) => ETag {
                    id: dir.id(),
                    ..ETag::default()
                },
                (Some(index), _) => *index.get(&self.etags),
                (None, Err(_)) => ETag::default(),
            };
        let etag = etag_at(op.path());
        let precondition = match &mut op {
            Op::Write(write) => &mut write.precondition,
            Op::Remove { precondition, .. }
            | Op::SetAttrs { precondition, .. }
            | Op::Check { precondition, .. } => precondition,
            Op::Rename {
                to,
                replace: Replacement::Matching(etag),
                ..
            } => {
                *etag = etag_at(Some(to));
                return op;
            }
            _ => return op,
        };
        match precondition {
            Precondition::Matches(expected) => *expected = etag,
            Precondition::Is(id) => *id = etag.id,
            _ => {}
        }
        op
    }

    fn upload(&mut self, at: &DfsPath, extents: Vec<Extent>, commit: bool) {
        let id = UploadId([self.shard.seq as u8; 16]);
        let precondition = Precondition::Supersede;
        let reserve = Op::Reserve {
            path: at.clone(),
            upload: id,
            precondition,
            posix: None,
        };
        let reserved = self.request(vec![reserve], false)[0];
        let Ok(Effect::Reserved { dir, .. }) = reserved.map(|output| output.effect) else {
            return;
        };
        let name = at.name().unwrap();
        let entry = EntryRef { dir, name };
        let holes = extents.iter().filter(|it| matches!(it, Extent::Hole(_)));
        let staged = Some(Staged {
            upload: id,
            size: extents.iter().map(Extent::bytes).sum(),
            hole_bytes: holes.map(Extent::bytes).sum(),
        });
        let stage = Op::Stage {
            upload: UploadRef {
                entry: entry.clone(),
                id,
            },
            offset: 0,
            extents: extents.clone(),
        };

        let replace = |staged, extents| {
            let data = Data { staged, extents };
            write(
                at.as_str(),
                Body::Replace {
                    data,
                    hash: None,
                    checksum: None,
                },
                precondition,
            )
        };
        // Staging also fails if the write would exceed a quota.
        let mut written = self.model.clone();
        let bytes = staged.map_or(0, |it| it.size - it.hole_bytes);
        let expected = written
            .apply_ignoring_uploads(&replace(None, extents))
            .and_then(|()| self.model.stage(at, bytes));
        let result = self.send(vec![stage], false)[0];
        assert_eq!(result.map(drop).map_err(|it| it.reason.code()), expected);
        if !commit || expected.is_err() {
            return;
        }
        let free = written.place(at).unwrap().staged();
        let expected = self.model.accept(written, free);
        let mut op = replace(staged, Vec::new());
        if let Op::Write(write) = &mut op {
            write.target = Target::Entry(entry);
        }
        let result = self.send(vec![op], false)[0];
        assert_eq!(result.map(drop).map_err(|it| it.reason.code()), expected);
    }

    /// Returns whether more remains to be purged.
    fn purge(&mut self, records: u32, now: bool) -> bool {
        let rows = self.shard.keys(keys::DELETED);
        let purge = MaintenanceTask::Purge { rows, records, now };
        self.run_tasks(vec![purge]).tasks[0].more
    }

    fn expire(&mut self) {
        self.model.root.expire_uploads(self.shard.time);
        let entries = self.shard.keys(keys::ENTRIES).into_iter();
        let files =
            entries.map(|key| (keys::inode_of(&key).unwrap(), keys::name_of(&key).unwrap()));
        let rows = self.shard.keys(keys::RELEASED);
        let upto = self.shard.header().revision;
        self.run_tasks(vec![
            MaintenanceTask::DropUploads(self.shard.keys(keys::UPLOADS)),
            MaintenanceTask::DropVersions(files.collect()),
            MaintenanceTask::DropReleased { rows, records: 3 },
            MaintenanceTask::ReleaseEarly,
            MaintenanceTask::ExpireSessionSlots { slots: 1 },
            MaintenanceTask::TrimChanges { upto, rows: 3 },
        ]);
    }
}

/// Compares everything that the shard shows at and below a path with the model. An entry that is
/// new must have an id that no other has had, and keeps it from then on.
fn compare(shard: &TestShard, at: &DfsPath, node: &mut Node, ids: &mut BTreeSet<FileId>) {
    let view = &shard.keyspace;
    let info = shard.stat(at.as_str());
    let id = *node.id.get_or_insert_with(|| {
        assert!(ids.insert(info.id()), "{at} has a used id");
        info.id()
    });
    assert_eq!(
        (info.id(), info.attrs().unwrap().mode),
        (id, node.mode),
        "{at}"
    );
    assert_eq!(read::xattrs(view, at).unwrap(), node.xattrs, "{at}");
    match &mut node.item {
        Item::File(versions) => {
            let kept = read::versions(view, at).unwrap();
            assert_eq!(kept[0].version.0, versions.len() as u64, "{at}");
            for (file, expected) in kept.into_iter().zip(versions.iter().rev()) {
                let extents = shard.extents(at.as_str(), Some(file.version.0));
                let found = match file.content {
                    Content::Special(special) => Version::Special(special),
                    _ => Version::Regular(bytes_of(&extents)),
                };
                assert_eq!(found, *expected, "{at}");
            }
        }
        Item::Dir(dir) => {
            let names: Vec<String> = dir.entries.keys().map(ToString::to_string).collect();
            assert_eq!(shard.names(at.as_str()), names, "{at}");
            let listed = read::deleted(view, at).unwrap().into_iter();
            let listed: Vec<_> = listed
                .map(|row| (row.name, shard.time + row.left_ms))
                .collect();
            let trash = dir.trash.iter().filter(|row| row.due > shard.time);
            let trash: Vec<_> = trash.map(|row| (row.name.clone(), row.due)).collect();
            assert_eq!(listed, trash, "the trash of {at}");
            for (name, child) in &mut dir.entries {
                compare(shard, &at.join(name).unwrap(), child, ids);
            }
        }
    }
}

/// Applies a history in batches of `size`, and asserts that it has the same outputs, and that each
/// command costs as much as in a batch of its own.
fn replay(history: &[(Command, ApplyOutput)], size: usize) -> TestShard {
    let mut shard = new_shard();
    let mut unbatched = shard.keyspace.clone();
    for commands in history.chunks(size) {
        let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
        for (command, output) in commands {
            let before = batch.work();
            assert_eq!(apply(&mut batch, command).unwrap(), *output);
            let mut alone = WriteBatch::new(&unbatched).unwrap();
            apply(&mut alone, command).unwrap();
            assert_eq!(batch.work() - before, alone.work(), "{command:?}");
            let changes = alone.finish();
            unbatched.write(changes.unwrap());
        }
        let changes = batch.finish().unwrap();
        shard.keyspace.write(changes);
    }
    shard
}

/// Runs a few histories by default; set `PROPTEST_CASES` for more.
pub(super) fn config() -> ProptestConfig {
    let mut config = ProptestConfig::with_failure_persistence(WithSource("regressions"));
    if std::env::var_os("PROPTEST_CASES").is_none() {
        config.cases = 64;
    }
    config
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn shard_matches_the_model(steps in prop::collection::vec(any_step(), 1..60)) {
        let mut run = Run::new();
        run.step(&Step::AdvanceTime(0));
        for step in &steps {
            run.step(step);
        }
        for size in [3, usize::MAX] {
            prop_assert_eq!(&replay(&run.history, size).keyspace, &run.shard.keyspace);
        }
        // All deletions can be purged down to the last record.
        run.shard.purge_all();
    }
}

/// Few random histories have this sequence.
#[test]
fn a_removed_directory_waits_for_its_trash_in_shard_and_model() {
    let at = crate::testing::path;
    let mkdir = Op::Mkdir {
        path: at("/a/b"),
        parents: true,
        attrs: Default::default(),
        posix: None,
    };
    let set = Box::new(Policy {
        trash_ms: Some(2 * TRASH_MS),
        ..Policy::default()
    });
    let keep_longer = Op::SetPolicy {
        path: at("/a"),
        set,
        reset: false,
    };
    let remove = |path| Op::Remove {
        path,
        what: dfs_proto::Removal::Tree,
        precondition: Precondition::Any,
        purge: false,
        posix: None,
    };
    let mut run = Run::new();
    run.step(&Step::AdvanceTime(0));
    for op in [mkdir, keep_longer, remove(at("/a/b")), remove(at("/a"))] {
        run.step(&Step::Request(vec![PlannedOp { op, stale: None }], false));
    }
}
