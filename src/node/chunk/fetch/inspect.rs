//! Finds out what is left of the copies of a chunk on all nodes, corrupt ones included.

use crate::chunk::component::Chunks;
use crate::chunk::fetch::plan::{Source, Step, combine, plan};
use crate::chunk::quorum::Holder;
use crate::chunk::write::ensure_valid;
use bytes::Bytes;
use dfs_core::error::{Error, Invalid, Reason, Result};
use dfs_core::types::{ChunkId, Compression, FragmentId, NodeId};
use dfs_proto::call::{self, CopyCondition, InspectedCopy};
use dfs_store::chunks::Remains;
use futures::{FutureExt, StreamExt, stream};
use std::time::Duration;

/// Time for a node to read its corrupt copies. A disk may retry each bad sector for seconds.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Nodes that are asked at a time.
const INSPECT_CONCURRENCY: usize = 32;

/// The copies of one chunk.
#[derive(Default)]
pub(super) struct Inspection {
    /// 0 if there is no copy.
    pub chunk_len: u32,
    pub compression: Compression,
    /// This node's come first.
    sources: Vec<Source>,
    unverified: Vec<Bytes>,
    /// The copies that are known to be corrupt.
    pub corrupt: Vec<Holder>,
    /// The error of a node that is not known to be down.
    pub failure: Option<Error>,
}

/// How a fragment is assembled.
pub(super) enum Recipe {
    /// A small chunk, already verified.
    Combined(Bytes),
    Steps(Vec<Step>),
}

impl Inspection {
    fn add(&mut self, node: NodeId, chunk: ChunkId, copy: InspectedCopy) {
        let fragment = chunk.fragment(copy.index);
        let is_other_len = self.chunk_len != 0 && self.chunk_len != copy.chunk_len;
        if is_other_len || ensure_valid(fragment, copy.chunk_len).is_err() {
            return;
        }
        self.chunk_len = copy.chunk_len;
        self.compression = self.compression.max(copy.compression);
        let holder = (node, fragment);
        if copy.condition != CopyCondition::NotQuarantined {
            self.corrupt.push(holder);
        }
        let mut add_source = |corrupt| self.sources.push(Source { holder, corrupt });
        match copy.condition {
            CopyCondition::NotQuarantined => add_source(Vec::new()),
            CopyCondition::CorruptGroups(groups) => add_source(groups),
            CopyCondition::Unverified(bytes) if bytes.len() == copy.chunk_len as usize => {
                self.unverified.push(bytes);
            }
            CopyCondition::Unverified(_) => {}
        }
    }
}

impl Chunks {
    /// Describes this node's copies of a chunk. It reads only those out of use. It starts no
    /// repair, or the holders of a lost chunk would keep each other busy.
    pub(crate) async fn inspect_locally(&self, chunk: ChunkId) -> Result<Vec<InspectedCopy>> {
        if !chunk.fragment(0).is_valid() {
            return Err(Reason::Invalid(Invalid::Extent).into());
        }
        let store = self.storage.chunk_store();
        store.ensure_responsive()?;
        let lengths = store.have_many(chunk.fragments().collect()).await?;
        let mut copies = Vec::new();
        for (fragment, len) in chunk.fragments().zip(lengths) {
            if len.is_none() && !store.is_quarantined(fragment) {
                // A copy on an adopted disk does not count yet, but its chunk is not lost.
                let absent = store.without_unverified(vec![(fragment, 0)]).await?;
                if !absent.is_empty() {
                    continue;
                }
            }
            store.ensure_readable(fragment).await?;
            let Some(copy) = store.inspect(fragment).await? else {
                continue;
            };
            copies.push(InspectedCopy {
                index: fragment.index,
                chunk_len: copy.chunk_len,
                compression: copy.compression,
                condition: match copy.remains {
                    Remains::NotQuarantined => CopyCondition::NotQuarantined,
                    Remains::AllBut(groups) => CopyCondition::CorruptGroups(groups),
                    Remains::Unverified(bytes) => CopyCondition::Unverified(bytes),
                },
            });
        }
        Ok(copies)
    }

    /// Returns this node, followed by the other members that are not known to be down.
    pub(super) fn nodes_up(&self) -> Vec<NodeId> {
        let view = self.cluster.view();
        let down = self.nodes_down(&view);
        let members = view.members().map(|member| member.node);
        let others = members.filter(|node| *node != self.local.id && !down.contains(node));
        std::iter::once(self.local.id).chain(others).collect()
    }

    /// Asks these nodes for their copies of a chunk.
    pub(super) async fn inspect(&self, chunk: ChunkId, nodes: &[NodeId]) -> Inspection {
        let mut requests = Vec::new();
        for node in nodes {
            requests.push(self.inspect_on(*node, chunk).boxed());
        }
        let responses = stream::iter(requests).buffered(INSPECT_CONCURRENCY);
        let responses: Vec<_> = responses.collect().await;
        let mut found = Inspection::default();
        for (node, response) in nodes.iter().zip(responses) {
            match response {
                Ok(copies) => copies
                    .into_iter()
                    .for_each(|it| found.add(*node, chunk, it)),
                Err(error) => found.failure = Some(error),
            }
        }
        found
    }

    async fn inspect_on(&self, node: NodeId, chunk: ChunkId) -> Result<Vec<InspectedCopy>> {
        if node == self.local.id {
            return self.inspect_locally(chunk).await;
        }
        let peers = self.cluster.peers();
        let request = call::Inspect { chunk };
        peers.call(node, request, INSPECT_TIMEOUT).await
    }

    /// Returns how to assemble a fragment from the inspected copies, if that is possible.
    pub(super) async fn recipe(&self, fragment: FragmentId, found: &Inspection) -> Option<Recipe> {
        if found.chunk_len == 0 {
            return None;
        }
        if let Some(steps) = plan(fragment, found.chunk_len, &found.sources) {
            return Some(Recipe::Steps(steps));
        }
        if found.unverified.len() < 2 {
            return None;
        }
        let copies = found.unverified.clone();
        let search = move || combine(fragment.chunk.hash, &copies);
        self.env.run_blocking(search).await.map(Recipe::Combined)
    }
}
