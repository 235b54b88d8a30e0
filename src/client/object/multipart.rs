//! Multipart uploads. The cluster holds all their state, so any client of the same user can continue
//! one.

use crate::client::Objects;
use crate::rpc::call::Destination;
use crate::upload::pipeline::store::StoreOptions;
use crate::upload::source::UploadSource;
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, ReadLevel, RouteKey, UploadId, WallTime, Xattrs};
use dfs_proto::call::client as call;
use dfs_proto::{
    Completion, MultipartInfo, MultipartOp, MultipartStep, NewLock, Op, OpOutput, PartDigests,
    PartsPage,
};
use futures::{Stream, StreamExt};

/// Bytes at the start of an upload's id that hold its creation time in milliseconds.
const ID_TIME_BYTES: usize = 6;

/// Names a multipart upload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultipartRef {
    /// The path of its object.
    pub path: DfsPath,
    /// The id that [`Objects::create_multipart`] returned.
    pub id: UploadId,
}

impl MultipartRef {
    /// Returns when the upload was created, by the clock of the client that chose its id.
    pub fn created(&self) -> WallTime {
        let bytes = self.id.0[..ID_TIME_BYTES].iter();
        WallTime(bytes.fold(0, |ms, byte| (ms << 8) | i64::from(*byte)))
    }

    fn op(&self, step: MultipartStep) -> Op {
        Op::Multipart(Box::new(MultipartOp {
            path: self.path.clone(),
            upload: self.id,
            step,
        }))
    }
}

impl Objects<'_> {
    /// Starts a multipart upload of the object at `path`, and creates its missing ancestors below
    /// `bucket`. The upload keeps `xattrs` for the caller. Ids sort by creation time, and their last
    /// byte is the caller's `label`.
    ///
    /// # Errors
    /// As [`Objects::put`].
    pub async fn create_multipart(
        self,
        bucket: &DfsPath,
        path: &DfsPath,
        xattrs: Xattrs,
        label: u8,
    ) -> Result<UploadId> {
        let env = self.client.env();
        let mut id = env.rng.bytes16();
        let now = env.clock.wall().0.to_be_bytes();
        id[..ID_TIME_BYTES].copy_from_slice(&now[now.len() - ID_TIME_BYTES..]);
        id[id.len() - 1] = label;
        let path = path.clone();
        let id = UploadId(id);
        let create = MultipartRef { path, id }.op(MultipartStep::Create {
            bucket_depth: bucket.depth() as u16,
            xattrs,
        });
        self.rpc.change_shared(create).await.map(|_| id)
    }

    /// Stores a body as the part with this number, in place of any earlier one. `finish` gets the MD5
    /// of the body, after its end and before the part becomes visible.
    ///
    /// # Errors
    /// `Reason::NoSuchMultipartUpload`; `Reason::OtherUsersUpload`; those of the body and of
    /// `finish`; `usage` if the body does not have `size` bytes.
    pub async fn upload_part(
        self,
        upload: &MultipartRef,
        number: u16,
        body: impl Stream<Item = Result<Bytes>> + Send + Unpin,
        size: u64,
        finish: impl FnOnce([u8; 16]) -> Result<PartDigests> + Send,
    ) -> Result<()> {
        let md5 = self.client.memory().md5.hasher(self.client.env());
        let reserve = |reservation| upload.op(MultipartStep::ReservePart { reservation });
        let put = |data, _| {
            let digests = finish(md5.digest())?;
            Ok(upload.op(MultipartStep::PutPart {
                number,
                data,
                digests,
            }))
        };
        let body = UploadSource::body(body.boxed(), Some(size), false);
        let options = StoreOptions {
            hashes_content: false,
            md5: Some(&md5),
            ..StoreOptions::default()
        };
        let stored = self.put_body(&upload.path, body, options, &reserve, Box::new(put));
        stored.await.map(drop)
    }

    /// Writes the object from the named parts in one step, and ends the upload. A rejection leaves
    /// the upload as it was.
    ///
    /// # Errors
    /// `Reason::NoSuchMultipartUpload`, also if it is complete already; `Reason::InvalidPart`;
    /// otherwise as [`Objects::put`].
    pub async fn complete_multipart(
        self,
        upload: &MultipartRef,
        completion: Completion,
        lock: NewLock,
    ) -> Result<OpOutput> {
        let complete = upload.op(MultipartStep::Complete(completion, lock));
        // This may use up the work limit of a request, and so must not share one.
        self.rpc.send_one(complete).await
    }

    /// Drops an upload with its parts.
    ///
    /// # Errors
    /// `Reason::NoSuchMultipartUpload`; `Reason::OtherUsersUpload`.
    pub async fn abort_multipart(self, upload: &MultipartRef) -> Result<()> {
        let abort = upload.op(MultipartStep::Abort);
        // This may use up the work limit of a request, and so must not share one.
        self.rpc.send_one(abort).await.map(drop)
    }

    /// Returns at most `limit` parts whose numbers are above `after`.
    ///
    /// # Errors
    /// `Reason::NoSuchMultipartUpload`; `Reason::OtherUsersUpload`.
    pub async fn list_parts(
        self,
        upload: &MultipartRef,
        after: u16,
        limit: u16,
    ) -> Result<PartsPage> {
        let query = call::Parts {
            path: upload.path.clone(),
            upload: upload.id,
            after,
            limit,
        };
        let dir = upload.path.parent().unwrap_or_else(DfsPath::root);
        let page = self
            .rpc
            .call(Destination::Path(RouteKey::entry(&upload.path)), query)
            .await;
        page.map_err(|error| error.at(&dir))
    }

    /// Passes each of the user's multipart uploads below a directory to `visit`, in no particular
    /// order. An administrator gets those of all users. An upload may be missed or repeated if its
    /// directory is renamed or moves to another shard meanwhile.
    ///
    /// # Errors
    /// As [`Fs::list`](crate::Fs::list) for `top`; `unavailable` if a shard below it is.
    pub async fn visit_multipart_uploads(
        self,
        top: &DfsPath,
        mut visit: impl FnMut(MultipartInfo) + Send,
    ) -> Result<()> {
        let mut pending = vec![(top.clone(), None)];
        while let Some((dir, from)) = pending.pop() {
            let query = |dir| call::MultipartUploads { dir, from };
            let page = match self
                .client
                .fs()
                .read_path(&dir, ReadLevel::Linearizable, query)
                .await
            {
                Ok(page) => page,
                // A child shard that was removed meanwhile, or that belongs to other users.
                Err(error)
                    if dir != *top && matches!(error.code, Code::NotFound | Code::Denied) =>
                {
                    continue;
                }
                Err(error) => return Err(error),
            };
            page.uploads.into_iter().for_each(&mut visit);
            pending.extend(page.child_shards.into_iter().map(|root| (root, None)));
            pending.extend(page.next.map(|next| (dir, Some(next))));
        }
        Ok(())
    }
}
