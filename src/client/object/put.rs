//! Writes an object, from a stream or as a copy of another file.

use crate::client::Objects;
use crate::object::read::Object;
use crate::rpc::change::ChangeRequest;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::compose::Composer;
use crate::upload::pipeline::content::StoredContent;
use crate::upload::pipeline::reservation::ReserveOp;
use crate::upload::pipeline::store::StoreOptions;
use crate::upload::pipeline::uploader::Uploader;
use crate::upload::source::UploadSource;
use bytes::Bytes;
use dfs_access::CannedAcl;
use dfs_core::error::Result;
use dfs_core::types::{
    ChunkHash, DfsPath, ETag, ImportedFrom, Precondition, S3Checksum, UploadId, Xattrs,
};
use dfs_proto::{Data, NewLock, NewPublicAcl, ObjectOp, ObjectStep, Op, OpOutput, PutObject};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt, TryFutureExt};

/// Returns the operation that commits content with this hash, or rejects the content.
type CommitOp<'a> = Box<dyn FnOnce(Data, Option<ChunkHash>) -> Result<Op> + Send + 'a>;

/// Where an object is written. Missing directories between the bucket and the object are created
/// as implicit ones.
#[derive(Clone, Debug)]
pub struct ObjectTarget {
    /// The directory of the bucket, which must exist.
    pub bucket: DfsPath,
    /// The path of the object, below `bucket`.
    pub path: DfsPath,
    /// Checked at the commit. A plain S3 PUT has `Precondition::Supersede`.
    pub precondition: Precondition,
}

/// What is committed together with the content of an object.
#[derive(Clone, Debug, Default)]
pub struct ObjectAttrs {
    /// All extended attributes; those of the replaced version are not kept.
    pub xattrs: Xattrs,
    /// The S3 ETag, which the cluster does not verify. `None`: the object has none.
    pub checksum: Option<S3Checksum>,
    /// The retention and legal hold, which need Object Lock. An import takes none.
    pub lock: NewLock,
    /// The public ACL, which only a gateway or an administrator may set. `None`: private.
    pub acl: Option<CannedAcl>,
}

impl<'a> Objects<'a> {
    /// Stores `body` as an object, and returns the new version. `size` is the length that the sender
    /// has declared, if any. `finish` gets the MD5 of the body, between its end and the commit.
    ///
    /// All uploads of a client and its access keys share one budget of memory. Concurrent objects of
    /// up to 256 KiB share a request.
    ///
    /// # Errors
    /// The error of `body` or `finish`, or `usage` if the length differs from `size`; nothing is
    /// committed then. `exists` or `conflict` if the precondition fails, which a large body may learn
    /// before it is read. `unavailable`, with `may_have_happened` set if the outcome is unknown.
    pub async fn put(
        self,
        target: &ObjectTarget,
        body: impl Stream<Item = Result<Bytes>> + Send + Unpin,
        size: Option<u64>,
        finish: impl FnOnce([u8; 16]) -> Result<ObjectAttrs> + Send,
    ) -> Result<OpOutput> {
        let md5 = self.client.memory().md5.hasher(self.client.env());
        let reserve = |upload| target.reserve(upload);
        let put = |data, hash| Ok(target.put(data, hash, finish(md5.digest())?));
        let body = UploadSource::body(body.boxed(), size, false);
        let options = StoreOptions {
            md5: Some(&md5),
            ..StoreOptions::default()
        };
        let done = self.put_body(&target.path, body, options, &reserve, Box::new(put));
        done.await
    }

