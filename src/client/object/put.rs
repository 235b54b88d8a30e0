//! Writes an object, from a stream or as a copy of another file.

use crate::client::Client;
use crate::object::read::Object;
use crate::transfer::progress::NoProgress;
use crate::upload::body::BodyReader;
use crate::upload::compose::Composer;
use crate::upload::options::PutOptions;
use crate::upload::target::{Placement, WriteTarget};
use crate::upload::writer::Writer;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, DfsPath, ETag, Precondition, S3Checksum, UploadId, Xattrs};
use dfs_proto::{Data, ObjectOp, ObjectStep, Op, PutObject};
use futures::{FutureExt, Stream};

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
}

impl Client {
    /// Stores `body` as an object, and returns the new version. `size` is the length that the sender
    /// has declared, if any. `finish` is called between the end of the body and the commit.
    ///
    /// All uploads of a client and its access keys share one budget of memory. Concurrent objects of
    /// up to 256 KiB share a request.
    ///
    /// # Errors
    /// The error of `body` or `finish`, or `usage` if the length differs from `size`; nothing is
    /// committed then. `exists` or `conflict` if the precondition fails, which a large body may learn
    /// before it is read. `unavailable`, with `may_have_happened` set if the outcome is unknown.
    pub async fn put_object(
        &self,
        target: &ObjectTarget,
        body: impl Stream<Item = Result<Bytes>> + Send + Unpin,
        size: Option<u64>,
        finish: impl FnOnce() -> Result<ObjectAttrs> + Send,
    ) -> Result<ETag> {
        let reserve = |upload| target.reserve(upload);
        let put = |data, hash| Ok(target.put(data, hash, finish()?));
        let body = BodyReader::new(body, size);
        let done = self.commit_body(&target.path, reserve, body, put).await?;
        Ok(done.etag)
    }

    /// Writes the content of an open version as an object, and returns the new version. No chunk is
    /// transferred. The source may be the target.
    ///
    /// # Errors
    /// `conflict` if the source is not a regular file; otherwise as for
    /// [`put_object`](Self::put_object).
    pub async fn copy_object(
        &self,
        source: &Object,
        target: &ObjectTarget,
        attrs: ObjectAttrs,
    ) -> Result<ETag> {
        let copy = async {
            let options = PutOptions::default();
            let writer = Writer::new(self, &options, &NoProgress);
            let reserve = |upload| target.reserve(upload);
            let place = WriteTarget::new(&target.path, Placement::Replace(options.overwrite));
            let composer = Composer::new(&writer, place, target.precondition);
            let mut composer = composer.reserving_by(&reserve);
            if let Err(error) = composer.add_open(&source.version).await {
                return Err(composer.abandon(error).await);
            }
            let put = |data| target.put(data, source.file().hash(), attrs);
            composer.commit_as(put).await
        };
        let done = copy.boxed().await;
        Ok(done.map_err(|error| error.at(&target.path))?.etag)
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
        self.op(ObjectStep::Put(PutObject {
            precondition: self.precondition,
            data,
            hash,
            xattrs: attrs.xattrs,
            checksum: attrs.checksum,
        }))
    }

    fn op(&self, step: ObjectStep) -> Op {
        ObjectOp::new(&self.bucket, &self.path, step).into()
    }
}
