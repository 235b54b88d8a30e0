//! The field that a request adds to its changes of policies.

use dfs_core::types::Extension;
use serde::{Deserialize, Serialize};

/// Lets a [`Mutation`](crate::Mutation) set a redundancy that survives fewer failures than the
/// cluster does. Only the shard's leader reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowLowerTolerance;

impl Extension for AllowLowerTolerance {
    const TAG: u16 = 131;
}
