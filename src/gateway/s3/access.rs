//! Applies a bucket's policy and its public access block. Only this module makes a [`Context`]. The
//! guard calls it for the target of every request, and an operation for each further key.

mod private;

use std::sync::Arc;

use bytes::Bytes;
use dfs_client::types::{DfsPath, VersionId};
use dfs_client::{Code, Error, Object};
use dfs_gateway_server::bucket::BucketConfig;
use dfs_gateway_server::policy::{Action, Fact, Facts, Resource, Verdict};
use dfs_gateway_server::{Key as AccessKey, Peer, error_for_caller};
use http::HeaderMap;
use s3s::{S3Error, S3Result, s3_error};

use crate::context::{Context, LEVEL, Shared, not_public};
use crate::error::by_code;
use crate::headers::lock::Lock;
use crate::headers::{lock, tags};
use crate::key::Key;

/// Who has sent a request.
pub(crate) struct Requester<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) peer: &'a Peer,
    /// `None`: the request has no signature, and only a policy can admit it.
    pub(crate) key: Option<Arc<AccessKey>>,
    /// The request has no signature, and `key` has signed a public ACL.
    pub(crate) is_by_acl: bool,
}

/// One action that a request needs.
#[derive(Clone, Copy)]
pub(crate) struct Need<'a> {
    pub(crate) action: Action,
    /// `None`: the bucket itself.
    pub(crate) key: Option<&'a str>,
    pub(crate) version: Option<VersionId>,
    pub(crate) facts: Facts<'a>,
}

impl<'a> Need<'a> {
    pub(crate) fn on_object(
        action: Action,
        key: &'a str,
        version: Option<VersionId>,
        headers: &'a HeaderMap,
    ) -> Need<'a> {
        let facts = Facts {
            headers: Fact::Known(headers),
            ..Facts::default()
        };
        Need {
            action,
            key: Some(key),
            version,
            facts,
        }
    }

    /// Returns this need, and that of a bypass of governance mode if the request asks for one. An
    /// Allow acts as the bucket's owner, whom the shard lets bypass.
    pub(crate) fn with_bypass(self, headers: &HeaderMap) -> Vec<Need<'a>> {
        let can_bypass = self.action == Action::PutObjectRetention
            || self.action == Action::DeleteObject && self.version.is_some();
        let mut needs = vec![self];
        if can_bypass && lock::has_bypass(headers) {
            needs.push(Need {
                action: Action::BypassGovernanceRetention,
                ..self
            });
        }
        needs
    }
}

