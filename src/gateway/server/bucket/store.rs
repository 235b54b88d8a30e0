//! Reads, caches and changes the documents of buckets, with the node's own client.
//!
//! 1. A request obeys documents whose linearizable read began at most [`LEASE`] before it asked.
//! 2. A change is acknowledged only [`LEASE`] after its commit, so every later request obeys it.
//! 3. A request fails if the documents cannot be read.

use super::config::BucketConfig;
use super::document::{Binding, Document, LIFECYCLE_RUN_XATTR};
use crate::key::Key;
use crate::local_node::LocalNode;
use crate::peer::Peer;
use crate::policy::{Action, Facts, Request, Resource, User, Verdict};
use dfs_client::access::tags;
use dfs_client::types::{Attrs, DfsPath, Name, Precondition, Versioning, Xattrs};
use dfs_client::{AttrChanges, Client, Code, DirInfo, EntryInfo, Env, Error, Op, OpIds};
use dfs_client::{Reason, Result, XattrChange};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The directory of the buckets, unless `s3_directory` is set.
pub const DIRECTORY_DEFAULT: &str = "/s3";

/// How long a gateway uses the documents that it has read. Nodes of all versions must agree on it.
const LEASE: Duration = Duration::from_secs(1);
/// Allows for clocks that run at different rates.
const LEASE_MARGIN: Duration = Duration::from_millis(50);
/// The memory of all cached documents.
const CACHE_BYTES_MAX: u64 = 16 << 20;
/// What a bucket without documents takes in the cache.
const ENTRY_BYTES: u64 = 256;
/// What a wildcard, a variable or an item of a list takes once it is parsed.
const ELEMENT_BYTES: usize = 128;
/// Sizes the tables of the cache, which grow if there are more.
const BUCKETS_EXPECTED: usize = 256;

/// The buckets, as one gateway sees them.
pub struct Buckets {
    env: Env,
    node: Arc<dyn LocalNode>,
    client: Client,
    directory: DfsPath,
    cache: Cache<DfsPath, Arc<Cached>, ByLength>,
}

struct Cached {
    config: Arc<BucketConfig>,
    /// The uptime before the read was sent.
    read_at: Duration,
    bytes: u64,
    /// A request has started to read the successor.
    is_renewing: AtomicBool,
    /// Read when a request first needs it.
    is_versioned: OnceLock<bool>,
}

#[derive(Clone)]
struct ByLength;

impl Weighter<DfsPath, Arc<Cached>> for ByLength {
    fn weight(&self, _: &DfsPath, cached: &Arc<Cached>) -> u64 {
        ENTRY_BYTES + cached.bytes
    }
}

impl Buckets {
    pub(crate) fn new(
        env: Env,
        node: Arc<dyn LocalNode>,
        client: Client,
        directory: DfsPath,
    ) -> Buckets {
        let cache = Cache::with_weighter(BUCKETS_EXPECTED, CACHE_BYTES_MAX, ByLength);
        Buckets {
            env,
            node,
            client,
            directory,
            cache,
        }
    }

    /// Returns the directory that holds the buckets.
    pub fn directory(&self) -> &DfsPath {
        &self.directory
    }

    /// Returns the directory of a bucket. The error is `usage`.
    pub fn path(&self, name: &str) -> Result<DfsPath> {
        let path = self.directory.join(&Name::parse(name)?)?;
        if path.is_snapshot_path() {
            return Err(Error::usage("S3 does not show snapshots"));
        }
        Ok(path)
    }

    /// Creates a private bucket, and with the first one the directory of all. Fails with `exists`.
    pub async fn create(
        &self,
        key: &Key,
        bucket: &DfsPath,
        xattrs: Xattrs,
        versioning: Option<Versioning>,
    ) -> Result<()> {
        let objects = key.client.objects();
        match objects
            .create_bucket(bucket, xattrs.clone(), versioning)
            .await
        {
            Err(error) if matches!(error.reason, Some(Reason::NoSuchAncestor { .. })) => {
                self.client
                    .objects()
                    .create_bucket_dir(&self.directory)
                    .await?;
                objects.create_bucket(bucket, xattrs, versioning).await
            }
            result => result,
        }
    }

