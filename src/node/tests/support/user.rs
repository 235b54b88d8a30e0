//! A user of a node that runs all its background workers. The user's requests pass through the
//! node's dispatcher, and go to the shard that owns their path.

use crate::boot::tasks;
use crate::caller::Caller;
use crate::tests::support::ops::mutation;
use crate::tests::{TestProcess, ann};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Ack, DfsPath, GroupId};
use dfs_env::sim::SimDisk;
use dfs_proto::{
    ClientRequest, ClientResponse, ExtentPage, LocatedExtent, Mutation, Op, OpOutput, OpResult,
    Proof, RequestHeader, Resolved,
};
use dfs_shard::testing::path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time for which a request is retried, as for a new shard to elect its leader.
const RETRY_FOR: Duration = Duration::from_secs(30);

pub struct User {
    pub process: TestProcess,
    pub caller: Caller,
    seq: u64,
}

impl User {
    /// Starts a new node for ann.
    pub async fn start(seed: u64) -> User {
        User::start_on(&SimDisk::new(seed)).await
    }

    /// Like [`User::start`], on this disk.
    pub async fn start_on(disk: &SimDisk) -> User {
        let process = TestProcess::start(disk).await.unwrap();
        tasks::start(&process.node);
        User {
            process,
            caller: ann(),
            seq: 0,
        }
    }

    pub fn stop(self) {
        self.process.assert_no_failures();
        self.process.stop();
    }

    pub async fn call(&self, request: ClientRequest) -> Result<ClientResponse> {
        self.call_with(RequestHeader::default(), request).await
    }

    pub async fn call_with(
        &self,
        header: RequestHeader,
        request: ClientRequest,
    ) -> Result<ClientResponse> {
        let node = &self.process.node;
        retry(async || {
            node.handle_client_request(&self.caller, &header, request.clone())
                .await
        })
        .await
    }

    /// Sends a request that has no path to a shard.
    pub async fn call_shard(
        &self,
        shard: GroupId,
        request: ClientRequest,
    ) -> Result<ClientResponse> {
        self.call_with(RequestHeader::for_shard(shard), request)
            .await
    }

    pub fn shard_of(&self, at: &DfsPath) -> GroupId {
        self.process.node.replicas.shard_of(at).unwrap().id
    }

    pub fn next_request(&mut self, ops: Vec<Op>) -> Mutation {
        self.seq += 1;
        mutation(self.seq, ops)
    }

    /// Sends a request to the shard of the directory in which its first operation works.
    pub async fn mutate(&self, mutation: &Mutation, proofs: &[Proof]) -> Result<Vec<OpResult>> {
        let dir = match &mutation.ops[0] {
            // The attributes of a shard's root are in that shard.
            op @ (Op::SetAttrs { .. }
            | Op::SetDocument { .. }
            | Op::Snapshot(_)
            | Op::Object(_))
                if op.facts().enters_dir =>
            {
                op.path().cloned()
            }
            op => op.path().and_then(DfsPath::parent),
        };
        let request = ClientRequest::Mutate {
            shard: self.shard_of(&dir.unwrap_or_else(DfsPath::root)),
            mutation: mutation.clone(),
            proofs: proofs.to_vec(),
            ack: Ack::All,
        };
        match self.call(request).await? {
            ClientResponse::Mutated { results, .. } => Ok(results),
            other => panic!("{other:?}"),
        }
    }

    /// Runs one operation with these proofs.
    pub async fn try_change_with(&mut self, op: Op, proofs: &[Proof]) -> Result<OpOutput> {
        let request = self.next_request(vec![op]);
        let result = self.mutate(&request, proofs).await?.remove(0);
        result.map_err(|rejection| rejection.to_error(&request.ops[0], None))
    }

