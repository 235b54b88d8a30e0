//! Finds the keys for which a policy's Allow would take access away. It lends the permissions of the
//! bucket's owner, and those do not reach the caller's private files and directories.

use dfs_client::types::DfsPath;
use dfs_client::{Code, Result};
use dfs_gateway_server::policy::Action;
use dfs_gateway_server::{Key as AccessKey, Peer};

use crate::key::Key;

const OTHERS_READ: u16 = 0o004;
const OTHERS_WRITE: u16 = 0o002;
/// The missing names of a key after which the grant is used. Each costs a read.
const NEW_LEVELS_MAX: usize = 8;

/// Returns whether an action needs an entry that the caller owns and has closed to others, or one that
/// the grant cannot reach. `key` is the prefix of a listing, or else the object's key.
pub(crate) async fn needs_own_key(
    peer: &Peer,
    own: &AccessKey,
    grant: &AccessKey,
    bucket: &DfsPath,
    action: Action,
    key: &str,
) -> Result<bool> {
    let parent = key.rsplit_once('/').unwrap_or_default().0;
    let (key, right) = match action.on_version() {
        Action::ListBucketVersions | Action::ListBucketMultipartUploads => (parent, OTHERS_READ),
        Action::DeleteObjectVersion => (parent, OTHERS_WRITE),
        // Only the bucket's owner can weaken a lock.
        Action::BypassGovernanceRetention | Action::PutObjectLegalHold => return Ok(false),
        // They follow the owner of the upload.
        Action::AbortMultipartUpload | Action::ListMultipartUploadParts => return Ok(false),
        _ if action.name().starts_with("s3:Get") => (key, OTHERS_READ),
        _ => (key, OTHERS_WRITE),
    };
    let path = Key::parse(bucket.clone(), key).ok().map(|key| key.path);
    let is_in_scope = |path: &DfsPath| path.is_at_or_below(&grant.scope().prefix);
    let Some(mut path) = path.filter(is_in_scope) else {
        return Ok(false);
    };
    let client = grant.client(peer);
    let fs = client.fs();
    let mut found = fs.stat_without_ranges(&path).await;
    // The nearest directory decides about a new key.
    for _ in 0..NEW_LEVELS_MAX {
        let is_missing = matches!(&found, Err(error) if error.code == Code::NotFound);
        let is_new = is_missing && action.name().starts_with("s3:Put");
        let Some(parent) = path.parent().filter(|it| is_new && is_in_scope(it)) else {
            break;
        };
        path = parent;
        found = fs.stat_without_ranges(&path).await;
    }
    let entry = match found {
        Err(error) if error.code == Code::Unavailable => return Err(error),
        Err(error) => return Ok(error.code == Code::Denied),
        Ok(entry) => entry,
    };
    let attrs = entry.attrs();
    let is_private = attrs.is_some_and(|it| it.uid == own.caller().uid && it.mode & right == 0);
    // The caller's own permissions may not reach it either.
    let own = own.client(peer);
    Ok(is_private && own.fs().stat_without_ranges(&path).await.is_ok())
}
