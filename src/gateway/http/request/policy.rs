//! Applies the Deny statements of bucket policies, because this API accepts the same keys as S3.
//! An Allow grants nothing here.

use dfs_client::types::{DfsPath, Kind, Replacement};
use dfs_client::{Code, EntryInfo, Error, ListOptions, Result};
use dfs_gateway_server::policy::{Action, Fact, Facts, Resource, Verdict};
use dfs_gateway_server::{Gateway, Key, Peer};
use http::HeaderMap;
use http::header::{REFERER, USER_AGENT};
use std::sync::Arc;

/// The most buckets that are checked before a directory above them is removed or renamed.
const BUCKETS_MAX: u64 = 1_000;

/// What an action covers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reach {
    /// The path as a key.
    File,
    /// The path as a key that ends in `/`.
    Dir,
    /// The path and every key that could be below it.
    Tree,
    /// A listing of the path with the delimiter `/`.
    Entries,
    /// A listing of the path without a delimiter.
    Descendants,
    /// The bucket that the path is in.
    Bucket,
    /// That bucket, or every bucket below the path.
    Buckets,
}

/// An action of S3 that a request amounts to.
pub(crate) type Need<'a> = (Action, Reach, &'a DfsPath);

/// Returns what a rename needs. It could move versions to where the caller may list, read or purge them,
/// and tags to where the caller may not set them.
pub(crate) fn of_rename<'a>(
    from: &'a DfsPath,
    to: &'a DfsPath,
    replace: Replacement,
) -> Vec<Need<'a>> {
    let of_move = |from, to| {
        [
            (Action::GetObjectVersion, Reach::Tree, from),
            (Action::DeleteObjectVersion, Reach::Tree, from),
            (Action::ListBucketVersions, Reach::Tree, from),
            (Action::PutObject, Reach::Tree, to),
            (Action::PutObjectTagging, Reach::Tree, to),
        ]
    };
    match replace {
        Replacement::Exchange => [of_move(from, to), of_move(to, from)].concat(),
        _ => of_move(from, to).into(),
    }
}

/// Returns the action that reads a file. A Deny of GetObject covers both.
pub(crate) fn reading(is_old_version: bool) -> Action {
    if is_old_version {
        Action::GetObjectVersion
    } else {
        Action::GetObject
    }
}

/// Like [`reading`], for a removal.
pub(crate) fn removing(purge: bool) -> Action {
    if purge {
        Action::DeleteObjectVersion
    } else {
        Action::DeleteObject
    }
}

/// The bucket policies, as they apply to one request.
pub(crate) struct Policies {
    gateway: Gateway,
    key: Arc<Key>,
    peer: Peer,
    /// Those that conditions test.
    headers: HeaderMap,
}

impl Policies {
    pub(crate) fn new(gateway: &Gateway, key: &Arc<Key>, peer: Peer, all: &HeaderMap) -> Policies {
        let header = |name| all.get(&name).map(|value| (name, value.clone()));
        Policies {
            gateway: gateway.clone(),
            key: key.clone(),
            peer,
            headers: [REFERER, USER_AGENT]
                .into_iter()
                .filter_map(header)
                .collect(),
        }
    }

    /// Fails with `denied` if a policy denies the action. A listing from above the buckets passes,
    /// and must leave out those that [`Policies::hides`].
    pub(crate) async fn check(&self, action: Action, reach: Reach, path: &DfsPath) -> Result<()> {
        // The node denies it, without telling anything about the bucket.
        if !path.is_at_or_below(&self.key.scope().prefix) {
            return Ok(());
        }
        match self.bucket_of(path)? {
            Some((bucket, key)) => self.check_in(&bucket, &key, (action, reach, path)).await,
            None if matches!(reach, Reach::Tree | Reach::Buckets)
                && self.gateway.buckets().directory().is_at_or_below(path) =>
            {
                Box::pin(self.check_all_buckets(action, reach)).await
            }
            None => Ok(()),
        }
    }

