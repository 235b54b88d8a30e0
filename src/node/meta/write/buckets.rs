//! Pure: the leader's checks before it proposes a bucket's document.

use crate::caller::Caller;
use dfs_access::Role;
use dfs_core::error::{Code, Error, Result};
use dfs_proto::Op;

/// Checks the sender and the text of each document. Only a gateway knows which directories are buckets.
///
/// # Errors
/// `denied` for a user's own client; `usage` for a text that is not valid.
pub(super) fn admit_bucket_changes(caller: &Caller, ops: &[Op]) -> Result<()> {
    let is_from_gateway = caller.key.is_some() || caller.context.role == Role::Anonymous;
    for op in ops {
        if !is_from_gateway && !caller.admin && needs_gateway(op) {
            let why =
                "only a gateway or an administrator sets a bucket's documents and public ACLs";
            return Err(Error::new(Code::Denied, why).hint("use S3 or the console"));
        }
        if let Op::SetDocument {
            path,
            kind,
            text: Some(text),
        } = op
        {
            kind.validate(path, text).map_err(|error| error.at(path))?;
        }
    }
    Ok(())
}

fn needs_gateway(op: &Op) -> bool {
    matches!(op, Op::SetDocument { .. })
}