    /// Like [`put`](Self::put), for the copy of an object of another store. The version records
    /// `source`, and gets its time.
    pub fn import(
        self,
        target: &'a ObjectTarget,
        source: ImportedFrom,
        body: BoxStream<'a, Result<Bytes>>,
        size: u64,
        finish: Box<dyn FnOnce() -> Result<ObjectAttrs> + Send + 'a>,
    ) -> BoxFuture<'a, Result<ETag>> {
        Box::pin(async move {
            let reserve = |upload| target.reserve(upload);
            let import = |data, hash| {
                let mut object = target.object(data, hash, finish()?);
                object.imported_from = Some(source);
                Ok(target.op(ObjectStep::Put(object)))
            };
            let body = UploadSource::body(body, Some(size), false);
            let options = StoreOptions::default();
            let done = self.put_body(&target.path, body, options, &reserve, Box::new(import));
            Ok(done.await?.etag)
        })
    }

    /// Writes the content of an open version as an object, and returns the new version. Chunks are
    /// shared as by [`Files::copy`](crate::Files::copy). The source may be the target.
    ///
    /// # Errors
    /// `conflict` if the source is not a regular file; otherwise as for
    /// [`put`](Self::put).
    pub fn copy(
        self,
        source: &'a Object,
        target: &'a ObjectTarget,
        attrs: ObjectAttrs,
    ) -> BoxFuture<'a, Result<OpOutput>> {
        let copy = async move {
            let uploader = Uploader::new(self.client, &PutOptions::default());
            let reserve = |upload| target.reserve(upload);
            let mut composer = Composer::new(&uploader, &target.path, &reserve);
            if let Err(error) = composer.add_open(&source.version).await {
                return Err(composer.abandon(error).await);
            }
            let content = composer.finish(source.file().hash());
            let put = |data, hash| Ok(target.put(data, hash, attrs));
            self.commit_content(content, Box::new(put)).await
        };
        copy.map_err(move |error| error.at(&target.path)).boxed()
    }

    /// Writes a body for `path`. A small one is embedded in the operation of `commit`; for a large
    /// one, `reserve` starts an upload. `commit` is called only if the body ends without an error.
    pub(super) fn put_body(
        self,
        path: &'a DfsPath,
        mut body: UploadSource<'a>,
        options: StoreOptions<'a>,
        reserve: ReserveOp<'a>,
        commit: CommitOp<'a>,
    ) -> BoxFuture<'a, Result<OpOutput>> {
        let put = async move {
            let small = body.read_if_small(self.client.env(), self.client.embedded_bytes_max());
            if let Some(bytes) = small.await? {
                let hash = options.hashes_content.then(|| ChunkHash::of(&bytes));
                if let Some(md5) = options.md5 {
                    md5.update(bytes.clone()).await;
                }
                let op = commit(bytes.into(), hash)?;
                return self.rpc.change_shared(op).await;
            }
            let uploader = Uploader::new(self.client, &PutOptions::default());
            let upload = uploader.reserve(path, reserve).await?;
            let content = upload.store(&mut body, options).await?;
            self.commit_content(content, commit).await
        };
        put.map_err(move |error| error.at(path)).boxed()
    }

    async fn commit_content(self, content: StoredContent, op: CommitOp<'_>) -> Result<OpOutput> {
        let StoredContent {
            data,
            mut summary,
            chunks,
        } = content;
        match op(data, summary.hash) {
            Ok(op) => {
                let change = ChangeRequest::new(vec![op]);
                Ok(chunks.commit(self.client, change, &mut summary).await?.1)
            }
            Err(error) => {
                chunks.abort().await;
                Err(error)
            }
        }
    }
}

impl ObjectTarget {
    fn reserve(&self, upload: UploadId) -> Op {
        let precondition = self.precondition;
        self.op(ObjectStep::Reserve {
            upload,
            precondition,
        })
    }

    fn put(&self, data: Data, hash: Option<ChunkHash>, attrs: ObjectAttrs) -> Op {
        self.op(ObjectStep::Put(self.object(data, hash, attrs)))
    }

    fn object(&self, data: Data, hash: Option<ChunkHash>, attrs: ObjectAttrs) -> PutObject {
        PutObject {
            precondition: self.precondition,
            data,
            hash,
            xattrs: attrs.xattrs,
            checksum: attrs.checksum,
            lock: attrs.lock,
            imported_from: None,
            acl: attrs.acl.map(|acl| NewPublicAcl::new(acl, &self.bucket)),
        }
    }

    fn op(&self, step: ObjectStep) -> Op {
        ObjectOp::new(&self.bucket, &self.path, step).into()
    }
}
