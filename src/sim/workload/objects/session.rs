//! Executes and records the operations of one client on the keys of one bucket.

use crate::checker::bucket::{Condition, Key, KeyOp, MARKER, Reply};
use crate::checker::history::{ContentId, Outcome};
use crate::harness::config::{CHUNK_BYTES, INLINE_BYTES};
use crate::workload::cross_shard_rename::path;
use crate::workload::objects::state::{BUCKET_DIR, Content, Objects};
use crate::workload::recorder::Recorder;
use bytes::Bytes;
use dfs_client::{Client, Object, ObjectAttrs, ObjectTarget};
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{DfsPath, ETag, FileInfo, Precondition, ReadLevel, S3Checksum, Xattrs};
use futures::{TryStreamExt, stream};
use rand::RngExt;
use rand::rngs::StdRng;

const LEVEL: ReadLevel = ReadLevel::Linearizable;

/// One client in one bucket. Its methods return the errors that are no [`Reply`].
#[derive(Clone)]
pub struct Session {
    pub client: Client,
    /// The number of the client.
    pub number: usize,
    pub recorder: Recorder,
    pub objects: Objects,
    pub bucket: usize,
}

/// Returns the extended attributes that are written with a content.
pub fn xattrs_of(content: ContentId) -> Xattrs {
    Xattrs([("user.content".to_owned(), Bytes::from(content.to_string()))].into())
}

/// Returns the rejection that an error of a change stands for.
pub fn rejection(error: &Error) -> Option<Reply> {
    match error.reason.filter(|_| !error.may_have_happened)? {
        Reason::FileExists { .. }
        | Reason::NameTaken
        | Reason::DirExists
        | Reason::VersionMismatch { .. }
        | Reason::Replaced { .. }
        | Reason::ExpectedFileGone => Some(Reply::ConditionFailed),
        Reason::IsDir | Reason::NotDir { .. } | Reason::AncestorNotDir { .. } => {
            Some(Reply::Conflict)
        }
        _ => None,
    }
}

/// Returns whether an error says that its path is no object.
fn is_missing(error: &Error) -> bool {
    use Reason::{AncestorNotDir, IsDir, NoSuchAncestor, NoSuchEntry};
    matches!(
        error.reason,
        Some(NoSuchEntry | NoSuchAncestor { .. } | AncestorNotDir { .. } | IsDir)
    )
}

impl Session {
    pub fn dir(&self) -> DfsPath {
        path(&format!("{BUCKET_DIR}/b{}", self.bucket))
    }

    pub fn path(&self, key: Key) -> DfsPath {
        path(&format!("{}/{}", self.dir(), key.trim_end_matches('/')))
    }

    pub fn violation(&self, text: &str) {
        (self.recorder).violation(format!("objects: {}: {text}", self.dir()));
    }

    pub fn now(&self) -> u64 {
        self.objects.lock().tick()
    }

    pub fn content(&self, id: ContentId) -> Content {
        self.objects.lock().contents[id as usize].clone()
    }

    /// Generates a content that is inline, or has one or several chunks.
    pub fn new_content(&self, rng: &mut StdRng) -> ContentId {
        let (min, max) = match rng.random_range(0..8) {
            0 => (CHUNK_BYTES, 3 * CHUNK_BYTES),
            1 => (INLINE_BYTES, CHUNK_BYTES),
            _ => (8, 100),
        };
        let (_, bytes) = (self.recorder).new_content(rng.random_range(min..max) as usize);
        self.objects.lock().add_content(bytes, 0)
    }

    /// Returns the precondition for a condition; `any` for none. It names half of the contents by
    /// their native ETag.
    pub fn precondition(&self, condition: Condition, any: Precondition) -> Precondition {
        match condition {
            Condition::Any => any,
            Condition::Absent => Precondition::Absent,
            Condition::Exists => Precondition::Exists,
            Condition::Is(id) => match self.content(id).etag {
                Some(etag) if id.is_multiple_of(2) => Precondition::Matches(etag),
                _ => Precondition::MatchesS3(self.content(id).checksum),
            },
            Condition::IsNot(id) => Precondition::DiffersFromS3(self.content(id).checksum),
        }
    }

