//! The reads of a gateway: the documents of a bucket, and a version of a file as streams of its ranges.

use crate::client::{Client, Objects};
use crate::download::read_ahead::{READ_AHEAD_BYTES_DEFAULT, ReadAhead};
use crate::download::reader::Reader;
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{DfsPath, FileInfo, FileVersion, PolicyAction, ReadLevel, VersionId, Xattrs};
use dfs_proto::BucketInfo;
use dfs_proto::call::client as call;
use futures::TryFutureExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use std::ops::Range;
use std::sync::Arc;

/// The first read-ahead window of a stream, and so the memory that a slow consumer holds.
const FIRST_WINDOW_BYTES: u64 = 2 * MIB;
/// What a stream delivers before other work gets a turn. Hashing it takes a few milliseconds.
const TURN_BYTES: u64 = MIB;

/// The verified bytes of a range, in order. It ends after an error. Dropping it cancels the read.
pub type ObjectStream = BoxStream<'static, Result<Bytes>>;

/// One version of a file with its attributes. It stays readable for as long as this value or one of
/// its streams lives, even if the file is replaced or removed.
#[derive(Clone)]
pub struct Object {
    pub(super) version: Arc<OpenVersion>,
}

impl<'a> Objects<'a> {
    /// Has an action on a bucket decided, and returns the document that it reads, if any. With `None`, an
    /// administrator gets those that gateways apply. Fails like [`Fs::stat`](crate::Fs::stat).
    pub async fn bucket(
        self,
        bucket: &DfsPath,
        action: Option<PolicyAction>,
    ) -> Result<BucketInfo> {
        let request = |path| call::Bucket { path, action };
        self.client
            .fs()
            .read_path(bucket, ReadLevel::Linearizable, request)
            .await
    }

    /// Opens a version (`None`: the current one) of anything but a directory. That takes one request,
    /// which concurrent linearizable calls share, and which also returns inline content.
    ///
    /// # Errors
    /// `not_found`; `denied` without read permission; `conflict` for a directory.
    pub fn open(
        self,
        path: &'a DfsPath,
        version: Option<FileVersion>,
        level: ReadLevel,
    ) -> BoxFuture<'a, Result<Object>> {
        Box::pin(async move {
            let resolved = self
                .rpc
                .resolve_shared((path.clone(), version), level)
                .await?;
            let version =
                OpenVersion::new(self.client, path, resolved).map_err(|error| error.at(path))?;
            let version = Arc::new(version);
            Ok(Object { version })
        })
    }

    /// Like a linearizable [`open`](Self::open), by id. It takes more requests only if the id does
    /// not tell the version's number: for an old `null`, or after a rewrite.
    pub fn open_version(
        self,
        path: &'a DfsPath,
        id: Option<VersionId>,
    ) -> BoxFuture<'a, Result<Object>> {
        let level = ReadLevel::Linearizable;
        let (id, likely) = match id {
            None => return self.open(path, None, level),
            Some(VersionId::Number(number)) => return self.open(path, Some(number), level),
            Some(id @ VersionId::Null) => (id, None),
            Some(id @ VersionId::ETag(etag)) => (id, Some(etag.version)),
        };
        let open = move |number| async move {
            let object = self.open(path, number, level).await?;
            let file = object.file();
            let has_id = matches!(id, VersionId::ETag(etag) if file.has_id(etag));
            // An earlier file of this name may have had a version with the same number.
            if file.version_id() != id && !has_id {
                return Err(Reason::NoSuchVersion {
                    current: file.version,
                }
                .at(path));
            }
            Ok(object)
        };
        Box::pin(async move {
            match open(likely).await {
                Err(error) if error.code == Code::NotFound || error.is(Reason::IsDir) => {}
                opened => return opened,
            }
            let file = self.client.versioning().stat(path, Some(id), level).await?;
            open(Some(file.version)).await
        })
    }
}

impl Object {
    /// Returns the path by which the version was opened.
    pub fn path(&self) -> &DfsPath {
        &self.version.path
    }

    /// Returns the attributes of the version.
    pub fn file(&self) -> &FileInfo {
        &self.version.file
    }

    /// Returns the extended attributes of the version.
    pub fn xattrs(&self) -> &Xattrs {
        &self.version.xattrs
    }

    /// Returns a stream of these bytes. Nothing is fetched before it is polled.
    ///
    /// # Errors
    /// `conflict` unless the file is a regular one; `usage` if the range exceeds it. The stream fails
    /// like [`Files::cat`](crate::Files::cat).
    pub fn read(&self, range: Range<u64>) -> Result<ObjectStream> {
        let version = self.version.clone();
        let size = self.file().size;
        version.ensure_regular()?;
        if range.start > range.end || range.end > size {
            let Range { start, end } = range;
            let why = format!("the range from {start} to {end} is not within its {size} bytes");
            return Err(Error::usage(why).at(self.path()));
        }
        version.expect_to_read(range.end - range.start);
        let path = version.path.clone();
        let window = ReadAhead::new(FIRST_WINDOW_BYTES, READ_AHEAD_BYTES_DEFAULT);
        let pieces = std::future::ready(Reader::open(version))
            .map_ok(move |reader| Arc::new(reader).stream(range, window))
            .try_flatten_stream();
        let pieces = cooperative(self.version.client.clone(), pieces.boxed());
        Ok(pieces.map_err(move |error| error.at(&path)).boxed())
    }
}

impl std::fmt::Debug for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut object = f.debug_struct("Object");
        object.field("path", self.path()).finish_non_exhaustive()
    }
}

/// Makes a stream yield to the runtime, and end if its client is cancelled. A hole is always ready,
/// so its consumer would otherwise hold a thread, and keep its own task from noticing anything else.
fn cooperative(client: Client, pieces: ObjectStream) -> ObjectStream {
    let next = |(client, mut pieces, mut turn_bytes): (Client, ObjectStream, u64)| async move {
        if turn_bytes >= TURN_BYTES {
            tokio::task::yield_now().await;
            client.ensure_not_cancelled()?;
            turn_bytes = 0;
        }
        let Some(piece) = pieces.try_next().await? else {
            return Ok(None);
        };
        turn_bytes += piece.len() as u64;
        Ok(Some((piece, (client, pieces, turn_bytes))))
    };
    stream::try_unfold((client, pieces, 0), next).boxed()
}
