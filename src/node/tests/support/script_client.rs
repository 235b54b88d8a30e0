//! Runs a script against a node and tracks what the client knows: which requests were acknowledged
//! and which are in doubt. After a crash it resumes on a new `TestProcess` with the same requests.

use crate::meta::maintenance::sweep::{Expiring, Sweep};
use crate::tests::support::ops::mutation;
use crate::tests::support::script::{RESERVED, Step, script};
use crate::tests::support::tree_dump::{TreeDump, next_id};
use crate::tests::{TestProcess, ann, run};
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{
    Ack, ChunkHash, Compression, DfsPath, FileId, GroupId, Inode, LogIndex, Precondition, Revision,
    SessionSlot, UploadId,
};
use dfs_env::sim::SimDisk;
use dfs_proto::{ClientResponse, Effect, Mutation, Op, OpResult, Proof, Target};
use dfs_shard::schema::command::MaintenanceTask;
use dfs_shard::state::subtree::next_keys;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::time::Duration;

/// Where an inode number was first allocated: (step, session slot, operation).
type Allocation = (usize, u16, usize);

/// The state of the test client.
#[derive(Clone, Default)]
pub struct Client {
    /// Number of fully acknowledged steps.
    pub done: usize,
    /// Skips chunks that the node already has, as real clients do.
    pub skips_stored_chunks: bool,
    /// Why operations were rejected, in order.
    pub rejections: Vec<Reason>,
    seqs: BTreeMap<u16, u64>,
    /// The requests of the current step, and the results received so far.
    sent: BTreeMap<u16, Mutation>,
    results: BTreeMap<u16, Vec<OpResult>>,
    /// The last acknowledged request of each session slot.
    last: BTreeMap<u16, (Mutation, Vec<OpResult>)>,
    /// The directory in which each upload was reserved.
    reserved: BTreeMap<UploadId, Inode>,
    /// The ids returned for newly created entries.
    created: BTreeMap<FileId, Allocation>,
    /// The file that was last created at each path.
    files: BTreeMap<DfsPath, FileId>,
    /// The shard's next id at the last check.
    next: Option<u64>,
}

/// Sends a request to the shard of `/`, with proofs for all chunks that it names.
pub async fn send(process: &TestProcess, request: &Mutation) -> Result<Vec<OpResult>> {
    send_to(process, GroupId::FIRST, request).await
}