impl Requester<'_> {
    /// Returns a context with the requester's own permissions. An anonymous one has none.
    pub(crate) fn own_context(&self) -> Option<Context> {
        Some(self.context(self.key.clone()?))
    }

    /// Returns the context for actions in one bucket. It has the owner's permissions if the policy
    /// allows them all, and otherwise the requester's own. Fails with 403 if the policy denies one.
    pub(crate) async fn authorize(
        &self,
        bucket: &DfsPath,
        config: &BucketConfig,
        needs: &[Need<'_>],
    ) -> S3Result<Option<Context>> {
        if self.is_by_acl && config.block.ignore_public_acls {
            return Err(not_public());
        }
        let (Some(policy), Some(owner)) = (&config.policy, config.owner) else {
            return Ok(self.own_context());
        };
        let mut is_allowed = true;
        let mut checked_tags = None;
        for need in needs {
            let mut need = *need;
            if need.version.is_some() {
                need.action = need.action.on_version();
            }
            let tags = match need.key.filter(|_| policy.tests_existing_tags(need.action)) {
                Some(key) => Box::pin(self.tags_of(bucket, key, need.version)).await?,
                None => None,
            };
            if let Some((_, tags)) = &tags {
                need.facts.existing_tags = Fact::Known(tags);
            }
            is_allowed &= self.is_allowed(bucket, config, &need)?;
            checked_tags = checked_tags.or(tags);
        }
        let grant = || {
            self.shared
                .gateway
                .grant(self.key.as_deref(), bucket, owner)
        };
        let mut grant = is_allowed.then(grant).flatten();
        if config.is_shared
            && let (Some(own), Some(lent)) = (&self.key, &grant)
            && Box::pin(are_private(self.peer, own, lent, bucket, needs)).await?
        {
            grant = None;
        }
        let key = grant.or_else(|| self.key.clone());
        Ok(key.map(|key| Context {
            checked_tags,
            ..self.context(key)
        }))
    }

    /// Returns whether an Allow applies. Fails if a Deny does.
    fn is_allowed(
        &self,
        bucket: &DfsPath,
        config: &BucketConfig,
        need: &Need<'_>,
    ) -> S3Result<bool> {
        let buckets = self.shared.gateway.buckets();
        let resource = need.key.map_or(Resource::Bucket, Resource::Object);
        let verdict_for =
            |key| buckets.verdict(config, key, self.peer, need.action, resource, need.facts);
        let verdict = verdict_for(self.key.as_deref());
        let is_denied =
            verdict == Verdict::Deny || self.is_by_acl && verdict_for(None) == Verdict::Deny;
        if !is_denied {
            return Ok(verdict == Verdict::Allow);
        }
        let signer = self.key.as_deref().filter(|_| !self.is_by_acl);
        let key = need
            .key
            .and_then(|key| Key::parse(bucket.clone(), key).ok());
        let path = key.as_ref().map_or(bucket, |key| &key.path);
        let error = buckets.deny(signer, self.peer, need.action, path);
        Err(signer.map_or_else(not_public, |_| by_code(&error)))
    }

    /// Returns the path and the tags of an object. A missing one has no tags.
    async fn tags_of(
        &self,
        bucket: &DfsPath,
        key: &str,
        version: Option<VersionId>,
    ) -> S3Result<Option<(DfsPath, Bytes)>> {
        let Ok(Key { path, .. }) = Key::parse(bucket.clone(), key) else {
            return Ok(None);
        };
        let node = self.shared.gateway.node_client();
        let found = match version {
            None => node.fs().xattrs(&path, LEVEL).await,
            Some(_) => {
                let opened = node.objects().open_version(&path, version).await;
                opened.map(|object| object.xattrs().clone())
            }
        };
        match found {
            Err(error) if !matches!(error.code, Code::NotFound | Code::Conflict) => {
                Err(unreadable(error))
            }
            found => Ok(Some((path, tags::encoded(&found.unwrap_or_default())))),
        }
    }

    fn context(&self, access_key: Arc<AccessKey>) -> Context {
        Context {
            client: access_key.client(self.peer),
            access_key,
            own_key: self.key.clone(),
            is_anonymous: self.is_by_acl,
            checked_tags: None,
            lifecycle: None,
            peer: self.peer.clone(),
            shared: self.shared.clone(),
        }
    }
}