    /// Records the ETag of a content. It must be its only one, and that of no other content.
    pub fn note_etag(&self, id: ContentId, etag: ETag) {
        let mut state = self.objects.lock();
        let known = state.contents[id as usize].etag.replace(etag);
        let holders = state.contents.iter().filter(|it| it.etag == Some(etag));
        if holders.count() > 1 {
            self.violation(&format!("the ETag {etag} was issued twice"));
        } else if let Some(known) = known.filter(|known| *known != etag) {
            self.violation(&format!("one version has the ETags {known} and {etag}"));
        }
    }

    /// Returns the content that a version has according to its checksum.
    pub fn identify(&self, file: &FileInfo) -> Result<ContentId> {
        let checksum: Option<S3Checksum> = file.attrs.extensions.get();
        let fits = |it: &Content| Some(it.checksum) == checksum;
        let found = self.objects.lock().contents.iter().position(fits);
        let unknown = || Error::usage(format!("no client wrote a version with {checksum:?}"));
        let id = found.ok_or_else(unknown)? as ContentId;
        self.note_etag(id, file.etag());
        Ok(id)
    }

    /// Records a read that was invoked at this time and has just returned.
    pub fn observed(&self, invoked: u64, op: KeyOp, reply: Reply) {
        let at = (self.objects.lock()).invoke(self.bucket, self.number, op, invoked);
        self.complete(at, Outcome::Responded(reply));
    }

    /// Records a change while `work` makes it.
    pub async fn change(
        &self,
        op: KeyOp,
        work: impl Future<Output = Result<Reply>>,
    ) -> Result<Reply> {
        let invoked = self.now();
        let at = (self.objects.lock()).invoke(self.bucket, self.number, op, invoked);
        let result = work.await.or_else(|error| rejection(&error).ok_or(error));
        let outcome = match &result {
            Ok(reply) => Outcome::Responded(reply.clone()),
            Err(error) if error.may_have_happened => Outcome::Unknown,
            Err(_) => Outcome::NotDone,
        };
        self.complete(at, outcome);
        if result.as_ref().is_ok_and(|reply| *reply == Reply::Done) {
            self.recorder.checked(match op {
                KeyOp::Rename(..) => "renamed objects",
                KeyOp::DeleteVersion(..) => "deleted versions",
                _ => "changed keys",
            });
        }
        result
    }

    fn complete(&self, at: usize, outcome: Outcome<Reply>) {
        let event = self.objects.lock().complete(self.bucket, at, outcome);
        (self.recorder).trace(format_args!("bucket {} {event:?}", self.bucket));
    }

    /// Writes a content; as a copy if there is a `source` with the same bytes.
    pub async fn put(
        &self,
        (key, condition): (Key, Condition),
        id: ContentId,
        source: Option<&Object>,
    ) -> Result<Reply> {
        let Content {
            bytes, checksum, ..
        } = self.content(id);
        let target = ObjectTarget {
            bucket: self.dir(),
            path: self.path(key),
            precondition: self.precondition(condition, Precondition::Supersede),
        };
        let attrs = ObjectAttrs {
            xattrs: xattrs_of(id),
            checksum: Some(checksum),
            ..ObjectAttrs::default()
        };
        let client = &self.client;
        let size = bytes.len() as u64;
        let start = || self.objects.lock().start_upload(self.bucket, key);
        let upload = (size > INLINE_BYTES).then(start);
        let work = async {
            let written = match source {
                Some(source) => client.objects().copy(source, &target, attrs).await?,
                None => {
                    let size = id.is_multiple_of(2).then_some(size);
                    let body = stream::iter([Ok(bytes)]);
                    client
                        .objects()
                        .put(&target, body, size, |_| Ok(attrs))
                        .await?
                }
            };
            self.note_etag(id, written.etag);
            if let Some(index) = upload {
                self.objects.lock().end_upload(self.bucket, index);
            }
            Ok(Reply::Done)
        };
        let op = KeyOp::Put(key, id, condition);
        self.change(op, Box::pin(work)).await
    }

    pub async fn copy(&self, from: Key, to: (Key, Condition)) -> Result<()> {
        if let Some((object, id)) = self.get(from).await? {
            let bytes = self.content(id).bytes;
            let copy = self.objects.lock().add_content(bytes, 0);
            self.put(to, copy, Some(&object)).await?;
        }
        Ok(())
    }