pub async fn send_to(
    process: &TestProcess,
    shard: GroupId,
    request: &Mutation,
) -> Result<Vec<OpResult>> {
    let node = &process.node;
    let caller = ann();
    let signer = node.cluster.signer(caller.uid);
    let ranges = request.ops.iter().flat_map(Op::chunks);
    let proofs: Vec<Proof> = ranges.map(|range| signer.sign(*range).unwrap()).collect();
    loop {
        let response = node
            .meta
            .mutate(&caller, shard, request.clone(), &proofs, Ack::All);
        match response.await {
            Ok(ClientResponse::Mutated { results, .. }) => return Ok(results),
            Ok(other) => panic!("{other:?}"),
            Err(error) if error.code.is_retryable() => {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            Err(error) => return Err(error),
        }
    }
}

pub async fn put_chunk(process: &TestProcess, bytes: &Bytes) -> Result<()> {
    let mut writer = process
        .node
        .storage
        .chunk_store()
        .begin(
            ChunkHash::of(bytes).into(),
            bytes.len() as u64,
            Compression::Off,
        )
        .await?;
    for part in bytes.chunks(1_500) {
        writer.write(Bytes::copy_from_slice(part)).await?;
    }
    writer.finish().await
}

impl Client {
    /// Runs the script up to step `to`, resuming where it was interrupted. Calls the callback after
    /// each step.
    pub async fn play(
        &mut self,
        process: &TestProcess,
        steps: &[Step],
        to: usize,
        mut after_step: impl FnMut(&TestProcess),
    ) -> Result<()> {
        while self.done < to {
            process
                .while_alive(self.step(process, &steps[self.done]))
                .await?;
            self.done += 1;
            self.sent.clear();
            self.results.clear();
            self.assert_ids_monotonic(process);
            after_step(process);
        }
        Ok(())
    }

    async fn step(&mut self, process: &TestProcess, step: &Step) -> Result<()> {
        match step {
            Step::Requests { requests, flush } => {
                if self.sent.is_empty() {
                    self.sent = requests
                        .iter()
                        .map(|(slot, ops)| (*slot, self.request(*slot, ops)))
                        .collect();
                }
                let (sent, flushed) = tokio::join!(self.send_pending(process), async {
                    if *flush {
                        process.node.replicas.flush_and_compact().await
                    } else {
                        Ok(())
                    }
                });
                sent.and(flushed)
            }
            Step::Chunks(chunks) => {
                let mut here = vec![None; chunks.len()];
                if self.skips_stored_chunks {
                    let hashes = chunks
                        .iter()
                        .map(|bytes| ChunkHash::of(bytes).into())
                        .collect();
                    here = process.node.storage.chunk_store().have_many(hashes).await?;
                }
                let missing = chunks.iter().zip(here).filter(|(_, here)| here.is_none());
                // A fatal error in one put must stop the others, even within the same poll.
                let puts = missing.map(|(bytes, _)| process.while_alive(put_chunk(process, bytes)));
                futures::future::join_all(puts).await.into_iter().collect()
            }
            Step::Drop(chunks) => {
                for bytes in chunks {
                    process
                        .node
                        .storage
                        .chunk_store()
                        .remove(ChunkHash::of(bytes).into())
                        .await?;
                }
                process
                    .node
                    .storage
                    .chunk_store()
                    .data_store()
                    .roll()
                    .await?;
                process
                    .node
                    .storage
                    .chunk_store()
                    .data_store()
                    .compact()
                    .await?;
                process.node.storage.chunk_store().flush_index().await
            }
            Step::Flush => process.node.replicas.flush_and_compact().await,
            Step::Compact => {
                process.root().raft.compact(LogIndex(u64::MAX)).await?;
                process.shard().raft.compact(LogIndex(u64::MAX)).await
            }
            Step::Maintenance(now) => run_maintenance(process, *now).await,
        }
    }

    /// Builds a request with a new sequence number.
    pub fn request(&mut self, slot: u16, ops: &[Op]) -> Mutation {
        let seq = self.seqs.entry(slot).or_default();
        *seq += 1;
        let mut ops = ops.to_vec();
        for op in &mut ops {
            match op {
                Op::Stage { upload, .. } | Op::Abort(upload) if upload.entry.dir == RESERVED => {
                    upload.entry.dir = self.reserved[&upload.id];
                }
                Op::Write(write) => {
                    if let Target::Path(path) = &write.target
                        && let Precondition::Matches(etag) = &mut write.precondition
                    {
                        etag.id = self.files[path];
                    }
                }
                _ => {}
            }
        }
        Mutation {
            slot: SessionSlot(slot),
            ..mutation(*seq, ops)
        }
    }

    /// Sends all unacknowledged requests of the step concurrently.
    async fn send_pending(&mut self, process: &TestProcess) -> Result<()> {
        let open: Vec<Mutation> = self
            .sent
            .iter()
            .filter(|(slot, _)| !self.results.contains_key(slot))
            .map(|(_, request)| request.clone())
            .collect();
        let mut responses: FuturesUnordered<_> = open
            .into_iter()
            .map(|request| async move {
                let response = send(process, &request).await;
                (request, response)
            })
            .collect();
        let mut failed = None;
        while let Some((request, response)) = responses.next().await {
            match response {
                Ok(outcomes) => self.record(request, outcomes),
                Err(error) => failed = Some(error),
            }
        }
        failed.map_or(Ok(()), Err)
    }

    /// Records a response, and asserts that no new inode number was allocated before.
    fn record(&mut self, request: Mutation, outcomes: Vec<OpResult>) {
        for (number, (op, outcome)) in request.ops.iter().zip(&outcomes).enumerate() {
            self.rejections.extend(outcome.err().map(|it| it.reason));
            let Ok(done) = outcome else { continue };
            let creates = match op {
                Op::Mkdir { .. } => true,
                Op::Write(write) => write.precondition == Precondition::Absent,
                _ => false,
            };
            if let (Op::Reserve { upload, .. }, Effect::Reserved { dir, .. }) = (op, done.effect) {
                self.reserved.insert(*upload, dir);
            }
            if creates {
                let id = done.etag.id;
                let allocation = (self.done, request.slot.0, number);
                self.files.insert(op.path().unwrap().clone(), id);
                let before = self.created.insert(id, allocation).unwrap_or(allocation);
                assert_eq!(before, allocation, "id {id} was allocated twice");
            }
        }
        self.results.insert(request.slot.0, outcomes.clone());
        self.last.insert(request.slot.0, (request, outcomes));
    }

    /// Asserts that the next id has not decreased.
    pub fn assert_ids_monotonic(&mut self, process: &TestProcess) {
        let view = process.shard().machine.view();
        // The power may have been cut after the last response.
        let Ok(now) = view.and_then(|view| next_id(&view)) else {
            return;
        };
        if let Some(before) = self.next {
            assert!(now >= before, "{before:?} went back to {now:?}");
        }
        self.next = Some(now);
    }

    /// Resends the last acknowledged request of each session slot, and asserts that it gets the
    /// same reply and changes nothing.
    pub async fn resend_acknowledged(&self, process: &TestProcess, what: &str) {
        let before = TreeDump::of(&process.shard().machine.view().unwrap());
        for (slot, (request, outcomes)) in &self.last {
            let in_doubt = self.sent.contains_key(slot) && !self.results.contains_key(slot);
            if !in_doubt {
                let again = send(process, request).await.unwrap();
                assert_eq!(again, *outcomes, "{what}: slot {slot}");
            }
        }
        let after = TreeDump::of(&process.shard().machine.view().unwrap());
        assert_eq!(
            after, before,
            "{what}: an acknowledged request was executed again"
        );
    }
}

async fn run_maintenance(process: &TestProcess, now: bool) -> Result<()> {
    process.node.gc(GroupId::FIRST, now).await?;
    let view = process.shard().machine.view()?;
    let old = Revision(dfs_shard::read::header(&view)?.revision.0 / 2);
    drop(view);
    let throttle = process.node.cluster.scan_throttle();
    let shard = process.shard();
    let mut released = Sweep::new(Expiring::Released);
    released.resume(&throttle, &shard, Duration::MAX).await?;
    for task in [
        MaintenanceTask::ExpireSessionSlots { slots: 10 },
        MaintenanceTask::TrimChanges { upto: old, rows: 5 },
    ] {
        process.shard().proposer.propose_maintenance(task).await?;
    }
    while process
        .node
        .storage
        .meta_store()
        .delete_next_batch(&process.node.env, next_keys)
        .await?
    {}
    Ok(())
}

/// A step that is rejected by mistake would silently take its case out of all crash tests.
#[test]
fn the_script_has_only_its_two_intended_rejections() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let mut client = Client::default();
        let steps = script();
        client
            .play(&process, &steps, steps.len(), |_| {})
            .await
            .unwrap();
        let rejections = &client.rejections[..];
        assert!(
            matches!(
                rejections,
                [Reason::VersionMismatch { .. }, Reason::FileExists { .. }]
            ),
            "{rejections:?}"
        );
        process.stop();
    });
}
