//! Pure: a directory with documents, as a walk finds it. Each process parses the same documents once;
//! that cache changes no result.

use crate::documents::{CannedAcl, DocumentKind, Documents, PublicAccessBlock};
use crate::lifecycle::Lifecycle;
use crate::policy::{Allows, Policy};
use crate::principal::User;
use dfs_core::types::{Ceilings, Uid};
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::sync::{Arc, LazyLock};

/// The memory of all parsed documents.
const CACHE_BYTES_MAX: u64 = 16 << 20;
/// Sizes the tables of the cache, which grow if there are more.
const BUCKETS_EXPECTED: usize = 256;
/// What a wildcard, a variable or an item of a list takes once it is parsed.
const ELEMENT_BYTES: usize = 128;

static PARSED: LazyLock<Cache<[u8; 32], Arc<Parsed>, ByMemory>> =
    LazyLock::new(|| Cache::with_weighter(BUCKETS_EXPECTED, CACHE_BYTES_MAX, ByMemory));

/// A directory with documents. Cloning is cheap.
#[derive(Clone)]
pub struct Bucket {
    /// The number of components of its path.
    pub depth: usize,
    pub owner: Uid,
    parsed: Arc<Parsed>,
}

impl Bucket {
    /// Returns the bucket at this depth.
    pub fn new(depth: usize, owner: Uid, documents: &Arc<Documents>) -> Bucket {
        let parsed = PARSED.get(&documents.digest).unwrap_or_else(|| {
            let parsed = Arc::new(Parsed::new(documents));
            PARSED.insert(documents.digest, parsed.clone());
            parsed
        });
        Bucket {
            depth,
            owner,
            parsed,
        }
    }

    /// Returns its documents as they are stored.
    pub fn documents(&self) -> &Documents {
        &self.parsed.documents
    }

    /// Returns a hash that changes with any of its documents.
    pub fn digest(&self) -> [u8; 32] {
        self.documents().digest
    }

    /// Returns its policy.
    pub fn policy(&self) -> Option<&Policy> {
        self.parsed.policy.as_ref()
    }

    /// Returns its lifecycle rules. They are in force only while they have an [`author`](Self::author).
    pub fn lifecycle(&self) -> Option<&Lifecycle> {
        self.parsed.lifecycle.as_ref()
    }

    /// Returns its public access block; all false if it has none.
    pub fn block(&self) -> PublicAccessBlock {
        self.parsed.block
    }

    /// Returns whether S3 ACLs grant nothing in it, because of that block or its ownership controls.
    pub(crate) fn ignores_acls(&self) -> bool {
        self.block().ignore_public_acls || self.documents().get(DocumentKind::Ownership).is_some()
    }

    /// Returns the Allow statements that are in force below these ceilings.
    pub(crate) fn allows(&self, ceilings: Ceilings) -> Allows {
        if self.block().restrict_public_buckets || ceilings.forbids_public_access {
            Allows::NotPublic
        } else {
            Allows::All
        }
    }

    /// Returns its S3 ACL; `None`: private.
    pub fn acl(&self) -> Option<CannedAcl> {
        CannedAcl::named(&self.documents().get(DocumentKind::Acl)?.text)
    }

    /// Returns whether a public policy or ACL is in force, unless a ceiling forbids it. `path` is in the bucket.
    pub fn is_public(&self, path: &str) -> bool {
        let is_in_force = |kind, is_blocked: bool| !is_blocked && self.author(kind, path).is_some();
        is_in_force(DocumentKind::Acl, self.ignores_acls())
            || is_in_force(DocumentKind::Policy, self.block().restrict_public_buckets)
                && self.policy().is_some_and(Policy::is_public)
    }

    /// Returns the author of a document that may still grant or expire. `path` is in the bucket.
    pub fn author(&self, kind: DocumentKind, path: &str) -> Option<&User> {
        let document = self.documents().get(kind)?;
        let is_bound = document.owner == self.owner && document.path.as_str() == self.split(path).0;
        is_bound.then_some(&document.author)
    }

    /// Returns whether a user may start a run of its lifecycle rules.
    pub fn may_run_lifecycle(&self, user: &User) -> bool {
        user.admin || user.uid == self.owner
    }

    /// Returns the documents that would grant or expire, but were set for another owner or path.
    pub fn suspended(&self, path: &str) -> Vec<DocumentKind> {
        let mut kinds = Vec::new();
        kinds.extend(
            self.policy()
                .filter(|it| it.has_allow())
                .map(|_| DocumentKind::Policy),
        );
        kinds.extend(self.acl().map(|_| DocumentKind::Acl));
        kinds.extend(self.lifecycle().map(|_| DocumentKind::Lifecycle));
        kinds.retain(|kind| self.author(*kind, path).is_none());
        kinds
    }

    /// Splits an absolute path in the bucket into the bucket's own and the key, which may be empty.
    pub fn split<'p>(&self, path: &'p str) -> (&'p str, &'p str) {
        split_at_depth(path, self.depth)
    }
}

/// Like [`Bucket::split`], for a bucket whose path has this many components.
pub(crate) fn split_at_depth(path: &str, depth: usize) -> (&str, &str) {
    match path.match_indices('/').nth(depth) {
        Some((at, _)) => (&path[..at], &path[at + 1..]),
        None => (path, ""),
    }
}

/// Returns the documents with this digest, if they are cached.
pub(crate) fn cached_documents(digest: &[u8; 32]) -> Option<Arc<Documents>> {
    PARSED.get(digest).map(|parsed| parsed.documents.clone())
}

impl PartialEq for Bucket {
    fn eq(&self, other: &Bucket) -> bool {
        (self.depth, self.owner, self.digest()) == (other.depth, other.owner, other.digest())
    }
}

impl Eq for Bucket {}

impl Serialize for Bucket {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.depth, self.owner, self.documents()).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Bucket {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Bucket, D::Error> {
        let (depth, owner, documents) = Deserialize::deserialize(deserializer)?;
        Ok(Bucket::new(depth, owner, &Arc::new(documents)))
    }
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "bucket at depth {}", self.depth)
    }
}

struct Parsed {
    documents: Arc<Documents>,
    policy: Option<Policy>,
    lifecycle: Option<Lifecycle>,
    block: PublicAccessBlock,
}

impl Parsed {
    /// A document that cannot be parsed permits nothing.
    fn new(documents: &Arc<Documents>) -> Parsed {
        let policy = documents.get(DocumentKind::Policy).map(|document| {
            let name = document.bucket_name();
            Policy::parse(&document.text, name).unwrap_or_else(|_| Policy::deny_all(name))
        });
        let block = documents.get(DocumentKind::PublicAccessBlock);
        let block =
            block.map(|it| PublicAccessBlock::parse(&it.text).unwrap_or(PublicAccessBlock::ALL));
        let lifecycle = documents.get(DocumentKind::Lifecycle);
        Parsed {
            documents: documents.clone(),
            policy,
            lifecycle: lifecycle.and_then(|it| Lifecycle::parse(&it.text).ok()),
            block: block.unwrap_or_default(),
        }
    }
}

#[derive(Clone)]
struct ByMemory;

impl Weighter<[u8; 32], Arc<Parsed>> for ByMemory {
    fn weight(&self, _: &[u8; 32], parsed: &Arc<Parsed>) -> u64 {
        let sizes = parsed.documents.by_kind().values().map(|document| {
            let elements = 1 + document.text.matches(['*', '?', '$', ',']).count();
            2 * document.text.len() + elements * ELEMENT_BYTES
        });
        sizes.sum::<usize>() as u64
    }
}