    /// Returns the documents that a request must obey. It checks no permission.
    ///
    /// # Errors
    /// `unavailable` if they cannot be read. The request must then fail.
    pub async fn config(&self, bucket: &DfsPath) -> Result<Arc<BucketConfig>> {
        // A request that checks thousands of keys must let other tasks run.
        tokio::task::consume_budget().await;
        let now = self.env.clock.now() + self.env.clock.suspended();
        if let Some(cached) = self.cache.get(bucket) {
            let age = now.saturating_sub(cached.read_at);
            // One request renews the lease early, so that the others do not wait.
            if age < LEASE * 3 / 4
                || age < LEASE && cached.is_renewing.swap(true, Ordering::Relaxed)
            {
                return Ok(cached.config.clone());
            }
        }
        let (config, bytes) = match Box::pin(self.load(bucket)).await {
            Err(error) if is_no_bucket(&error) => Default::default(),
            loaded => loaded?,
        };
        let config = Arc::new(config);
        let cached = Cached {
            config: config.clone(),
            read_at: now,
            bytes,
            is_renewing: AtomicBool::new(false),
            is_versioned: OnceLock::new(),
        };
        self.cache.insert(bucket.clone(), Arc::new(cached));
        Ok(config)
    }

    /// Returns whether a bucket is versioned, for a request that has just got its [`config`](Self::config).
    /// The answer is as old as that, so it may select the headers of a response, but never a change.
    pub async fn is_versioned(&self, bucket: &DfsPath) -> Result<bool> {
        let cached = self.cache.get(bucket);
        if let Some(known) = cached.as_ref().and_then(|it| it.is_versioned.get()) {
            return Ok(*known);
        }
        let is_versioned = match self.client.versioning().state(bucket).await {
            Err(error) if is_no_bucket(&error) => return Ok(false),
            state => state?.is_some(),
        };
        Ok(cached.map_or(is_versioned, |it| {
            *it.is_versioned.get_or_init(|| is_versioned)
        }))
    }

    /// Makes this gateway read a bucket's settings again.
    pub fn forget(&self, bucket: &DfsPath) {
        self.cache.remove(bucket);
    }

    /// Waits until no gateway uses documents that it has read before now.
    pub async fn wait_for_leases(&self) {
        tokio::time::sleep(LEASE + LEASE_MARGIN).await;
    }

    /// Evaluates a bucket's policy for the holder of a key, or for an anonymous caller.
    pub fn verdict(
        &self,
        config: &BucketConfig,
        key: Option<&Key>,
        peer: &Peer,
        action: Action,
        resource: Resource<'_>,
        facts: Facts<'_>,
    ) -> Verdict {
        let caller = key.map(Key::caller);
        let request = Request {
            user: caller.map(|it| User {
                name: &it.user,
                uid: it.uid,
            }),
            action,
            resource,
            address: peer.remote.ip(),
            is_tls: peer.is_tls,
            now_seconds: self.env.clock.wall().0.div_euclid(1_000),
            facts,
        };
        config.verdict(&request, caller.is_some_and(|it| it.admin))
    }

    /// Records a Deny in the audit log, and returns its error.
    pub fn deny(&self, key: Option<&Key>, peer: &Peer, action: Action, path: &DfsPath) -> Error {
        let why = format!("the bucket policy denies {}", action.name());
        let error = Error::new(Code::Denied, why)
            .at(path)
            .hint("ask the bucket's owner");
        self.node.audit(
            key.map(Key::caller),
            peer.remote,
            action.name(),
            path,
            Some(&error),
        );
        error
    }

    /// Returns the text of a document, if the bucket has it.
    ///
    /// # Errors
    /// `not_found`; `denied` unless the key may read the whole bucket, or for the policy owns it.
    pub async fn read(
        &self,
        key: &Key,
        bucket: &DfsPath,
        document: Document,
    ) -> Result<Option<String>> {
        let dir = stat(&key.client, bucket).await?;
        if !owns(key, &dir.attrs) && (document == Document::Policy || !dir.is_readable()) {
            return Err(not_owner(bucket));
        }
        let xattrs = self.client.fs().xattrs_with_documents(bucket).await?;
        let text = document
            .find(&xattrs, dir.attrs.id)
            .map(|(_, text)| text.to_owned());
        if document != Document::Tags {
            return Ok(text);
        }
        Ok(text.filter(|text| tags::parse(text).is_ok_and(|tags| !tags.is_empty())))
    }

