//! What every operation is given: a client that acts for the request's access key, and the directory
//! that holds the buckets.

use std::sync::Arc;

use bytes::Bytes;
use dfs_client::access::lifecycle::Lifecycle;
use dfs_client::types::{self, DfsPath, Kind, Precondition, ReadLevel, Uid, VersionId, Versioning};
use dfs_client::{
    AttrChanges, Client, DirInfo, EntryInfo, Fs, Object, Objects, Op, OpIds, Reason, VersionStep,
    VersioningReason, XattrChange,
};
use dfs_gateway_server::{Gateway, Key as AccessKey, Peer};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::{S3Error, S3ErrorCode, S3Result, dto, s3_error};

use crate::error::{
    by_code, no_such_bucket, not_implemented, of_versioning, printable, to_s3, with_header,
};
use crate::headers::{etag, metadata, tags};
use crate::key::Key;
use crate::public::{self, Subject};

/// S3 promises that a read sees every write that was acknowledged before it.
pub(crate) const LEVEL: ReadLevel = ReadLevel::Linearizable;

/// What all requests share.
pub(crate) struct Shared {
    pub(crate) gateway: Gateway,
    /// The directory that holds the buckets.
    pub(crate) directory: DfsPath,
}

/// Returns the error for a request without a signature that may not be served.
pub(crate) fn not_public() -> S3Error {
    s3_error!(
        AccessDenied,
        "the request is not signed; `dfs key create` makes an access key"
    )
}

/// Returns the URL of a path as the client has addressed it, also through a proxy that ends TLS.
pub(crate) fn url_of(peer: &Peer, headers: &HeaderMap, path: &str) -> Option<String> {
    let host = headers.get("host")?.to_str().ok()?;
    let forwarded = headers.get("x-forwarded-proto");
    let is_tls = peer.is_tls || forwarded.is_some_and(|scheme| scheme == "https");
    let scheme = if is_tls { "https" } else { "http" };
    Some(format!("{scheme}://{host}{path}"))
}

/// A key that ends in `/`.
pub(crate) struct Marker {
    /// Those of its directory.
    pub(crate) attrs: types::Attrs,
    pub(crate) xattrs: types::Xattrs,
}

/// An admitted request.
#[derive(Clone)]
pub(crate) struct Context {
    /// Acts for the request: `own_key`, or what the bucket's policy has granted.
    pub(crate) access_key: Arc<AccessKey>,
    /// The client of `access_key`. [`Context::act_as`] changes both.
    pub(crate) client: Client,
    /// Has signed the request or the public ACL; `None`: the policy has admitted an anonymous caller.
    pub(crate) own_key: Option<Arc<AccessKey>>,
    /// The object whose tags the policy has tested, and those tags.
    pub(crate) checked_tags: Option<(DfsPath, Bytes)>,
    /// The request has no signature, and reads what `access_key` has published.
    pub(crate) is_anonymous: bool,
    /// The rules of the request's bucket. Only the context that the guard has made has them.
    pub(crate) lifecycle: Option<Arc<Lifecycle>>,
    pub(crate) peer: Peer,
    pub(crate) shared: Arc<Shared>,
}

impl Context {
    /// Continues with the permissions of another key.
    pub(crate) fn act_as(&mut self, key: Arc<AccessKey>) {
        self.client = key.client(&self.peer);
        self.access_key = key;
    }

