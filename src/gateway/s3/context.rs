//! What every operation is given: a client that acts for the request's caller, and the directory
//! that holds the buckets. The shards decide each call of that client.

use std::sync::Arc;

use bytes::Bytes;
use dfs_client::access::lifecycle::Lifecycle;
use dfs_client::access::{Action, CannedAcl, Facts, HeaderFact};
use dfs_client::types::{
    self, DfsPath, Kind, PolicyAction, Precondition, ReadLevel, Uid, VersionId, Versioning,
};
use dfs_client::{
    AccessFor, AttrChanges, BucketInfo, Client, Code, DirInfo, EntryInfo, Fs, Object, Objects, Op,
    OpIds, Reason, VersionStep, VersioningReason, XattrChange,
};
use dfs_gateway_server::bucket::BucketConfig;
use dfs_gateway_server::{Gateway, Key as AccessKey, Peer, error_for_caller};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::{S3Error, S3ErrorCode, S3Result, dto, s3_error};

use crate::error::{
    by_code, no_such_bucket, not_implemented, of_versioning, printable, to_s3, with_header,
};
use crate::headers::{etag, metadata};
use crate::key::Key;

/// S3 promises that a read sees every write that was acknowledged before it.
pub(crate) const LEVEL: ReadLevel = ReadLevel::Linearizable;

/// What all requests share.
pub(crate) struct Shared {
    pub(crate) gateway: Gateway,
    /// The directory that holds the buckets.
    pub(crate) directory: DfsPath,
}

impl Shared {
    /// Returns the documents that the gateway applies itself. An error has lost the message of the
    /// node's own client, which may name nodes and paths.
    pub(crate) async fn config(&self, bucket: &DfsPath) -> S3Result<Arc<BucketConfig>> {
        let config = self.gateway.buckets().config(bucket).await;
        config.map_err(|error| {
            let code = error_for_caller(error).code;
            let bare = dfs_client::Error::new(code, "the bucket cannot be read now");
            by_code(&bare.hint("try again, or see `dfs status`"))
        })
    }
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
    /// `None`: the request has no signature.
    pub(crate) access_key: Option<Arc<AccessKey>>,
    /// Acts for the caller, with the facts of the request.
    pub(crate) client: Client,
    /// The operation's name in policies. It reveals no more of what it reads than this action does.
    pub(crate) action: PolicyAction,
    /// The rules of the request's bucket.
    pub(crate) lifecycle: Option<Arc<Lifecycle>>,
    /// The owner of that bucket, if its ownership is `BucketOwnerEnforced`.
    pub(crate) enforced_owner: Option<Uid>,
    pub(crate) peer: Peer,
    pub(crate) shared: Arc<Shared>,
}

impl Context {
    /// Returns the client for reads on behalf of the operation's action. It must send no change.
    pub(crate) fn reader(&self, version: Option<VersionId>) -> Client {
        match version.map_or(self.action, |_| self.action.on_version()) {
            PolicyAction::GetObject => self.client.clone(),
            action => self.client_with(|facts| facts.reads_for = Some(action)),
        }
    }

    /// Returns the context of a GetObject by the same caller, such as for the source of a copy.
    pub(crate) fn as_get_object(&self) -> Context {
        let is_general = |name| matches!(name, HeaderFact::Referer | HeaderFact::UserAgent);
        Context {
            client: self.client_with(|facts| facts.headers.retain(|name, _| is_general(*name))),
            action: PolicyAction::GetObject,
            ..self.clone()
        }
    }

    /// Lets policies test an ACL that was not in the request's headers; `None`: private.
    pub(crate) fn with_acl(&self, acl: Option<CannedAcl>) -> Context {
        let name = acl.map_or("private", CannedAcl::name);
        Context {
            client: self.client_with(|facts| facts.set_header(HeaderFact::Acl, name)),
            ..self.clone()
        }
    }

    fn client_with(&self, edit: impl FnOnce(&mut Facts)) -> Client {
        let mut context = self.client.context();
        edit(context.facts.get_or_insert_default());
        self.client.with_context(context)
    }

    /// Asks the shard whether actions could be allowed, in order to fail early. A change is decided
    /// again. `Create` stands for `Write` if the object exists.
    pub(crate) async fn precheck(&self, key: &Key, actions: &[Action]) -> S3Result<()> {
        let mut actions = actions.to_vec();
        if actions.contains(&Action::Create) {
            actions.push(Action::Write);
        }
        let reader = self.reader(None);
        let report = reader
            .fs()
            .access(&key.path, &actions, AccessFor::Caller)
            .await;
        let mut report = report.map_err(|error| key.error(error))?;
        let unneeded = match report.kind {
            Some(Kind::File) => Action::Create,
            _ => Action::Write,
        };
        report.decisions.retain(|it| it.action != unneeded);
        report
            .ensure_allowed(&key.path)
            .map_err(|error| key.error(error))
    }

    /// Returns the access key, for an operation that needs a signature.
    pub(crate) fn signer(&self) -> S3Result<&AccessKey> {
        self.access_key.as_deref().ok_or_else(not_public)
    }

    /// Returns the context that reads the source of a copy, with its key and version.
    pub(crate) async fn source(
        &self,
        headers: &HeaderMap,
    ) -> S3Result<(Context, Key, Option<VersionId>)> {
        let (bucket, key, version) = copy_source(headers)?;
        let reader = self.as_get_object();
        let key = reader.existing_key(&bucket, &key).await?;
        Ok((reader, key, version))
    }

