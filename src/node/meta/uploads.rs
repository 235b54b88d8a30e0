//! Handlers for the requests that precede sending chunks: renews the ticket of an upload, and tells
//! a user which chunks need not be sent. Also lists multipart uploads and their parts.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::meta::snapshot_reads::unexpected_answer;
use crate::storage::GroupView;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{ChunkId, ChunkRange, GroupId, ReadLevel, RouteKey, Uid};
use dfs_proto::{ClientResponse, MultipartQuery, MultipartResponse, UploadRef};
use dfs_shard::read;
use dfs_shard::txn::range_read::{RangeAnswer, RangeRead};
use dfs_store::KeyspaceRead;

impl Meta {
    /// Issues a new write ticket for one of the caller's uploads.
    pub(crate) async fn upload_ticket(
        &self,
        caller: &Caller,
        shard: GroupId,
        upload: UploadRef,
    ) -> Result<ClientResponse> {
        let shard = self.replicas.shard(shard)?;
        let id = upload.id;
        let read = move |view: &dyn KeyspaceRead| read::upload(view, &upload);
        let found = shard.read_names(ReadLevel::Linearizable, read).await?;
        if found.user != caller.uid {
            // Another user's upload looks like a missing one.
            return Err(Reason::NoSuchUpload.into());
        }
        let ticket = self.cluster.signer(caller.uid).sign(id)?;
        Ok(ClientResponse::WriteTicket(ticket))
    }

    /// Lists multipart uploads, or the parts of one.
    pub(crate) async fn query_multipart(
        &self,
        caller: &Caller,
        query: MultipartQuery,
    ) -> Result<MultipartResponse> {
        let shard = match &query {
            MultipartQuery::Parts { path, .. } => {
                self.shard_to_read(RouteKey::entry(path), ReadLevel::Linearizable)?
            }
            MultipartQuery::Uploads { dir, from } => {
                let _permit = caller.acquire_read_permit().await;
                return match self
                    .page_below(caller, dir, from.clone(), RangeRead::Uploads)
                    .await?
                {
                    (_, RangeAnswer::Uploads(page)) => Ok(MultipartResponse::Uploads(page)),
                    _ => Err(unexpected_answer()),
                };
            }
        };
        let user = caller.principal();
        let read =
            move |view: &dyn KeyspaceRead| read::UserView::new(view, &user).multipart(&query);
        shard.read_names(ReadLevel::Linearizable, read).await
    }

    /// Returns proofs only for the chunks that the user has already stored, so that a hash alone
    /// grants no access.
    pub(crate) async fn known_chunks(
        &self,
        caller: &Caller,
        shard: GroupId,
        chunks: Vec<ChunkId>,
    ) -> Result<ClientResponse> {
        let shard = self.replicas.shard(shard)?;
        let user = caller.uid;
        let queried = chunks.clone();
        let read = move |view: &GroupView| read::known_chunks(view, user, &queried);
        let lengths = shard.read(ReadLevel::Linearizable, read).await?;
        self.sign_chunks(user, chunks.into_iter().zip(lengths))
    }

    /// Returns proofs for the chunks that the user has staged at these offsets of an upload.
    pub(crate) async fn staged_chunks(
        &self,
        caller: &Caller,
        shard: GroupId,
        upload: UploadRef,
        chunks: Vec<(u64, ChunkId)>,
    ) -> Result<ClientResponse> {
        let shard = self.replicas.shard(shard)?;
        let user = caller.uid;
        let ids: Vec<ChunkId> = chunks.iter().map(|(_, chunk)| *chunk).collect();
        let read = move |view: &GroupView| read::staged_chunks(view, user, &upload, &chunks);
        let lengths = shard.read(ReadLevel::Linearizable, read).await?;
        self.sign_chunks(user, ids.into_iter().zip(lengths))
    }

    /// Returns a proof for each chunk that has a length.
    fn sign_chunks(
        &self,
        user: Uid,
        chunks: impl Iterator<Item = (ChunkId, Option<u32>)>,
    ) -> Result<ClientResponse> {
        let signer = self.cluster.signer(user);
        let proofs = chunks.map(|(chunk, len)| {
            let range = len.map(|len| ChunkRange::entire(chunk, len));
            range.map(|range| signer.sign(range)).transpose()
        });
        Ok(ClientResponse::Proofs(proofs.collect::<Result<_>>()?))
    }
}
