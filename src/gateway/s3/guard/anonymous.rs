//! Finds the access key that a request without a signature is served as. The node's own client only
//! looks for the signature of `public-read`; nothing else that it reads reaches the response.

use std::sync::Arc;

use dfs_client::types::{DfsPath, FileId, Name};
use dfs_client::{Code, EntryInfo};
use dfs_gateway_server::Key as AccessKey;
use http::Uri;
use s3s::S3Result;
use s3s::path::S3Path;

use super::operations::is_rename;
use super::query::Query;
use crate::access::unreadable;
use crate::acl;
use crate::context::{LEVEL, Shared, not_public};
use crate::headers::etag;
use crate::key::Key;
use crate::public::Subject;

/// Returns the key that has published what the request uses. Any other request gets the same 403,
/// so that it does not learn what exists. Only a public bucket admits that a key is missing.
pub(super) async fn publisher(
    shared: &Shared,
    operation: &str,
    path: &S3Path,
    uri: &Uri,
) -> S3Result<Arc<AccessKey>> {
    let is_reserved = |name: &str| name == "versionId" || name.starts_with("response-");
    if Query::of(uri).pairs().any(|(name, _)| is_reserved(name)) {
        return Err(not_public());
    }
    let name = Name::parse(path.get_bucket_name().unwrap_or_default());
    let bucket = name.and_then(|name| shared.directory.join(&name));
    let bucket = bucket.map_err(|_| not_public())?;
    let found = match (operation, path.get_object_key()) {
        ("ListObjects" | "ListObjectsV2" | "HeadBucket", _) => of_bucket(shared, &bucket).await?,
        ("GetObject" | "HeadObject", Some(key)) => match Key::parse(bucket.clone(), key) {
            Ok(key) => of_object(shared, &key).await?,
            Err(_) => of_bucket(shared, &bucket).await?,
        },
        ("PutObject" | "DeleteObject", _) if !is_rename(uri) => {
            of_bucket_for(shared, &bucket, |id| Subject::bucket(id).writable()).await?
        }
        _ => None,
    };
    found.ok_or_else(not_public)
}

async fn of_bucket(shared: &Shared, bucket: &DfsPath) -> S3Result<Option<Arc<AccessKey>>> {
    of_bucket_for(shared, bucket, Subject::bucket).await
}

async fn of_bucket_for(
    shared: &Shared,
    bucket: &DfsPath,
    subject: fn(FileId) -> Subject,
) -> S3Result<Option<Arc<AccessKey>>> {
    let node = shared.gateway.node_client();
    let Some(EntryInfo::Dir(dir)) = found(node.fs().stat_without_ranges(bucket).await)? else {
        return Ok(None);
    };
    if dir.attrs.xattrs.is_none() {
        return Ok(None);
    }
    let xattrs = found(node.fs().xattrs(bucket, LEVEL).await)?.unwrap_or_default();
    acl::publisher(shared, &subject(dir.attrs.id), &xattrs).await
}

async fn of_object(shared: &Shared, key: &Key) -> S3Result<Option<Arc<AccessKey>>> {
    let node = shared.gateway.node_client();
    if key.is_marker {
        let text = format!("{}/", key.relative_path());
        if let Some(Some(_)) = found(node.objects().stat_dir_marker(&key.bucket, &text).await)? {
            let xattrs = found(node.fs().xattrs(&key.path, LEVEL).await)?.unwrap_or_default();
            return acl::publisher(shared, &Subject::object(&etag::of_marker()), &xattrs).await;
        }
    } else if let Some(object) = found(node.objects().open(&key.path, None, LEVEL).await)? {
        let subject = Subject::object(&etag::of(object.file()));
        return acl::publisher(shared, &subject, object.xattrs()).await;
    }
    // The bucket's publisher finds the key missing too, or may not look there.
    of_bucket(shared, &key.bucket).await
}

/// Takes what does not exist, or is of another kind, for absent.
fn found<T>(result: dfs_client::Result<T>) -> S3Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => Ok(None),
        Err(error) => Err(unreadable(error)),
    }
}
