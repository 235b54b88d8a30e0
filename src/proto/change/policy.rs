//! The field that a request adds to its changes of policies, and the policies in a response.

use dfs_core::error::compat;
use dfs_core::types::{DfsPath, Extension, FeatureLevel, Policy};
use serde::{Deserialize, Serialize, Serializer};

/// Lets a [`Mutation`](crate::Mutation) set a redundancy that survives fewer failures than the
/// cluster does. Only the shard's leader reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowLowerTolerance;

impl Extension for AllowLowerTolerance {
    const TAG: u16 = 131;
}

/// Serializes the policies on a path. A client before 0.29 cannot decode one with versioning, so it
/// gets the other fields.
pub(crate) fn compatible_policies<S: Serializer>(
    policies: &[(DfsPath, Policy)],
    to: S,
) -> Result<S::Ok, S::Error> {
    to.collect_seq(policies.iter().map(|(dir, policy)| {
        let versioning = policy
            .versioning
            .filter(|_| !compat::is_receiver_before(FeatureLevel::V0_29));
        (
            dir,
            Policy {
                versioning,
                ..*policy
            },
        )
    }))
}
