//! Content that is ready to be written, and the request that commits it.

use crate::client::Client;
use crate::rpc::change::ChangeRequest;
use crate::state::opid::OpId;
use crate::upload::pipeline::chunk::HeldChunk;
use crate::upload::pipeline::reservation::Upload;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, Extent};
use dfs_proto::{Data, OpOutput, Proof};
use std::sync::Arc;

/// Content whose chunks are stored.
pub(crate) struct StoredContent {
    /// What the committing operation must contain.
    pub(crate) data: Data,
    pub(crate) summary: ContentSummary,
    pub(crate) chunks: ChunkRefs,
}

/// The content of a write, for its report.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ContentSummary {
    /// Bytes written, including holes.
    pub(crate) size: u64,
    pub(crate) hash: Option<ChunkHash>,
    pub(crate) sent_bytes: u64,
    pub(crate) reused_bytes: u64,
}

/// What a commit needs in order to refer to the chunks of its data. The default is for no chunks.
#[derive(Default)]
pub(crate) struct ChunkRefs {
    /// For the chunks of other files. The data names either those or the `held` one.
    pub(crate) proofs: Vec<Proof>,
    /// The upload that the commit consumes.
    pub(crate) upload: Option<Arc<Upload>>,
    /// Its last chunk, if that is not staged.
    pub(super) held: Option<Box<HeldChunk>>,
}

impl StoredContent {
    /// Returns all that `upload` has staged, followed by a hole up to `summary.size`.
    pub(crate) fn staged(upload: Arc<Upload>, summary: ContentSummary) -> StoredContent {
        let staged = upload.staged();
        let hole = (summary.size > staged.size).then(|| Extent::Hole(summary.size - staged.size));
        StoredContent {
            data: Data {
                staged: Some(staged),
                extents: Vec::from_iter(hole),
            },
            summary,
            chunks: ChunkRefs {
                upload: Some(upload),
                ..ChunkRefs::default()
            },
        }
    }
}

impl ChunkRefs {
    /// Sends a change of one operation, which contains the data. The change has a `path` if the
    /// operation names the upload's entry instead of a path. Adds the held chunk to `summary`, because
    /// it may be sent again until then.
    pub(crate) async fn commit(
        mut self,
        client: &Client,
        mut change: ChangeRequest,
        summary: &mut ContentSummary,
    ) -> Result<(OpId, OpOutput)> {
        change.proofs = self.proofs;
        let Some(upload) = &self.upload else {
            return client.files().send_references(&change).await?.into_single();
        };
        let send = |proof: Option<Proof>| {
            let mut change = change.clone();
            change.proofs.extend(proof);
            async move {
                match change.path {
                    Some(_) => upload.send(change).await,
                    None => client.rpc.send(&change).await?.into_single(),
                }
            }
        };
        // Boxed to keep this future small: most writes have no upload.
        let referring = upload.refer_to(self.held.as_deref_mut(), &change.proofs, send);
        let sent = Box::pin(upload.run(referring)).await?;
        if let Some(chunk) = &self.held {
            summary.sent_bytes += chunk.sent_bytes();
            summary.reused_bytes += chunk.reused_bytes();
        }
        Ok(sent)
    }

    /// Releases the memory and the upload of content that will not be committed.
    pub(crate) async fn abort(self) {
        drop(self.held);
        if let Some(upload) = self.upload {
            upload.abort().await;
        }
    }
}