    pub async fn put_marker(&self, key: Key, condition: Condition) -> Result<Reply> {
        let wanted = self.precondition(condition, Precondition::Supersede);
        let dir = self.dir();
        let at = self.path(key);
        let work = async {
            self.client
                .objects()
                .put_dir_marker(&dir, &at, wanted, Default::default(), None)
                .await?;
            Ok(Reply::Done)
        };
        self.change(KeyOp::Put(key, MARKER, condition), work).await
    }

    pub async fn delete_marker(&self, key: Key) -> Result<Reply> {
        let dir = self.dir();
        let at = self.path(key);
        let work = async {
            self.client.objects().delete_dir_marker(&dir, &at).await?;
            Ok(Reply::Done)
        };
        self.change(KeyOp::DeleteMarker(key), work).await
    }

    pub async fn delete(&self, key: Key, condition: Condition) -> Result<Reply> {
        let wanted = self.precondition(condition, Precondition::Any);
        let work = self.remove(key, wanted, None);
        self.change(KeyOp::Delete(key, condition), work).await
    }

    /// Deletes a version whose ETag is known.
    pub async fn delete_version(&self, key: Key, id: ContentId) -> Result<Reply> {
        let etag = self.content(id).etag.expect("a client has seen it");
        let work = self.remove(key, Precondition::Any, Some(etag));
        self.change(KeyOp::DeleteVersion(key, id), work).await
    }

    async fn remove(&self, key: Key, wanted: Precondition, version: Option<ETag>) -> Result<Reply> {
        let dir = self.dir();
        let at = self.path(key);
        let removed = self.client.objects().delete(&dir, &at, wanted, version);
        Ok(removed.await?.map_or(Reply::Missing, |_| Reply::Done))
    }

    pub async fn rename(&self, from: (Key, Condition), to: (Key, Condition)) -> Result<Reply> {
        let dir = self.dir();
        let old = self.path(from.0);
        let new = self.path(to.0);
        let source = self.precondition(from.1, Precondition::Any);
        let target = self.precondition(to.1, Precondition::Supersede);
        let work = async {
            let renamed = self
                .client
                .objects()
                .rename(&dir, &old, &new, source, target);
            match renamed.await {
                Err(e) if is_missing(&e) && e.path.as_deref() == Some(old.as_str()) => {
                    Ok(Reply::Missing)
                }
                renamed => renamed.map(|_| Reply::Done),
            }
        };
        self.change(KeyOp::Rename(from, to), work).await
    }

    /// Reads the current version of a key, if there is one.
    pub async fn get(&self, key: Key) -> Result<Option<(Object, ContentId)>> {
        let invoked = self.now();
        let at = self.path(key);
        let object = match self.client.objects().open(&at, None, LEVEL).await {
            Err(error) if is_missing(&error) => {
                self.observed(invoked, KeyOp::Get(key), Reply::Missing);
                return Ok(None);
            }
            opened => opened?,
        };
        let id = self.identify(object.file())?;
        self.observed(invoked, KeyOp::Get(key), Reply::Current(id));
        self.verify(&object, id).await?;
        Ok(Some((object, id)))
    }

    /// Lists the versions of a key. With `read`, reads them too; no client may delete one then.
    pub async fn versions(&self, key: Key, read: bool) -> Result<()> {
        let invoked = self.now();
        let at = self.path(key);
        let files = match self.client.fs().versions(&at, LEVEL).await {
            Err(error) if is_missing(&error) => {
                self.observed(invoked, KeyOp::Versions(key), Reply::Missing);
                return Ok(());
            }
            listed => listed?,
        };
        let mut ids = Vec::new();
        for file in files.iter().rev() {
            let id = self.identify(file)?;
            ids.push(id);
            if read {
                let opened = self.client.objects().open(&at, Some(file.version), LEVEL);
                let object = opened.await?;
                self.verify(&object, id).await?;
            }
        }
        self.observed(invoked, KeyOp::Versions(key), Reply::Versions(ids));
        Ok(())
    }

    /// Compares the bytes and the extended attributes of a version with those that were written.
    async fn verify(&self, object: &Object, id: ContentId) -> Result<()> {
        let pieces: Vec<Bytes> = object.read(0..object.file().size)?.try_collect().await?;
        if pieces.concat() != self.content(id).bytes || *object.xattrs() != xattrs_of(id) {
            self.violation(&format!("{} differs from content {id}", object.path()));
        }
        self.recorder.checked("objects read");
        Ok(())
    }
}
