//! Pure: what an action applies to: an entry, with what the walk from `/` to it has found.

use crate::bucket::Bucket;
use crate::permissions::Permissions;
use crate::policy::Values;
use crate::settings::DirSettings;
use dfs_core::types::{Attrs, Ceilings, Extension, FileInfo, PolicyAction, Uid};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// What the directories from `/` down to an entry's parent contribute to a decision. It does not depend
/// on the user, so it can be cached. The default is that of `/`, which has no ancestors.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestors {
    /// Their number, which is that of the components of the entry's path.
    pub count: usize,
    /// Those of the last one.
    pub parent: Permissions,
    /// The ones that some user may not search or list, with their depths.
    pub restricted: Vec<(usize, Permissions)>,
    /// The ones with documents. There are several only if an administrator has nested buckets.
    pub buckets: Vec<Bucket>,
    pub ceilings: Ceilings,
    /// The custodian of the nearest one that sets versioning; `None`: the tree is not versioned.
    pub custodian: Option<Uid>,
    /// In a snapshot: one has other permissions now, which the kernel of a shared mount does not see.
    pub have_changed: bool,
}

impl Ancestors {
    /// Continues the walk into the next directory.
    pub fn enter(&mut self, permissions: Permissions, settings: &DirSettings) {
        if permissions.is_restricted() {
            self.restricted.push((self.count, permissions.clone()));
        }
        if let Some(documents) = &settings.documents {
            self.buckets
                .push(Bucket::new(self.count, permissions.uid, documents));
        }
        if settings.policy.versioning.is_some() {
            self.custodian = Some(settings.custodian.unwrap_or(permissions.uid));
        }
        self.ceilings = self.ceilings.and(settings.policy.ceilings);
        self.parent = permissions;
        self.count += 1;
    }

    /// Returns whether a verdict can depend on the entry's tags, which the caller must then read.
    pub fn test_existing_tags(&self) -> bool {
        let mut policies = self.buckets.iter().filter_map(Bucket::policy);
        policies.any(|policy| policy.tests_existing_tags())
    }
}

/// The object of a decision.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// The absolute path. For an entry of a snapshot, it is without `.snap/NAME`.
    pub path: &'a str,
    /// If some are missing, those that exist. Creating the others then needs what the entry itself needs.
    pub ancestors: &'a Ancestors,
    pub subject: Subject<'a>,
    pub details: Details<'a>,
}

impl<'a> Target<'a> {
    /// Returns a target without details.
    pub fn new(path: &'a str, ancestors: &'a Ancestors, subject: Subject<'a>) -> Target<'a> {
        Target {
            path,
            ancestors,
            subject,
            details: Details::default(),
        }
    }

    /// Returns whether a bucket's policy or S3 ACL may overrule its mode and ACL.
    pub fn is_under_policy(&self) -> bool {
        self.buckets()
            .iter()
            .any(|it| it.documents().decide_access())
    }

    /// Returns the buckets that the target is in or is, from the top down.
    pub fn buckets(&self) -> Cow<'a, [Bucket]> {
        let mut buckets = Cow::from(&self.ancestors.buckets);
        if let Subject::Dir(permissions, settings) = self.subject
            && let Some(documents) = &settings.documents
        {
            buckets.to_mut().push(Bucket::new(
                self.ancestors.count,
                permissions.uid,
                documents,
            ));
        }
        buckets
    }

    /// Returns the ceilings of the ancestors, and of a directory also its own.
    pub(crate) fn ceilings(&self) -> Ceilings {
        match self.subject {
            Subject::Dir(_, settings) => self.ancestors.ceilings.and(settings.policy.ceilings),
            _ => self.ancestors.ceilings,
        }
    }
}

/// What is at the path.
#[derive(Clone, Copy)]
pub enum Subject<'a> {
    /// Nothing, or it has not been read yet. Only the rules for the name apply.
    Name,
    /// Like `Name`, for a directory that is new, or whose own shard decides on its attributes.
    DirName,
    Dir(&'a Permissions, &'a DirSettings),
    /// The latest version or delete marker of anything but a directory.
    File(&'a FileInfo),
    OldVersion {
        file: &'a FileInfo,
        /// The newest version or marker of the same file, whose mode must permit the action too.
        guard: &'a FileInfo,
    },
    /// An unfinished upload of this user.
    Upload(Uid),
}

impl<'a> Subject<'a> {
    /// Returns the version, if it is one.
    pub fn file(self) -> Option<&'a FileInfo> {
        match self {
            Subject::File(file) | Subject::OldVersion { file, .. } => Some(file),
            _ => None,
        }
    }

    pub(crate) fn is_dir(self) -> bool {
        matches!(self, Subject::DirName | Subject::Dir(..))
    }
}

/// What an operation adds to its action. The default adds nothing.
#[derive(Clone, Copy, Default)]
pub struct Details<'a> {
    /// Replaces [`Action::in_policies`](crate::Action::in_policies), such as for one kind of setting.
    pub policy_action: Option<PolicyAction>,
    /// What conditions test. Here, `prefix` is absolute; without it, a listing has the directory as its
    /// prefix and `/` as its delimiter.
    pub values: Values<'a>,
    /// A policy must permit the action for every possible key below the directory. The modes below it
    /// are left to the caller.
    pub is_recursive: bool,
    /// The owner needs no permission bit, as with an open file in NFS.
    pub owner_overrides: bool,
    /// A `Delete` also changes the directory itself, which must then be writable.
    pub changes_dir: bool,
    /// The action is implied by another, such as a rename, so no kernel has checked it.
    pub is_implied: bool,
    /// The entry is in a snapshot, where documents only deny: a grant in it could never be revoked.
    pub is_in_snapshot: bool,
    /// The path with its `.snap/NAME`, which is the one that the prefix of a key must cover.
    pub snapshot_path: Option<&'a str>,
    /// The attributes of a directory that is read as the key with a final `/`, which may be public.
    pub marker: Option<&'a Attrs>,
}

impl Details<'_> {
    /// Returns whether a read of settings asks only what everyone who works in the bucket needs to know.
    pub(crate) fn is_bucket_probe(&self) -> bool {
        use PolicyAction as P;
        matches!(
            self.policy_action,
            Some(
                P::ListBucket
                    | P::ListenBucketNotification
                    | P::GetBucketLocation
                    | P::GetBucketVersioning
                    | P::GetBucketObjectLockConfiguration
            )
        )
    }
}

/// The extension field of an entry for which [`Target::is_under_policy`] holds, so that only its shard
/// can tell who may access it. Replies have it; it is never stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnderPolicy;

impl Extension for UnderPolicy {
    const TAG: u16 = 75;
}

impl<'a> From<Values<'a>> for Details<'a> {
    fn from(values: Values<'a>) -> Details<'a> {
        Details {
            values,
            ..Details::default()
        }
    }
}