    /// Returns the namespace calls, which act for the caller.
    pub(crate) fn fs(&self) -> Fs<'_> {
        self.client.fs()
    }

    /// Returns the object calls, which act for the caller.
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
        let caller = self.access_key.as_deref().map(AccessKey::caller);
        let id = uid.0.to_string();
        let name = caller.filter(|it| it.uid == uid).map_or(&id, |it| &it.user);
        dto::Owner {
            display_name: Some(name.clone()),
            id: Some(id),
        }
    }

    /// Describes the owner of an object whose file belongs to `uid`.
    pub(crate) fn object_owner(&self, uid: Uid) -> dto::Owner {
        self.owner(self.enforced_owner.unwrap_or(uid))
    }

    /// Opens the current or a given version of the object at a key that is no marker.
    pub(crate) async fn open(&self, key: &Key, version: Option<VersionId>) -> S3Result<Object> {
        let opened = self.open_key(key, version).await;
        // A read does not say which part of a path is missing.
        if matches!(&opened, Err(error) if *error.code() == S3ErrorCode::NoSuchKey) {
            self.explain_missing(&key.bucket).await?;
        }
        opened
    }

    /// Like [`Context::open`], but without a request for the bucket: a missing bucket is `NoSuchKey` too.
    pub(crate) async fn open_key(&self, key: &Key, version: Option<VersionId>) -> S3Result<Object> {
        let reader = self.reader(version);
        let object = match reader.objects().open_version(&key.path, version).await {
            Ok(object) => object,
            // Boxed, because few requests get here.
            Err(error) => return Err(Box::pin(self.read_error(key, version, error)).await),
        };
        if object.file().kind() != Kind::File {
            return Err(key.not_found());
        }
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
            S3ErrorCode::NoSuchKey if version.is_none() => self.is_versioned(&key.bucket).await,
            _ => return error,
        };
        let mut marker = None;
        if may_be_marker {
            let found = self
                .reader(version)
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
    /// A shard must have allowed the request already.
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

    /// Fails with 400 unless a bucket has Object Lock. A shard must have allowed the request already.
    pub(crate) async fn require_object_lock(&self, bucket: &DfsPath) -> S3Result<()> {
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

    /// Reads a key that ends in `/`. It has no versions, so any id but `null` is `NoSuchKey`.
    pub(crate) async fn open_marker(
        &self,
        key: &Key,
        version: Option<VersionId>,
    ) -> S3Result<Marker> {
        let text = format!("{}/", key.relative_path());
        let mut listed = self.objects().stat_dir_marker(&key.bucket, &text).await;
        match listed {
            Ok(None) => return Err(key.not_found()),
            Err(error) if error.code != Code::Denied => return Err(key.error(error)),
            _ => {}
        }
        self.precheck(key, &[Action::Read]).await?;
        if listed.is_err() {
            // The caller may read the key, but only a listing tells it from an implicit directory.
            let node = self.shared.gateway.node_client();
            listed = node.objects().stat_dir_marker(&key.bucket, &text).await;
        }
        let attrs = listed.map_err(|error| key.error(error))?;
        let attrs = attrs.filter(|_| etag::is_null_or_absent(version));
        let attrs = attrs.ok_or_else(|| key.not_found())?;
        let xattrs = match attrs.xattrs {
            Some(_) => self.reader(version).fs().xattrs(&key.path, LEVEL).await,
            None => Ok(types::Xattrs::default()),
        };
        let xattrs = xattrs.map_err(|error| key.read_error(error))?;
        Ok(Marker { attrs, xattrs })
    }

    /// Creates a key that ends in `/`, or replaces its metadata.
    pub(crate) async fn put_marker(
        &self,
        key: &Key,
        precondition: Precondition,
        mut xattrs: types::Xattrs,
        acl: Option<CannedAcl>,
    ) -> dfs_client::Result<()> {
        metadata::retain_for_marker(&mut xattrs);
        self.objects()
            .put_dir_marker(&key.bucket, &key.path, precondition, xattrs, acl)
            .await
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

    /// Has the operation's action on a bucket decided, and returns what it may learn.
    pub(crate) async fn read_bucket(&self, bucket: &DfsPath) -> S3Result<BucketInfo> {
        let info = self.objects().bucket(bucket, Some(self.action)).await;
        info.map_err(|error| to_s3(error, bucket))
    }

    /// Fails if something was not found because its bucket is missing, and the caller may know.
    pub(crate) async fn explain_missing(&self, bucket: &DfsPath) -> S3Result<()> {
        match self.stat_bucket(bucket).await {
            Err(error) if *error.code() != S3ErrorCode::AccessDenied => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the directory of a bucket. `None`: it exists, but the access key is limited to a path
    /// below it.
    pub(crate) async fn stat_bucket(&self, bucket: &DfsPath) -> S3Result<Option<DirInfo>> {
        let scope = self.access_key.as_ref().map(|key| &key.scope().prefix);
        let Some(scope) = scope.filter(|it| *it != bucket && it.is_at_or_below(bucket)) else {
            return stat_dir(self.fs(), bucket).await.map(Some);
        };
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
