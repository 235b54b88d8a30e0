//! Copies many packed fragments with one request: finds their sources, asks for a batch, and serves one.
//!
//! A batch decides nothing about a fragment that it does not deliver. The caller fetches that alone,
//! which finds out whether it is corrupt or lost, or whether this node is full.

use crate::chunk::component::Chunks;
use crate::chunk::fetch::fragment_len;
use crate::chunk::search::{FIND_TIMEOUT, FragmentSearch};
use crate::chunk::slices::receive_exactly;
use crate::chunk::turns::wait_for_turns;
use crate::chunk::write::ensure_valid;
use crate::peers::ensure_result_count;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{FragmentId, NodeId};
use dfs_net::Stream;
use dfs_proto::call::{self, FragmentHead, PeerCall};
use dfs_proto::{FragmentPlace, PeerResponse};
use dfs_store::chunks::{FragmentTrailer, Reservation};
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Fragments that one request locates: few enough for a cold index to find them in time.
const LOCATED_FRAGMENTS_MAX: usize = 1_024;
/// Nodes that are asked for the place of one fragment. Its own fetch would try the others.
const LOCATE_ROUNDS: usize = 3;

/// A fragment that this node lacks, with the length of its chunk.
type Missing = (FragmentId, u32);

impl Chunks {
    /// Returns for each fragment the node from which a fetch would copy it, and its place there.
    /// `None`: it must be searched for, rebuilt, or repaired in place.
    pub(crate) async fn locate_sources(
        self: &Arc<Self>,
        missing: &[Missing],
    ) -> Vec<Option<(NodeId, FragmentPlace)>> {
        let mut sources = vec![None; missing.len()];
        let mut failed = BTreeSet::new();
        for round in 0..LOCATE_ROUNDS {
            let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
            for (at, wanted) in missing.iter().enumerate() {
                if sources[at].is_none()
                    && let Some(node) = self.likely_source(*wanted, round)
                    && !failed.contains(&node)
                {
                    by_node.entry(node).or_default().push(at);
                }
            }
            let mut requests = Vec::new();
            for (node, asked) in &by_node {
                let fragments = asked.iter().map(|at| missing[*at].0).collect();
                requests.push(self.locate_on(*node, fragments));
            }
            let responses = join_all(requests).await;
            for ((node, asked), places) in by_node.into_iter().zip(responses) {
                let Ok(places) = places else {
                    failed.insert(node);
                    continue;
                };
                for (at, place) in asked.into_iter().zip(places) {
                    sources[at] = place.map(|place| (node, place));
                }
            }
        }
        sources
    }

    /// Returns the node at this position among the running ones that a fetch would try.
    fn likely_source(self: &Arc<Self>, (fragment, len): Missing, rank: usize) -> Option<NodeId> {
        if ensure_valid(fragment, len).is_err()
            || self.storage.chunk_store().is_quarantined(fragment)
        {
            return None;
        }
        let view = self.cluster.view();
        let search = FragmentSearch::for_repair(self, fragment, len);
        let nodes = search.holders().iter().map(|(node, _)| *node);
        nodes.filter(|node| !view.is_down(*node)).nth(rank)
    }

    async fn locate_on(
        &self,
        node: NodeId,
        fragments: Vec<FragmentId>,
    ) -> Result<Vec<Option<FragmentPlace>>> {
        let mut all = Vec::with_capacity(fragments.len());
        for part in fragments.chunks(LOCATED_FRAGMENTS_MAX) {
            let fragments = part.to_vec();
            let request = call::LocateFragments { fragments };
            let places = self
                .cluster
                .peers()
                .call(node, request, FIND_TIMEOUT)
                .await?;
            ensure_result_count(&places, part.len())?;
            all.extend(places);
        }
        Ok(all)
    }

