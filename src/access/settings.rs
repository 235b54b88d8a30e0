//! Pure: the one record of everything that is set on a directory for the tree below it.

use crate::acl::DefaultAcl;
use crate::bucket::cached_documents;
use crate::documents::{Document, DocumentKind, Documents};
use crate::permissions::{Permissions, STICKY};
use crate::principal::User;
use dfs_core::types::{Attrs, DirOrigin, Policy, Quota, Uid};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The settings that one directory has itself. The default has none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirSettings {
    /// The storage policy, with versioning, the default retention and the ceilings.
    pub policy: Policy,
    /// The fields of `policy` that an administrator has set.
    pub admin_fields: PolicyFields,
    /// The user who may erase all history below this `policy.versioning`; `None`: the directory's owner.
    pub custodian: Option<Uid>,
    pub quota: Quota,
    /// `None`: it is no bucket, or has no documents.
    pub documents: Option<Arc<Documents>>,
}

impl DirSettings {
    /// Returns one of the documents.
    pub fn document(&self, kind: DocumentKind) -> Option<&Document> {
        self.documents.as_ref()?.get(kind)
    }

    /// Returns whether any of them is an administrator's.
    pub fn has_admin_setting(&self) -> bool {
        self.needs_admin_to_become(&DirSettings::default())
    }

    /// Returns whether `new` differs in a setting that an administrator has made, or must make.
    pub fn needs_admin_to_become(&self, new: &DirSettings) -> bool {
        use DocumentKind::{Lifecycle, PublicAccessBlock};
        let replaces = |kind| {
            let old = self.document(kind).filter(|old| old.author.admin);
            old.is_some() && old != new.document(kind)
        };
        self.quota != new.quota
            || self.policy.ceilings != new.policy.ceilings
            // It restricts which nodes may stop or leave, so it concerns the whole cluster.
            || self.policy.redundancy != new.policy.redundancy
            || self.policy.coding != new.policy.coding
            || self.admin_fields.0 & PolicyFields::that_differ(&self.policy, &new.policy).0 != 0
            || [DocumentKind::Policy, PublicAccessBlock, Lifecycle].into_iter().any(replaces)
    }

    /// Records that an administrator has set those fields of the policy in which `set` differs from `base`.
    pub fn note_admin_fields(&mut self, base: &Policy, set: &Policy) {
        let present = |policy| PolicyFields::that_differ(&Policy::default(), policy).0;
        self.admin_fields.0 |= PolicyFields::that_differ(base, set).0 & present(set);
        self.admin_fields.0 &= present(&self.policy);
    }

    /// Takes from the authors of documents what their account no longer has.
    pub fn narrow_author(&mut self, account: &User) {
        let Some(documents) = &self.documents else {
            return;
        };
        let mut by_kind = documents.by_kind().clone();
        for document in by_kind
            .values_mut()
            .filter(|it| it.author.uid == account.uid)
        {
            document.author = document.author.narrowed_to(account);
        }
        self.documents = Documents::new(by_kind).map(Arc::new);
    }
}

/// Returns whether a directory admits other users than an implicit directory would, below a parent with
/// these permissions and this default ACL. The bits of a class that cannot search the parent do not count.
pub fn has_own_permissions(
    dir: &Attrs,
    origin: DirOrigin,
    parent: &Permissions,
    default_acl: Option<DefaultAcl>,
) -> bool {
    let own = Permissions::from(dir);
    let classes = [0o700, 0o070, 0o007].into_iter();
    let unreachable: u16 = classes
        .filter(|class| parent.mode & class & 0o111 == 0)
        .sum();
    // In a sticky directory, the key `d/` belongs to the user who has put it.
    let has_any_owner = origin == DirOrigin::Marker && parent.mode & STICKY != 0;
    !has_any_owner && (own.uid, own.gid) != (parent.uid, parent.gid)
        || own.acl != parent.acl
        || (own.mode ^ (parent.mode | 0o755)) & !unreachable != 0
        || dir.extensions.get() != default_acl
}

/// A set of the fields of a [`Policy`], other than its ceilings. The default is empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyFields(u16);

impl PolicyFields {
    /// Returns those that `other` lacks.
    pub fn without(self, other: PolicyFields) -> PolicyFields {
        PolicyFields(self.0 & !other.0)
    }

    /// Returns those in which two policies differ.
    pub fn that_differ(one: &Policy, other: &Policy) -> PolicyFields {
        // The bits are stored: append only.
        let differences = [
            one.keep_versions != other.keep_versions,
            one.keep_for_ms != other.keep_for_ms,
            one.versions_max != other.versions_max,
            one.trash_ms != other.trash_ms,
            one.chunk_bytes != other.chunk_bytes,
            one.inline_bytes != other.inline_bytes,
            one.upload_ttl_ms != other.upload_ttl_ms,
            one.overwrite != other.overwrite,
            (one.redundancy, one.coding) != (other.redundancy, other.coding),
            one.compression != other.compression,
            one.versioning != other.versioning,
        ];
        let bits = differences.into_iter().enumerate();
        PolicyFields(bits.map(|(bit, differs)| u16::from(differs) << bit).sum())
    }
}

/// The start of encoded [`DirSettings`], up to the digest of the documents. Every read decodes this for
/// each directory on its path, and so does not copy the documents.
#[derive(Deserialize)]
pub struct SettingsStart {
    policy: Policy,
    admin_fields: PolicyFields,
    custodian: Option<Uid>,
    quota: Quota,
    digest: Option<[u8; 32]>,
}

impl SettingsStart {
    /// Returns what a decision needs of the settings; `None`: the documents are not cached.
    pub fn complete(self) -> Option<DirSettings> {
        let documents = match &self.digest {
            Some(digest) => Some(cached_documents(digest)?),
            None => None,
        };
        Some(DirSettings {
            policy: self.policy,
            custodian: self.custodian,
            quota: self.quota,
            admin_fields: self.admin_fields,
            documents,
        })
    }
}