/// Returns whether all actions need the caller's own permissions instead of the grant.
async fn are_private(
    peer: &Peer,
    own: &AccessKey,
    grant: &AccessKey,
    bucket: &DfsPath,
    needs: &[Need<'_>],
) -> S3Result<bool> {
    for need in needs {
        let key = need.key.or(need.facts.prefix).unwrap_or_default();
        let is_private = private::needs_own_key(peer, own, grant, bucket, need.action, key);
        if !is_private.await.map_err(unreadable)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns the documents that a request must obey.
pub(crate) async fn config(shared: &Shared, bucket: &DfsPath) -> S3Result<Arc<BucketConfig>> {
    shared
        .gateway
        .buckets()
        .config(bucket)
        .await
        .map_err(unreadable)
}

/// Authorizes further actions of an admitted request. What `cx` was granted does not carry over.
pub(crate) async fn authorize(
    cx: &Context,
    bucket: &DfsPath,
    needs: &[Need<'_>],
) -> S3Result<Context> {
    let requester = requester_of(cx);
    let config = config(&cx.shared, bucket).await?;
    requester
        .authorize(bucket, &config, needs)
        .await?
        .ok_or_else(not_public)
}

/// Returns the context that reads the source of a copy, with its key and version.
pub(crate) async fn source(
    cx: &Context,
    headers: &HeaderMap,
) -> S3Result<(Context, Key, Option<VersionId>)> {
    let (bucket, key, version) = crate::context::copy_source(headers)?;
    let need = Need::on_object(Action::GetObject, &key, version, headers);
    let reader = authorize(cx, &cx.bucket(&bucket)?, &[need]).await?;
    let key = reader.existing_key(&bucket, &key).await?;
    Ok((reader, key, version))
}

/// Returns the tags of an object, or none if its bucket has no policy that could test them.
pub(crate) async fn tags_under_policy(cx: &Context, key: &Key) -> S3Result<Bytes> {
    if config(&cx.shared, &key.bucket).await?.policy.is_none() {
        return Ok(Bytes::new());
    }
    let found = requester_of(cx)
        .tags_of(&key.bucket, key.relative_path(), None)
        .await?;
    Ok(found.map(|(_, tags)| tags).unwrap_or_default())
}

/// Returns whether the policy is more generous with an action at one key than at another.
pub(crate) async fn gains(
    cx: &Context,
    action: Action,
    from: &Key,
    to: &Key,
    headers: &HeaderMap,
) -> S3Result<bool> {
    let config = config(&cx.shared, &to.bucket).await?;
    let verdict_at = |key: &Key, existing_tags| {
        let facts = Facts {
            headers: Fact::Known(headers),
            existing_tags,
            ..Facts::default()
        };
        let resource = Resource::Object(key.relative_path());
        let signer = cx.own_key.as_deref();
        let buckets = cx.shared.gateway.buckets();
        buckets.verdict(&config, signer, &cx.peer, action, resource, facts)
    };
    // Assume the tags with which the caller gains most.
    let before = verdict_at(from, Fact::Unknown);
    let after = verdict_at(to, Fact::CheckedElsewhere);
    Ok(before != after && (before == Verdict::Deny || after == Verdict::Allow))
}

/// Returns the parts of a version's lock that the reader of its content may see.
pub(crate) async fn visible_lock(
    cx: &Context,
    key: &Key,
    object: &Object,
    headers: &HeaderMap,
) -> S3Result<Lock> {
    let retention = object.file().retention().map(|it| (it.mode, it.until));
    let legal_hold = object.file().has_legal_hold().then_some(true);
    if cx.is_anonymous || retention.is_none() && legal_hold.is_none() {
        return Ok(Lock::default());
    }
    let config = config(&cx.shared, &key.bucket).await?;
    let tags = tags::encoded(object.xattrs());
    let facts = Facts {
        headers: Fact::Known(headers),
        existing_tags: Fact::Known(&tags),
        ..Facts::default()
    };
    let may = |action| {
        let resource = Resource::Object(key.relative_path());
        let buckets = cx.shared.gateway.buckets();
        match buckets.verdict(
            &config,
            cx.own_key.as_deref(),
            &cx.peer,
            action,
            resource,
            facts,
        ) {
            Verdict::Undecided => !cx.access_key.is_grant(),
            verdict => verdict == Verdict::Allow,
        }
    };
    Ok(Lock {
        retention: retention.filter(|_| may(Action::GetObjectRetention)),
        legal_hold: legal_hold.filter(|_| may(Action::GetObjectLegalHold)),
    })
}

/// Fails with 403 unless the request may set a public ACL, which its key must sign.
pub(crate) async fn require_public_acls(cx: &Context, bucket: &DfsPath) -> S3Result<()> {
    if cx.own_key.is_none() {
        return Err(not_public());
    }
    if config(&cx.shared, bucket).await?.block.block_public_acls {
        return Err(s3_error!(
            AccessDenied,
            "{bucket}: the public access block forbids public ACLs; turn off BlockPublicAcls first"
        ));
    }
    Ok(())
}

/// Drops the message of the node's own client, which may name nodes and paths.
pub(crate) fn unreadable(error: Error) -> S3Error {
    let bare = Error::new(
        error_for_caller(error).code,
        "the bucket cannot be read now",
    );
    by_code(&bare.hint("try again, or see `dfs status`"))
}

fn requester_of(cx: &Context) -> Requester<'_> {
    Requester {
        shared: &cx.shared,
        peer: &cx.peer,
        key: cx.own_key.clone(),
        is_by_acl: cx.is_anonymous,
    }
}
