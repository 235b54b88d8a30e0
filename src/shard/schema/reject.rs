//! Pure: the two ways in which an operation can fail. A rejection is a result that the user reads;
//! corruption stops the replica.

use dfs_core::error::{Code, Error, Reason};
use dfs_core::types::Inode;
use dfs_proto::Rejection;

/// Why an operation failed.
#[derive(Debug)]
pub(crate) enum OpError {
    /// Returned to the client. The operation changed nothing.
    Rejected(Rejection),
    /// A record is missing or unreadable: `apply` fails and the replica stops. The interruption of
    /// an operation takes the same way, up to `WriteBatch::within_budget`.
    Corrupt(Error),
}

impl OpError {
    /// Attributes a rejection to the target of a rename.
    pub fn at_target(self) -> OpError {
        match self {
            OpError::Rejected(Rejection { reason, .. }) => OpError::Rejected(Rejection {
                reason,
                at_target: true,
            }),
            corrupt => corrupt,
        }
    }
}

/// Reading a record fails only on corruption. Rejections are always constructed explicitly.
impl From<Error> for OpError {
    fn from(error: Error) -> OpError {
        OpError::Corrupt(error)
    }
}

impl From<Reason> for OpError {
    fn from(reason: Reason) -> OpError {
        OpError::Rejected(reason.into())
    }
}

/// The result of an operation, or of a part of one.
pub(crate) type StepResult<T> = Result<T, OpError>;

/// Rejects the operation.
pub(crate) fn reject<T>(reason: impl Into<Reason>) -> StepResult<T> {
    Err(OpError::from(reason.into()))
}

/// Returns whether a rejection rolls back its entire request, even one that is not atomic.
pub(crate) fn aborts_request(rejection: Rejection) -> bool {
    rejection.reason.code() == Code::Busy || rejection.reason == Reason::OverBudget
}

/// Returns the error for a required record that is missing or has an impossible value.
pub(crate) fn corrupt_record(what: impl Into<String>) -> Error {
    Error::corrupt(what).hint("the replica must be replaced; run `dfs fsck` on the others")
}

/// Maximum steps of a walk up to the root. Far above the depth limit of the tree: it only stops the
/// walk in a corrupt tree.
pub(crate) const WALK_MAX: usize = 1 << 20;

/// Returns the error for a walk up to the root that exceeded [`WALK_MAX`].
pub(crate) fn unreachable_dir(dir: Inode) -> Error {
    corrupt_record(format!("directory {dir} is unreachable from the root"))
}
