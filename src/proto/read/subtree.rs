//! The fields of a directory in a response that let a diff or a backup avoid requests: the validator
//! of its subtree, its own policy and its origin. None is stored, and nodes before 0.24 send none.

use crate::read::info::DirInfo;
use dfs_core::types::{DirOrigin, Extension, Policy, Quota, Versioning};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The validator of a directory and everything below it.
///
/// Two directories of one cluster that have the same tag, live or in snapshots, have the same names,
/// contents, attributes, extended attributes and own policies at every depth. Different tags prove
/// nothing: a merge or a move to another shard changes the tags of an unchanged tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SubtreeTag(pub [u8; 16]);

impl Extension for SubtreeTag {
    const TAG: u16 = 102;
}

impl fmt::Display for SubtreeTag {
    /// Writes 32 hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct OwnPolicy(Policy);

impl Extension for OwnPolicy {
    const TAG: u16 = 103;
}

#[derive(Serialize, Deserialize)]
struct OriginField(DirOrigin);

impl Extension for OriginField {
    const TAG: u16 = 109;
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct HasMarkers(bool);

impl Extension for HasMarkers {
    const TAG: u16 = 129;
}

impl DirInfo {
    /// Returns whether its shard has delete markers below it. Only a purge removes such a directory
    /// from a versioned tree.
    pub fn has_markers(&self) -> bool {
        self.attrs.extensions.contains::<HasMarkers>()
    }

    /// Sets what [`has_markers`](Self::has_markers) returns.
    pub fn set_has_markers(&mut self, has_markers: bool) {
        self.attrs
            .extensions
            .set_or_remove(&HasMarkers(has_markers));
    }

    /// Returns how S3 shows the directory. `None` from a node before 0.25.
    pub fn origin(&self) -> Option<DirOrigin> {
        self.attrs
            .extensions
            .get()
            .map(|OriginField(origin)| origin)
    }

    /// Sets what [`origin`](Self::origin) returns.
    pub fn set_origin(&mut self, origin: DirOrigin) {
        self.attrs.extensions.set(&OriginField(origin));
    }

    /// Returns the validator of the subtree. `None` if there is a junction below the directory, or
    /// if the user may not read and search it.
    pub fn subtree_tag(&self) -> Option<SubtreeTag> {
        self.attrs.extensions.get()
    }

    /// Returns whether the validators prove that both directories and their subtrees are equal.
    pub fn has_same_subtree(&self, other: &DirInfo) -> bool {
        let tag = self.subtree_tag();
        tag.is_some() && tag == other.subtree_tag()
    }

    /// Returns the fields of the policy that the directory sets itself.
    pub fn own_policy(&self) -> Policy {
        let OwnPolicy(policy) = self.attrs.extensions.get().unwrap_or_default();
        Policy {
            versioning: self.attrs.extensions.get(),
            ..policy
        }
    }

    /// Sets what [`own_policy`](Self::own_policy) returns.
    pub fn set_own_policy(&mut self, mut policy: Policy) {
        // A client before 0.29 could not decode the policy with this field, and would lose the others.
        match policy.versioning.take() {
            Some(versioning) => self.attrs.extensions.set(&versioning),
            None => drop(self.attrs.extensions.take::<Versioning>()),
        }
        self.attrs.extensions.set_or_remove(&OwnPolicy(policy));
    }

    /// Returns the quota that is set on the directory itself.
    pub fn quota(&self) -> Quota {
        self.attrs.extensions.get().unwrap_or_default()
    }
}
