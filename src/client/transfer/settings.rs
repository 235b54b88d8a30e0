//! Pure: the one record of everything that is set on a directory, as copies and backups carry it.
//! `settings/` reads and applies it.

use dfs_access::policy::Policy as BucketPolicy;
use dfs_access::{Document, DocumentKind, PolicyFields};
use dfs_core::types::{Policy, Quota, Versioning};
use dfs_proto::ScheduleSetting;
use std::collections::BTreeMap;

/// The settings of one directory, with the ids of its cluster. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DirSettings {
    /// The storage policy, with versioning, Object Lock, the default retention and the ceilings.
    pub policy: Policy,
    /// The fields of `policy` that an administrator has set.
    pub admin_fields: PolicyFields,
    /// The limits on its tree.
    pub quota: Quota,
    /// The bucket documents, with their authors.
    pub documents: BTreeMap<DocumentKind, Document>,
    /// The documents that the reader was not allowed to read, each with whether it restricts access.
    pub withheld: BTreeMap<DocumentKind, bool>,
    /// It comes from a snapshot, and the live directory's policy has a Deny that these documents lack.
    pub has_later_deny: bool,
    /// The snapshot schedules, shortest interval first.
    pub schedules: Vec<ScheduleSetting>,
    /// Only for the root of a tree; otherwise the default.
    pub inherited: InheritedSettings,
    /// It comes from a repository, which may be hostile. So no author gets an administrator's rights.
    pub is_untrusted: bool,
}

/// What protects a directory from above, and so would be lost in a copy of only its tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InheritedSettings {
    /// The state in its parent; `None`: that is not versioned.
    pub versioning: Option<Versioning>,
    /// An ancestor has the ceiling of this name.
    pub forbids_public_access: bool,
    /// The directory as `BUCKET/KEY`, for each bucket above it with a Deny that may apply in it.
    pub denied_as: Vec<String>,
}

impl DirSettings {
    /// Takes from `other` the fields of the policy, the limits and the documents that are not set here.
    pub(crate) fn add_missing(&mut self, other: DirSettings) {
        self.policy = self.policy.or(&other.policy);
        self.quota.bytes = self.quota.bytes.or(other.quota.bytes);
        self.quota.entries = self.quota.entries.or(other.quota.entries);
        for (kind, document) in other.documents {
            self.documents.entry(kind).or_insert(document);
        }
    }

    /// Returns whether [`add_missing`](Self::add_missing) would add anything.
    pub(crate) fn lacks_any_of(&self, other: DirSettings) -> bool {
        let mut both = self.clone();
        both.add_missing(other);
        both != *self
    }
}

impl InheritedSettings {
    /// Adds what an ancestor with this name passes down to the directory at `key` below it.
    pub fn add_ancestor(&mut self, name: &str, own: &DirSettings, key: &str) {
        self.versioning = Versioning::inherited(own.policy.versioning, self.versioning);
        self.forbids_public_access |= own.policy.ceilings.forbids_public_access;
        let denies = own.documents.get(&DocumentKind::Policy).is_some_and(|it| {
            let policy = BucketPolicy::parse(&it.text, it.bucket_name()).ok();
            policy.is_none_or(|policy| policy.may_deny_in(key, &mut 0))
        });
        if denies || own.has_later_deny || own.withheld.get(&DocumentKind::Policy) == Some(&true) {
            self.denied_as.push(format!("{name}/{key}"));
        }
    }
}

/// A part of [`DirSettings`] that is copied or left out as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SettingKind {
    /// An administrator's limits on the other settings.
    Ceilings,
    /// The limits on bytes and entries.
    Quota,
    /// The fields of the policy that have no kind of their own.
    StoragePolicy,
    /// The replication or the erasure code.
    Redundancy,
    /// The compression of new chunks.
    Compression,
    /// Whether versioning is enabled or suspended.
    Versioning,
    /// Whether versions can be locked.
    ObjectLock,
    /// The retention that new versions get.
    DefaultRetention,
    /// The snapshot schedules.
    Schedules,
    /// One of the bucket documents.
    Document(DocumentKind),
}

impl SettingKind {
    /// All of them, in the order in which they are applied.
    pub const ALL: [SettingKind; 9 + DocumentKind::ALL.len()] = [
        Self::Ceilings,
        Self::Quota,
        Self::StoragePolicy,
        Self::Redundancy,
        Self::Compression,
        Self::Versioning,
        Self::ObjectLock,
        Self::DefaultRetention,
        Self::Schedules,
        Self::Document(DocumentKind::Cors),
        Self::Document(DocumentKind::Tags),
        Self::Document(DocumentKind::Encryption),
        Self::Document(DocumentKind::Lifecycle),
        Self::Document(DocumentKind::Acl),
        Self::Document(DocumentKind::Ownership),
        // Its Deny statements could forbid setting the others.
        Self::Document(DocumentKind::Policy),
        // It could forbid setting a public ACL or policy.
        Self::Document(DocumentKind::PublicAccessBlock),
    ];

    /// Returns its name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ceilings => "ceilings",
            Self::Quota => "quota",
            Self::StoragePolicy => "storage policy",
            Self::Redundancy => "redundancy",
            Self::Compression => "compression",
            Self::Versioning => "versioning",
            Self::ObjectLock => "Object Lock",
            Self::DefaultRetention => "default retention",
            Self::Schedules => "snapshot schedules",
            Self::Document(DocumentKind::Policy) => "bucket policy",
            Self::Document(DocumentKind::PublicAccessBlock) => "public access block",
            Self::Document(DocumentKind::Acl) => "bucket ACL",
            Self::Document(DocumentKind::Lifecycle) => "lifecycle rules",
            Self::Document(DocumentKind::Cors) => "CORS rules",
            Self::Document(DocumentKind::Tags) => "bucket tags",
            Self::Document(DocumentKind::Encryption) => "default encryption",
            Self::Document(DocumentKind::Ownership) => "ownership controls",
        }
    }
}