    /// Checks several needs, each once.
    pub(crate) async fn check_each(&self, mut needs: Vec<Need<'_>>) -> Result<()> {
        needs.sort_unstable();
        needs.dedup();
        for (action, reach, path) in needs {
            self.check(action, reach, path).await?;
        }
        Ok(())
    }

    /// Checks a change of a version's lock. Conditions see the `headers` that S3 has for that lock.
    pub(crate) async fn check_lock(
        &self,
        action: Action,
        path: &DfsPath,
        headers: Vec<(&'static str, String)>,
    ) -> Result<()> {
        let is_in_scope = path.is_at_or_below(&self.key.scope().prefix);
        let Some((bucket, key)) = self.bucket_of(path)?.filter(|_| is_in_scope) else {
            return Ok(());
        };
        let mut known = HeaderMap::new();
        for (name, value) in headers {
            known.insert(name, value.parse().expect("modes and dates are ASCII"));
        }
        let facts = Facts {
            object_headers: Fact::Known(&known),
            existing_tags: Fact::Unknown,
            ..Facts::default()
        };
        if self
            .denies(&bucket, action, Resource::Object(&key), facts)
            .await?
        {
            return Err(self.deny(action, path));
        }
        Ok(())
    }

    /// Checks a change of a directory's policy, which decides when versions expire.
    pub(crate) async fn check_directory_policy(
        &self,
        path: &DfsPath,
        keeps_less: bool,
    ) -> Result<()> {
        self.check(Action::PutLifecycleConfiguration, Reach::Buckets, path)
            .await?;
        if keeps_less {
            self.check(Action::DeleteObjectVersion, Reach::Tree, path)
                .await?;
        }
        Ok(())
    }

    /// Checks an action on a bucket itself.
    pub(crate) async fn check_bucket(&self, action: Action, bucket: &DfsPath) -> Result<()> {
        if self
            .denies(bucket, action, Resource::Bucket, Facts::default())
            .await?
        {
            return Err(self.deny(action, bucket));
        }
        Ok(())
    }

    /// Returns the root of the bucket around `path`, if a listing of `top` has entered it from above
    /// and may not show its names.
    pub(crate) async fn hides(&self, top: &DfsPath, path: &DfsPath) -> Result<Option<DfsPath>> {
        let (None, Some((bucket, key))) = (self.bucket_of(top)?, self.bucket_of(path)?) else {
            return Ok(None);
        };
        let facts = Facts {
            prefix: Some(""),
            ..Facts::default()
        };
        if key.is_empty()
            || !self
                .denies(&bucket, Action::ListBucket, Resource::Bucket, facts)
                .await?
        {
            return Ok(None);
        }
        Ok(path.ancestor(path.depth() - key.split('/').count()))
    }

    /// Records a Deny in the audit log, and returns its error.
    pub(crate) fn deny(&self, action: Action, path: &DfsPath) -> Error {
        self.gateway
            .buckets()
            .deny(Some(&self.key), &self.peer, action, path)
    }

    /// Returns the bucket and the key of a path. A bucket's own key is empty. A path in a snapshot has
    /// those of the live path.
    fn bucket_of(&self, path: &DfsPath) -> Result<Option<(DfsPath, String)>> {
        let live = path
            .split_snapshot()
            .map(|parts| parts.live_path())
            .transpose()?;
        let path = live.as_ref().unwrap_or(path);
        let directory = self.gateway.buckets().directory();
        if path == directory || !path.is_at_or_below(directory) {
            return Ok(None);
        }
        let above = path.ancestor(directory.depth() + 1);
        let bucket = above.unwrap_or_else(|| path.clone());
        let key = path.as_str()[bucket.as_str().len()..].trim_start_matches('/');
        Ok(Some((bucket, key.to_owned())))
    }

    async fn check_in(
        &self,
        bucket: &DfsPath,
        key: &str,
        (mut action, mut reach, path): Need<'_>,
    ) -> Result<()> {
        let moves_names = (action, reach) == (Action::ListBucketVersions, Reach::Tree);
        if moves_names {
            reach = Reach::Descendants;
        }
        if path.is_snapshot_path() {
            action = action.on_version();
        }
        if key.is_empty() && action.on_version() == Action::DeleteObjectVersion {
            self.check_bucket(Action::DeleteBucket, bucket).await?;
        }
        let prefix = if key.is_empty() {
            String::new()
        } else {
            format!("{key}/")
        };
        let mut facts = Facts::default();
        if matches!(
            action,
            Action::PutObjectRetention
                | Action::PutObjectLegalHold
                | Action::BypassGovernanceRetention
        ) {
            facts.object_headers = Fact::Unknown;
        }
        let resources: &[Resource<'_>] = match reach {
            Reach::File | Reach::Dir if key.is_empty() => &[],
            Reach::File => &[Resource::Object(key)],
            Reach::Dir => &[Resource::Object(&prefix)],
            Reach::Tree => &[Resource::Object(key), Resource::Below(&prefix)],
            Reach::Entries | Reach::Descendants | Reach::Bucket | Reach::Buckets => {
                &[Resource::Bucket]
            }
        };
        if matches!(reach, Reach::Entries | Reach::Descendants) {
            facts.prefix = Some(&prefix);
            facts.delimiter = (reach == Reach::Entries).then_some("/");
        } else {
            facts.existing_tags = Fact::Unknown;
        }
        let mut actions = vec![action];
        // The tags come from the source of a rename or a copy.
        if action == Action::PutObjectTagging {
            facts.request_tags = Fact::Unknown;
            actions.push(Action::PutObject);
        }
        for action in actions {
            for resource in resources {
                if self.denies(bucket, action, *resource, facts).await?
                    && !(moves_names && self.is_file(path).await)
                {
                    return Err(self.deny(action, path));
                }
            }
        }
        Ok(())
    }

    async fn is_file(&self, path: &DfsPath) -> bool {
        let client = self.key.client(&self.peer);
        let found = client.fs().stat_without_ranges(path).await;
        matches!(found, Ok(EntryInfo::File(_)))
    }

    async fn check_all_buckets(&self, action: Action, reach: Reach) -> Result<()> {
        let directory = self.gateway.buckets().directory();
        let options = ListOptions {
            limit: Some(BUCKETS_MAX),
            attrs: true,
            ..ListOptions::default()
        };
        let listing = match self
            .gateway
            .node_client()
            .fs()
            .list(directory, options)
            .all()
            .await
        {
            Err(error) if matches!(error.code, Code::NotFound | Code::Conflict) => return Ok(()),
            listing => listing?,
        };
        if listing.next.is_some() {
            let error = Error::new(
                Code::Denied,
                "there are too many buckets to check their policies",
            );
            return Err(error.at(directory).hint("use the command line"));
        }
        for (name, entry) in listing.entries {
            let is_plain = matches!(&entry, EntryInfo::Dir(dir) if dir.attrs.xattrs.is_none());
            if entry.kind() == Kind::Dir && !is_plain {
                self.check_in(&directory.join(&name)?, "", (action, reach, directory))
                    .await?;
            }
        }
        Ok(())
    }

    async fn denies(
        &self,
        bucket: &DfsPath,
        action: Action,
        resource: Resource<'_>,
        facts: Facts<'_>,
    ) -> Result<bool> {
        let buckets = self.gateway.buckets();
        let config = buckets.config(bucket).await?;
        let facts = Facts {
            headers: Fact::Known(&self.headers),
            ..facts
        };
        Ok(buckets.verdict(
            &config,
            Some(&self.key),
            &self.peer,
            action,
            resource,
            facts,
        ) == Verdict::Deny)
    }
}
