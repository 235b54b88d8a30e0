//! Adds copies of a stored chunk that a request is about to reference, but that is on too few
//! nodes. The client may not have its bytes: `cp` and deduplicated uploads send none. Without this
//! they would fail from the death of an owner until the end of its repair.

use crate::chunk::component::Chunks;
use crate::chunk::quorum::Quorum;
use crate::worker::detach::detach;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, NodeId};
use dfs_proto::{ChunkCheck, call};
use std::sync::Arc;
use std::time::Duration;

/// How long a confirmation waits for further copies. It is short, because the commit guard is held
/// meanwhile. The copying goes on, and the client's retry finds the result.
pub(super) const COPY_WAIT: Duration = Duration::from_secs(2);
/// Chunks that one node fetches at once for confirmations.
const COPYING_MAX: usize = 16;

impl Chunks {
    /// Has nodes that are `lacking` a chunk fetch it from its `holders`, until these satisfy the
    /// quorum or no node is left to try.
    pub(super) async fn add_copies(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        len: u64,
        holders: &mut Vec<NodeId>,
        mut lacking: Vec<NodeId>,
    ) {
        let (hash, Ok(len)) = (quorum.hash, u32::try_from(len)) else {
            return;
        };
        while let Some(node) = quorum.next_target(holders, &lacking) {
            lacking.retain(|other| *other != node);
            // Vary the source, in case its copy is corrupt.
            let Some(at) = lacking.len().checked_rem(holders.len()) else {
                return;
            };
            let source = holders[at];
            let copied = if node == self.local.id {
                self.copy_from(source, hash, len).await
            } else {
                let request = call::CopyChunk { hash, len, source };
                self.cluster.peers().call(node, request, COPY_WAIT).await
            };
            match copied {
                Ok(()) => holders.push(node),
                // A further node would only add load.
                Err(error) if error.code == Code::Busy => return,
                Err(error) => tracing::debug!(%node, %hash, %error, "cannot add a copy"),
            }
        }
    }

    /// Fetches a chunk from another node, unless it is stored here. Either counts as its arrival
    /// for GC. The fetch continues if the caller stops waiting.
    ///
    /// # Errors
    /// `busy` if this chunk or too many others are being fetched.
    pub(crate) async fn copy_from(
        self: &Arc<Self>,
        source: NodeId,
        hash: ChunkHash,
        len: u32,
    ) -> Result<()> {
        let stored = self.confirm_locally(vec![hash], ChunkCheck::Read).await?;
        if stored == [Some(u64::from(len))] {
            return Ok(());
        }
        {
            let mut copying = self.copying.lock();
            if copying.len() >= COPYING_MAX || !copying.insert(hash) {
                return Err(Error::new(Code::Busy, "the node is still copying chunks"));
            }
        }
        let this = self.clone();
        let task = async move {
            let fetched = this.fetch_from(source, hash, len).await;
            this.copying.lock().remove(&hash);
            fetched
        };
        detach(&self.env, "copy chunk", Box::pin(task)).await
    }
}