    /// Runs one operation, with proofs for all chunks that it names.
    pub async fn try_change(&mut self, op: Op) -> Result<OpOutput> {
        let signer = self.process.node.cluster.signer(self.caller.uid);
        let proofs: Vec<Proof> = op.chunks().map(|it| signer.sign(*it).unwrap()).collect();
        self.try_change_with(op, &proofs).await
    }

    pub async fn change(&mut self, op: Op) -> OpOutput {
        self.try_change(op).await.unwrap()
    }

    pub async fn try_open(&self, at: &str) -> Result<Resolved> {
        let files = vec![(path(at), None)];
        match self
            .call(ClientRequest::Resolve {
                files,
                as_owner: false,
            })
            .await?
        {
            ClientResponse::Resolved(mut files) => files.remove(0),
            other => panic!("{other:?}"),
        }
    }

    pub async fn open(&self, at: &str) -> Resolved {
        self.try_open(at).await.unwrap()
    }

    /// Reads the bytes of a page from the chunk store, after checking its proofs.
    pub async fn bytes_of(&self, page: &ExtentPage) -> Result<Bytes> {
        let node = &self.process.node;
        let mut bytes = Vec::new();
        for extent in &page.extents {
            match extent {
                LocatedExtent::Hole(len) => bytes.resize(bytes.len() + *len as usize, 0),
                LocatedExtent::Inline(data) => bytes.extend_from_slice(data),
                LocatedExtent::Chunk { proof, .. } => {
                    node.cluster.signer(self.caller.uid).verify(proof)?;
                    let store = node.storage.chunk_store();
                    let range = proof.right;
                    let read =
                        store.read(range.chunk.into(), range.offset.into(), range.len.into());
                    bytes.extend_from_slice(&read.await?);
                }
            }
        }
        Ok(bytes.into())
    }

    /// Splits a directory off, and waits until the new shard is running.
    pub async fn split(&self, at: &str) -> GroupId {
        let node = &self.process.node;
        let user = self.caller.uid;
        let split = retry(async || node.coordinator.split_shard(path(at), user).await);
        let shard = split.await.unwrap();
        let leads = async || {
            node.replicas
                .raft(shard)
                .is_some_and(|raft| raft.is_leader())
        };
        eventually(30, leads).await;
        shard
    }

    pub async fn merge(&self, at: &str) {
        let node = &self.process.node;
        let user = self.caller.uid;
        let merge = retry(async || node.coordinator.merge_shard(path(at), user).await);
        merge.await.unwrap();
    }

    /// Divides the parent directory of a path at its name.
    pub async fn split_range(&self, at: &str) {
        let node = &self.process.node;
        let at = path(at);
        let dir = at.parent().unwrap();
        let name = at.name().unwrap();
        let user = self.caller.uid;
        let split = retry(async || node.coordinator.split_range(&dir, &name, user).await);
        split.await.unwrap();
    }

    /// Merges the range that owns the name of a path, with its entries.
    pub async fn merge_range(&self, at: &str) {
        let coordinator = &self.process.node.coordinator;
        let at = path(at);
        let dir = at.parent().unwrap();
        let name = at.name().unwrap();
        let user = self.caller.uid;
        let merge = retry(async || coordinator.merge_range_at(&dir, &name, false, user).await);
        merge.await.unwrap();
    }

    /// Runs `dfs gc --now`.
    pub async fn gc_now(&self) {
        for route in self.process.node.cluster.routes().routes.iter().rev() {
            let collected = self.call_shard(route.shard, ClientRequest::Gc { now: true });
            collected.await.unwrap();
        }
    }
}

async fn retry<T>(attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        match attempt().await {
            Err(error) if error.code.is_retryable() && Instant::now() < deadline => {}
            result => return result,
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until a condition holds, and panics if it does not within this many seconds.
pub async fn eventually(seconds: u64, holds: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(seconds);
    while !holds().await {
        assert!(Instant::now() < deadline, "not within {seconds} s");
        sleep(POLL_INTERVAL).await;
    }
}
