//! Pure: the leader's checks before it proposes a bucket's document or a public ACL.

use crate::caller::Caller;
use dfs_access::Role;
use dfs_core::error::{Code, Error, Result};
use dfs_proto::{MultipartStep, ObjectStep, Op, VersionStep};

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
    match op {
        Op::SetDocument { .. } => true,
        Op::Object(op) => match &op.step {
            ObjectStep::Put(object) => object.acl.is_some(),
            ObjectStep::PutDirMarker { acl, .. }
            | ObjectStep::Version(_, VersionStep::SetAcl(acl)) => acl.is_some(),
            _ => false,
        },
        Op::Multipart(op) => matches!(&op.step, MultipartStep::Complete(it, _) if it.acl.is_some()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_access::DocumentKind;
    use dfs_core::types::DfsPath;

    #[test]
    fn only_an_administrator_sends_a_document_directly_and_only_a_valid_one() {
        let admit = |admin, text: &str| {
            let op = Op::SetDocument {
                path: DfsPath::parse("/b").unwrap(),
                kind: DocumentKind::Acl,
                text: Some(text.to_owned()),
            };
            let caller = Caller {
                admin,
                ..Caller::first_admin()
            };
            admit_bucket_changes(&caller, &[op]).map_err(|error| error.code)
        };
        assert_eq!(admit(true, "public-read"), Ok(()));
        assert_eq!(admit(true, "other"), Err(Code::Usage));
        assert_eq!(admit(false, "public-read"), Err(Code::Denied));
    }
}
