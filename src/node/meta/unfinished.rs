//! Handlers of `dfs upload`: lists a shard's unfinished uploads, and aborts one.

use crate::caller::Caller;
use crate::meta::component::Meta;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{
    Ack, DfsPath, Extensions, GroupId, OpSeq, ReadLevel, SessionId, SessionSlot,
};
use dfs_proto::space::UploadPage;
use dfs_proto::{ClientResponse, MultipartOp, MultipartStep, Mutation, Op, UploadRef};
use dfs_shard::read::{self, UploadFilter};
use dfs_store::KeyspaceRead;

impl Meta {
    /// Returns a page of the uploads that the caller may see.
    pub(crate) async fn list_unfinished(
        &self,
        caller: &Caller,
        shard: GroupId,
        under: DfsPath,
        from: Option<Bytes>,
    ) -> Result<UploadPage> {
        self.cluster.ensure_quorum(shard)?;
        let _permit = caller.acquire_read_permit().await;
        let shard = self.replicas.shard(shard)?;
        let user = caller.principal();
        let filter = UploadFilter { under, user };
        let time = shard.proposer.time();
        let list = move |view: &dyn KeyspaceRead| {
            read::unfinished_uploads(view, &filter, from.as_ref(), time)
        };
        shard.read_names(ReadLevel::Linearizable, list).await
    }

    /// Aborts an upload, which need not be the caller's own. The state machine lets
    /// only its owner abort a native upload, so the leader proposes that in the owner's name.
    ///
    /// # Errors
    /// `Reason::NoSuchUpload`, also if the caller may not abort it; `conflict` if it has been idle for
    /// less than `idle_ms_min`.
    pub(crate) async fn abort_unfinished(
        &self,
        caller: &Caller,
        group: GroupId,
        upload: UploadRef,
        idle_ms_min: u64,
    ) -> Result<()> {
        self.cluster.ensure_quorum(group)?;
        let shard = self.replicas.shard(group)?;
        let time = shard.proposer.time();
        let user = caller.principal();
        let find =
            move |view: &dyn KeyspaceRead| read::unfinished_upload(view, &user, &upload, time);
        let found = shard.read_names(ReadLevel::Linearizable, find).await?;
        let found = found.ok_or(Reason::NoSuchUpload)?;
        if found.idle_ms < idle_ms_min {
            let why = "the upload is active again, so it was not aborted";
            return Err(Error::new(Code::Conflict, why));
        }
        let op = match found.multipart_created {
            None => Op::Abort(found.upload),
            Some(_) => Op::Multipart(Box::new(MultipartOp {
                path: found.path,
                upload: found.upload.id,
                step: MultipartStep::Abort,
            })),
        };
        let mutation = Mutation {
            session: SessionId(self.env.rng.bytes16()),
            slot: SessionSlot(0),
            seq: OpSeq(1),
            first_contact: shard.applied_time(),
            digest: 0,
            atomic: false,
            ops: vec![op],
            extensions: Extensions::default(),
        };
        let owner = Caller {
            uid: found.user,
            ..caller.clone()
        };
        let done = self.mutate(&owner, group, mutation, &[], Ack::Quorum);
        match done.await? {
            ClientResponse::Mutated { results, .. } => match results.first() {
                Some(Err(rejection)) => Err(rejection.reason.into()),
                _ => Ok(()),
            },
            _ => Ok(()),
        }
    }
}