    /// Returns the namespace calls, which act for the request's access key.
    pub(crate) fn fs(&self) -> Fs<'_> {
        self.client.fs()
    }

    /// Returns the object calls, which act for the request's access key.
    pub(crate) fn objects(&self) -> Objects<'_> {
        self.client.objects()
    }

    /// Returns the directory of a bucket.
    pub(crate) fn bucket(&self, name: &str) -> S3Result<DfsPath> {
        let path = self.shared.gateway.buckets().path(name);
        path.map_err(|error| s3_error!(InvalidBucketName, "{error}"))
    }

    /// Validates a key.
    pub(crate) fn key(&self, bucket: &str, key: &str) -> S3Result<Key> {
        Key::parse(self.bucket(bucket)?, key)
    }

    /// Validates the key of an object that must exist. One that a tree cannot hold is missing.
    pub(crate) async fn existing_key(&self, bucket: &str, key: &str) -> S3Result<Key> {
        match self.key(bucket, key) {
            Err(error) if *error.code() == S3ErrorCode::InvalidArgument => {
                // Boxed, because few requests get here.
                Box::pin(self.stat_bucket(&self.bucket(bucket)?)).await?;
                let key = printable(key);
                Err(s3_error!(
                    NoSuchKey,
                    "{key}: no such key (a directory tree cannot hold it)"
                ))
            }
            parsed => parsed,
        }
    }

    /// Returns this node's time.
    pub(crate) fn now(&self) -> types::Timestamp {
        self.shared.gateway.env().clock.wall().into()
    }

    /// Describes a user. Only the caller's own name is known without another request.
    pub(crate) fn owner(&self, uid: Uid) -> dto::Owner {
        let caller = self.access_key.caller();
        let id = uid.0.to_string();
        let name = if uid == caller.uid { &caller.user } else { &id };
        dto::Owner {
            display_name: Some(name.clone()),
            id: Some(id),
        }
    }

    /// Opens the current or a given version of the object at a key that is no marker.
    pub(crate) async fn open(&self, key: &Key, version: Option<VersionId>) -> S3Result<Object> {
        let opened = self.open_key(key, version).await;
        // A read does not say which part of a path is missing.
        if matches!(&opened, Err(error) if *error.code() == S3ErrorCode::NoSuchKey) {
            self.stat_bucket(&key.bucket).await?;
        }
        opened
    }

    /// Like [`Context::open`], but without a request for the bucket: a missing bucket is `NoSuchKey` too.
    pub(crate) async fn open_key(&self, key: &Key, version: Option<VersionId>) -> S3Result<Object> {
        let object = match self.objects().open_version(&key.path, version).await {
            Ok(object) => object,
            // Boxed, because few requests get here.
            Err(error) => return Err(Box::pin(self.read_error(key, version, error)).await),
        };
        if object.file().kind() != Kind::File {
            return Err(key.not_found());
        }
        self.require_published(|| etag::of(object.file()), object.xattrs())?;
        self.require_checked_tags(key, object.xattrs())?;
        Ok(object)
    }

    /// Like [`Context::open`], for the source of a copy.
    pub(crate) async fn open_source(
        &self,
        key: &Key,
        version: Option<VersionId>,
    ) -> S3Result<Object> {
        self.open(key, version)
            .await
            .map_err(|error| match error.code() {
                S3ErrorCode::MethodNotAllowed => s3_error!(
                    InvalidRequest,
                    "the source is a delete marker; name a version with content"
                ),
                _ => error,
            })
    }

    /// Translates the error of a read, and describes the delete marker that has caused it.
    async fn read_error(
        &self,
        key: &Key,
        version: Option<VersionId>,
        error: dfs_client::Error,
    ) -> S3Error {
        let error = key.read_error(error);
        let may_be_marker = match error.code() {
            S3ErrorCode::MethodNotAllowed => true,
            S3ErrorCode::NoSuchKey if version.is_none() && !self.is_anonymous => {
                self.is_versioned(&key.bucket).await
            }
            _ => return error,
        };
        let mut marker = None;
        if may_be_marker {
            let found = self
                .client
                .versioning()
                .stat(&key.path, version, LEVEL)
                .await;
            marker = found.ok().filter(|file| file.kind() == Kind::DeleteMarker);
        }
        let mut headers = vec![(
            "x-amz-delete-marker",
            marker.is_some().to_string().into_bytes(),
        )];
        if let Some(marker) = marker {
            headers
                .extend(etag::shown_id(&marker, version).map(|id| ("x-amz-version-id", id.into())));
            let mut date = Vec::new();
            if version.is_some()
                && etag::modified(&marker)
                    .format(dto::TimestampFormat::HttpDate, &mut date)
                    .is_ok()
            {
                headers.extend([("last-modified", date), ("allow", "DELETE".into())]);
            }
        }
        headers.into_iter().fold(error, |error, (name, value)| {
            let value = HeaderValue::try_from(value).expect("the text is printable ASCII");
            with_header(error, HeaderName::from_static(name), value)
        })
    }

    /// Returns whether responses should describe versions. The answer may be a second old.
    pub(crate) async fn is_versioned(&self, bucket: &DfsPath) -> bool {
        self.shared
            .gateway
            .buckets()
            .is_versioned(bucket)
            .await
            .unwrap_or(true)
    }

    /// Returns the versioning of a bucket, also for an access key that is limited to a path below it.
    /// It checks no permission.
    pub(crate) async fn versioning(&self, bucket: &DfsPath) -> S3Result<Option<Versioning>> {
        let state = self
            .shared
            .gateway
            .node_client()
            .versioning()
            .state(bucket)
            .await;
        state.map_err(|error| to_s3(error, bucket))
    }

    /// Fails with 400 unless a bucket has Object Lock.
    pub(crate) async fn require_object_lock(&self, bucket: &DfsPath) -> S3Result<()> {
        self.stat_bucket(bucket).await?;
        match self.versioning(bucket).await? {
            Some(Versioning::Locked(_)) => Ok(()),
            _ => Err(of_versioning(VersioningReason::NoObjectLock, bucket)),
        }
    }

    /// Changes one version of an object; `None`: the latest.
    pub(crate) async fn change_version(
        &self,
        key: &Key,
        id: Option<VersionId>,
        step: VersionStep,
    ) -> dfs_client::Result<()> {
        let versioning = self.client.versioning();
        versioning
            .change(&key.path, id, step, &OpIds::Automatic)
            .await
            .map(drop)
    }

    /// Fails if a request without a signature has opened something that is not public. The guard
    /// may have seen another version.
    fn require_published(
        &self,
        etag: impl Fn() -> dto::ETag,
        xattrs: &types::Xattrs,
    ) -> S3Result<()> {
        let secret = self.access_key.secret();
        if self.is_anonymous && !Subject::object(&etag()).is_signed(xattrs, secret) {
            return Err(not_public());
        }
        Ok(())
    }

    /// Fails with 503 if an object no longer has the tags that the policy has tested.
    fn require_checked_tags(&self, key: &Key, xattrs: &types::Xattrs) -> S3Result<()> {
        match &self.checked_tags {
            Some((path, checked)) if *path == key.path && *checked != tags::encoded(xattrs) => {
                let error = dfs_client::Error::unavailable("the object has just changed");
                Err(by_code(&error.hint("try again")))
            }
            _ => Ok(()),
        }
    }

    /// Reads a key that ends in `/`. It has no versions, so any id but `null` is `NoSuchKey`.
    pub(crate) async fn open_marker(
        &self,
        key: &Key,
        version: Option<VersionId>,
    ) -> S3Result<Marker> {
        let attrs = self
            .marker_attrs(key)
            .await?
            .filter(|_| etag::is_null_or_absent(version));
        let attrs = attrs.ok_or_else(|| key.not_found())?;
        let xattrs = match attrs.xattrs {
            Some(_) => self.fs().xattrs(&key.path, LEVEL).await,
            None => Ok(types::Xattrs::default()),
        };
        let xattrs = xattrs.map_err(|error| key.read_error(error))?;
        self.require_published(etag::of_marker, &xattrs)?;
        self.require_checked_tags(key, &xattrs)?;
        Ok(Marker { attrs, xattrs })
    }

    /// Creates a key that ends in `/`, or replaces its metadata.
    pub(crate) async fn put_marker(
        &self,
        key: &Key,
        precondition: Precondition,
        mut xattrs: types::Xattrs,
        is_public: bool,
    ) -> dfs_client::Result<()> {
        metadata::retain_for_marker(&mut xattrs);
        if is_public {
            let value = self.sign(&Subject::object(&etag::of_marker()));
            xattrs.0.insert(public::XATTR.to_owned(), value);
        }
        self.objects()
            .put_dir_marker(&key.bucket, &key.path, precondition, xattrs)
            .await
    }

    /// Returns when a key that ends in `/` was created, if it exists.
    pub(crate) async fn marker(&self, key: &Key) -> S3Result<Option<dto::Timestamp>> {
        let attrs = self.marker_attrs(key).await?;
        Ok(attrs.map(|attrs| etag::time(attrs.created)))
    }

    /// Returns the attributes of a key that ends in `/`, if it exists.
    async fn marker_attrs(&self, key: &Key) -> S3Result<Option<types::Attrs>> {
        let text = format!("{}/", key.relative_path());
        let found = self.objects().stat_dir_marker(&key.bucket, &text).await;
        found.map_err(|error| key.error(error))
    }

    /// Returns the attribute that publishes a subject in the name of the request's key.
    pub(crate) fn sign(&self, subject: &Subject) -> Bytes {
        subject.sign(self.access_key.id(), self.access_key.secret())
    }

    /// Adds the ACL `public-read` to the attributes of an object with this content.
    pub(crate) fn publish(&self, xattrs: &mut types::Xattrs, content: types::S3Checksum) {
        let value = self.sign(&Subject::object(&etag::of_checksum(content)));
        xattrs.0.insert(public::XATTR.to_owned(), value);
    }

    /// Sets an attribute of a bucket or object. An empty value removes it, if it is there.
    pub(crate) async fn set_xattr(
        &self,
        path: &DfsPath,
        precondition: Precondition,
        name: &str,
        value: Bytes,
    ) -> dfs_client::Result<()> {
        let name = name.to_owned();
        let change = if value.is_empty() {
            XattrChange::Remove(name)
        } else {
            XattrChange::Set { name, value }
        };
        let op = Op::SetAttrs {
            path: path.clone(),
            precondition,
            attrs: AttrChanges {
                xattrs: Some(Box::new(change)),
                ..AttrChanges::default()
            },
            posix: None,
        };
        match self.fs().change(op, &OpIds::Automatic).await {
            Err(error) if error.is(Reason::NoSuchXattr) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Fails unless the bucket exists and the caller may use it.
    pub(crate) async fn require_bucket(&self, bucket: &DfsPath) -> S3Result<()> {
        self.usable_bucket(bucket).await.map(drop)
    }

    /// Like [`Context::stat_bucket`], but fails if the caller may not read the bucket.
    pub(crate) async fn usable_bucket(&self, bucket: &DfsPath) -> S3Result<Option<DirInfo>> {
        match self.stat_bucket(bucket).await? {
            Some(dir) if !dir.is_readable() => Err(s3_error!(
                AccessDenied,
                "{bucket}: you may not read this bucket; ask its owner"
            )),
            dir => Ok(dir),
        }
    }

    /// Returns the directory of a bucket. `None`: it exists, but the access key is limited to a path
    /// below it.
    pub(crate) async fn stat_bucket(&self, bucket: &DfsPath) -> S3Result<Option<DirInfo>> {
        let scope = &self.access_key.scope().prefix;
        if scope == bucket || !scope.is_at_or_below(bucket) {
            return stat_dir(self.fs(), bucket).await.map(Some);
        }
        let Err(error) = self.fs().stat_without_ranges(scope).await else {
            return Ok(None);
        };
        match error.reason {
            Some(Reason::NoSuchEntry) => Ok(None),
            Some(Reason::NoSuchAncestor { depth } | Reason::AncestorNotDir { depth, .. })
                if usize::from(depth) > bucket.depth() =>
            {
                Ok(None)
            }
            _ => Err(to_s3(error, bucket)),
        }
    }

    /// Returns the owner of a bucket, also for an access key that is limited to a path below it.
    pub(crate) async fn bucket_owner(&self, bucket: &DfsPath) -> S3Result<Uid> {
        if let Some(dir) = self.stat_bucket(bucket).await? {
            return Ok(dir.attrs.uid);
        }
        let node = self.shared.gateway.node_client();
        Ok(stat_dir(node.fs(), bucket).await?.attrs.uid)
    }

    /// Like [`Context::stat_bucket`], for a caller that needs the attributes.
    pub(crate) async fn bucket_dir(&self, bucket: &DfsPath) -> S3Result<DirInfo> {
        match self.stat_bucket(bucket).await? {
            Some(dir) if dir.is_readable() => Ok(dir),
            _ => Err(s3_error!(
                AccessDenied,
                "{bucket}: this access key may not read the whole bucket; use another key"
            )),
        }
    }
}

/// Returns the bucket, key and version that `x-amz-copy-source` names. Unlike s3s, it takes `+` for
/// a space, which is how s5cmd writes one; see `findings/s5cmd-copy-source.sh`.
pub(crate) fn copy_source(headers: &HeaderMap) -> S3Result<(String, String, Option<VersionId>)> {
    let header = headers.get("x-amz-copy-source");
    let text = header.and_then(|value| str::from_utf8(value.as_bytes()).ok());
    let source = dto::CopySource::parse(&text.unwrap_or_default().replace('+', "%20"))
        .map_err(|error| s3_error!(InvalidArgument, "x-amz-copy-source: {error}"))?;
    let dto::CopySource::Bucket {
        bucket,
        key,
        version_id,
    } = &source
    else {
        return Err(not_implemented("access points"));
    };
    let version = etag::parse_version_id(version_id.as_deref())?;
    Ok((bucket.to_string(), key.to_string(), version))
}

async fn stat_dir(fs: Fs<'_>, bucket: &DfsPath) -> S3Result<DirInfo> {
    match fs.stat_without_ranges(bucket).await {
        Ok(EntryInfo::Dir(dir)) => Ok(dir),
        Ok(_) => Err(no_such_bucket(bucket)),
        Err(error) => Err(to_s3(error, bucket)),
    }
}