    /// Sets or removes a document, and returns once all gateways obey the change.
    ///
    /// # Errors
    /// `not_found`; `denied` unless the key is the owner's or an administrator's, and may write the
    /// whole bucket; `usage` if the text is not valid.
    pub async fn write(
        &self,
        key: &Key,
        peer: &Peer,
        bucket: &DfsPath,
        document: Document,
        text: Option<&str>,
    ) -> Result<()> {
        let stored = Box::pin(self.store(key, bucket, document, text)).await;
        let action = document.write_action(text.is_none()).name();
        self.node.audit(
            Some(key.caller()),
            peer.remote,
            action,
            bucket,
            stored.as_ref().err(),
        );
        // Wait even if nothing has changed: an earlier attempt may have just committed.
        if stored.is_ok() && document != Document::Tags {
            self.wait_for_leases().await;
        }
        stored
    }

    async fn store(
        &self,
        key: &Key,
        bucket: &DfsPath,
        document: Document,
        text: Option<&str>,
    ) -> Result<()> {
        let attrs = stat(&key.client, bucket).await?.attrs;
        if !owns(key, &attrs) || key.is_grant() {
            return Err(not_owner(bucket));
        }
        if key.scope().actions.is_read_only() {
            let error = Error::new(Code::Denied, "the access key is read-only");
            return Err(error.hint("use another key"));
        }
        let binding = binding(bucket, &attrs);
        if let Some(text) = text {
            let config = self.config(bucket).await?;
            config
                .validate(binding.name, document, text)
                .map_err(|error| error.at(bucket))?;
        }
        let name = document.xattr();
        let change = match text {
            Some(text) => XattrChange::Set {
                name,
                value: binding.encode(text),
            },
            None => XattrChange::Remove(name),
        };
        // New lifecycle rules restart the schedule.
        let reset = (document == Document::Lifecycle)
            .then(|| XattrChange::Remove(LIFECYCLE_RUN_XATTR.to_owned()));
        let ops = Vec::from_iter(
            reset
                .into_iter()
                .chain([change])
                .map(|change| Op::SetAttrs {
                    path: bucket.clone(),
                    precondition: Precondition::Is(attrs.id),
                    attrs: AttrChanges {
                        xattrs: Some(Box::new(change)),
                        ..AttrChanges::default()
                    },
                    posix: None,
                }),
        );
        let results = self.client.fs().change_many(ops, &OpIds::Automatic).await?;
        results.into_iter().try_for_each(|result| match result {
            Err(error) if error.is(Reason::NoSuchXattr) => Ok(()),
            result => result.map(drop),
        })
    }

    /// Returns the documents and their memory. A bucket without any takes one request.
    async fn load(&self, bucket: &DfsPath) -> Result<(BucketConfig, u64)> {
        let mut xattrs = self.client.fs().xattrs_with_documents(bucket).await?;
        let unenforced = Document::Tags.xattr();
        xattrs
            .0
            .retain(|name, _| Xattrs::is_bucket_document(name) && *name != unenforced);
        if xattrs.0.is_empty() {
            return Ok(Default::default());
        }
        let attrs = stat(&self.client, bucket).await?.attrs;
        let mut config = BucketConfig::new(binding(bucket, &attrs), &xattrs);
        config.is_shared = attrs.mode & 0o011 != 0;
        Ok((config, parsed_bytes(&xattrs)))
    }
}

async fn stat(client: &Client, bucket: &DfsPath) -> Result<DirInfo> {
    match client.fs().stat_without_ranges(bucket).await? {
        EntryInfo::Dir(dir) => Ok(dir),
        other => Err(Reason::NotDir { kind: other.kind() }.at(bucket)),
    }
}

/// Estimates the memory of documents once they are parsed.
fn parsed_bytes(documents: &Xattrs) -> u64 {
    let bytes = documents.0.values().flatten();
    let elements = bytes.filter(|byte| b"*?$,".contains(byte)).count();
    (documents.bytes() + elements * ELEMENT_BYTES) as u64
}

fn is_no_bucket(error: &Error) -> bool {
    use Reason::{AncestorNotDir, NoSuchAncestor, NoSuchEntry, NotDir};
    matches!(
        error.reason,
        Some(NoSuchEntry | NoSuchAncestor { .. } | NotDir { .. } | AncestorNotDir { .. })
    )
}

fn binding<'a>(bucket: &'a DfsPath, attrs: &Attrs) -> Binding<'a> {
    Binding {
        id: attrs.id,
        owner: attrs.uid,
        name: bucket.as_str().rsplit('/').next().unwrap_or_default(),
    }
}

fn owns(key: &Key, bucket: &Attrs) -> bool {
    key.caller().admin || key.caller().uid == bucket.uid
}

fn not_owner(bucket: &DfsPath) -> Error {
    let why = "only the bucket's owner or an administrator may do this";
    Error::new(Code::Denied, why)
        .at(bucket)
        .hint("ask the owner")
}
