//! Adds replicas or fragments of a stored chunk that a request is about to reference, but that is on
//! too few nodes. The client may not have its bytes: `cp` and deduplicated uploads send none. Without
//! this they would fail from the death of an owner until the end of its repair.

use crate::chunk::component::Chunks;
use crate::chunk::quorum::{Holder, Quorum};
use crate::chunk::write::ensure_valid;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{FragmentId, NodeId};
use dfs_env::worker::detach;
use dfs_proto::{ChunkCheck, call};
use dfs_ring::Placement;
use std::sync::Arc;
use std::time::Duration;

/// How long a confirmation waits for further copies. It is short, because the commit guard is held
/// meanwhile. The copying goes on, and the client's retry finds the result.
pub(super) const COPY_WAIT: Duration = Duration::from_secs(2);
/// Fragments that one node fetches at once for confirmations and handoffs.
const COPYING_MAX: usize = 16;

/// What the nodes have said about one chunk that is to be referenced.
pub(super) struct ChunkConfirmation<'v> {
    pub quorum: Quorum<'v>,
    pub len: u64,
    /// Whether [`Quorum::is_on_online_owners`] is enough.
    pub excuses_offline_owners: bool,
    /// All places that were asked for.
    pub asked: Placement,
    pub has_asked_handoff_nodes: bool,
    pub holders: Placement,
    /// The fragments on nodes that are leaving the ring. They do not count, but can be copied.
    pub leaving: Placement,
    /// The places that could take a fragment, and have responded that they lack it.
    pub lacking: Placement,
}

impl ChunkConfirmation<'_> {
    /// Records a node's response: the length of the chunk, if it stores the fragment.
    pub fn record(&mut self, holder: Holder, len: Option<u64>, is_in_ring: bool) {
        let is_stored = len == Some(self.len);
        if is_stored && is_in_ring {
            self.holders.push(holder);
        } else if is_stored {
            self.leaving.push(holder);
        } else if is_in_ring {
            self.lacking.push(holder);
        }
    }

    pub fn is_met(&self) -> bool {
        self.quorum.is_met(&self.holders)
    }

    /// Returns the known fragments, if all others can be copied or rebuilt from them.
    pub fn sources(&self) -> Option<Placement> {
        let sources = [&self.holders[..], &self.leaving[..]].concat();
        self.quorum.is_recoverable(&sources).then_some(sources)
    }
}

impl Chunks {
    /// Returns whether a chunk needs no further holder.
    pub(super) fn is_confirmed(&self, chunk: &ChunkConfirmation<'_>) -> bool {
        let is_gone = |node| self.is_gone(node);
        chunk.is_met()
            || (chunk.excuses_offline_owners
                && chunk.quorum.is_on_online_owners(&chunk.holders, &is_gone))
    }

    /// Has nodes fetch the fragments that they lack, until the chunk is confirmed or no node is left
    /// to try.
    pub(super) async fn add_copies(self: &Arc<Self>, chunk: &mut ChunkConfirmation<'_>) {
        let (Some(sources), Ok(len)) = (chunk.sources(), u32::try_from(chunk.len)) else {
            return;
        };
        let mut candidates = chunk.lacking.clone();
        while !self.is_confirmed(chunk)
            && let Some(holder) = chunk.quorum.next_target(&chunk.holders, &candidates)
        {
            let (node, fragment) = holder;
            candidates.retain(|other| *other != holder);
            // Vary the source, in case its copy is corrupt.
            let (source, _) = sources[candidates.len() % sources.len()];
            match self.request_copy(holder, len, source, COPY_WAIT).await {
                Ok(()) => chunk.holders.push(holder),
                // A further node would only add load.
                Err(error) if error.code == Code::Busy => return,
                Err(error) => tracing::debug!(%node, %fragment, %error, "cannot add a copy"),
            }
        }
    }

    /// Has a node, which may be this one, run [`Self::copy_from`].
    pub(crate) async fn request_copy(
        self: &Arc<Self>,
        holder: Holder,
        len: u32,
        source: NodeId,
        timeout: Duration,
    ) -> Result<()> {
        let (node, fragment) = holder;
        if node == self.local.id {
            return self.copy_from(source, fragment, len).await;
        }
        let request = call::CopyChunk {
            fragment,
            len,
            source,
        };
        self.cluster.peers().call(node, request, timeout).await
    }

    /// Fetches a fragment of a chunk of `len` bytes, unless it is stored here. Either counts as its
    /// arrival for GC. A replica comes from `source`. An erasure-coded fragment comes from any node,
    /// or is rebuilt. The fetch continues if the caller stops waiting.
    ///
    /// # Errors
    /// `busy` if this fragment or too many others are being fetched; `no_space`.
    pub(crate) async fn copy_from(
        self: &Arc<Self>,
        source: NodeId,
        fragment: FragmentId,
        len: u32,
    ) -> Result<()> {
        ensure_valid(fragment, len)?;
        let stored = self
            .confirm_locally(vec![fragment], ChunkCheck::Read)
            .await?;
        if stored == [Some(u64::from(len))] {
            return Ok(());
        }
        // Otherwise the source would start to read the chunk in vain.
        self.storage.ensure_chunk_space()?;
        {
            let mut copying = self.copying.lock();
            if copying.len() >= COPYING_MAX || !copying.insert(fragment) {
                return Err(Error::new(Code::Busy, "the node is still copying chunks"));
            }
        }
        let this = self.clone();
        let task = async move {
            let fetched = if fragment.chunk.redundancy.is_erasure_coded() {
                this.fetch(fragment, len).await
            } else {
                this.fetch_from(source, fragment, len).await
            };
            this.copying.lock().remove(&fragment);
            fetched
        };
        detach(&self.env, "copy chunk", Box::pin(task)).await
    }
}