    /// Copies a batch from one node to one disk. Returns the fragments that are verified and durable.
    pub(crate) async fn fetch_batch(
        &self,
        node: NodeId,
        batch: &[Missing],
    ) -> BTreeSet<FragmentId> {
        let mut received = Vec::new();
        if let Err(error) = self.receive_batch(node, batch, &mut received).await {
            tracing::debug!(%node, %error, "cannot fetch a batch of chunks");
        }
        let bytes = received.iter().map(|(_, _, bytes)| bytes.len() as u64);
        let disk = self.storage.chunk_store().reserve(bytes.sum());
        let mut writes = Vec::new();
        for (missing, head, bytes) in received {
            writes.push(self.store_received(&disk, missing, head, bytes));
        }
        join_all(writes).await.into_iter().flatten().collect()
    }

    /// Adds each fragment to `received` once all its bytes have arrived.
    async fn receive_batch(
        &self,
        node: NodeId,
        batch: &[Missing],
        received: &mut Vec<(Missing, FragmentHead, Bytes)>,
    ) -> Result<()> {
        self.storage.ensure_chunk_space()?;
        let mut wanted = BTreeMap::from_iter(batch.iter().copied());
        let fragments = wanted.keys().copied().collect();
        let request = call::GetFragments { fragments }.encode();
        let mut stream = self.open_to_source(node).await?;
        let frame = self.ask_source(&mut stream, request).await?;
        for (fragment, head) in call::GetFragments::decode_response(&frame)? {
            let len = wanted.remove(&fragment);
            let Some(len) = len.filter(|len| fragment_len(fragment, *len) == head.len) else {
                return Err(Error::failed(format!("unexpected chunk {fragment}")));
            };
            let bytes = receive_exactly(&mut stream, head.len as usize).await?;
            received.push(((fragment, len), head, bytes));
        }
        Ok(())
    }

    async fn store_received(
        &self,
        disk: &Reservation,
        (fragment, len): Missing,
        head: FragmentHead,
        bytes: Bytes,
    ) -> Result<FragmentId> {
        let trailer = FragmentTrailer::decode(fragment, len.into(), &head.trailer)?;
        let opening = self.begin_repair(disk, fragment, len, head.compression);
        let (_pin, mut writer) = opening.await?;
        writer.write(bytes).await?;
        writer.finish_with(trailer).await?;
        Ok(fragment)
    }

    /// Returns where this node has each fragment.
    pub(crate) async fn locate_locally(
        &self,
        fragments: &[FragmentId],
    ) -> Result<Vec<Option<FragmentPlace>>> {
        let store = self.storage.chunk_store();
        store.ensure_responsive()?;
        let places = store.places_of(fragments).await?.into_iter();
        let place = |(disk, record)| FragmentPlace { disk, record };
        Ok(places.map(|it| it.map(place)).collect())
    }

    /// Sends those of these fragments that can be read and verified in time.
    pub(crate) async fn serve_batch(
        &self,
        fragments: Vec<FragmentId>,
        stream: &mut Stream,
    ) -> Result<()> {
        let mut found = Vec::new();
        let mut permit = None;
        let reads = async {
            permit = self.batch_permits.acquire().await.ok();
            let store = self.storage.chunk_store();
            store.ensure_responsive()?;
            store.read_records(&fragments, &mut found).await
        };
        if let Err(error) | Ok(Err(error)) = wait_for_turns(stream, Box::pin(reads)).await {
            tracing::debug!(%error, "cannot read all of a batch");
        }
        let mut heads = Vec::with_capacity(found.len());
        for fragment in &found {
            let trailer = fragment.trailer.as_ref().map(FragmentTrailer::encode);
            let head = FragmentHead {
                len: fragment.bytes.len() as u32,
                compression: fragment.compression,
                trailer: trailer.unwrap_or_default(),
            };
            heads.push((fragment.id, head));
        }
        let frame = codec::encode(&PeerResponse::Fragments(heads));
        stream.send_frame(&frame).await?;
        for fragment in found {
            stream.send_bytes(fragment.bytes).await?;
        }
        drop(permit);
        stream.finish()
    }
}
