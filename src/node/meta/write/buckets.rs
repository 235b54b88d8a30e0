//! Pure: the leader's checks before it proposes a bucket's document or a public ACL.

use crate::caller::Caller;
use dfs_access::Role;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::DfsPath;
use dfs_proto::{AdminStep, MultipartStep, ObjectStep, Op, VersionStep};

/// Checks the sender and the text of each document. A user's own client may set documents only in
/// `buckets`, this node's directory of buckets. A gateway may have another.
///
/// # Errors
/// `denied` for a user's own client; `usage` for a text that is not valid.
pub(super) fn admit_bucket_changes(caller: &Caller, buckets: &DfsPath, ops: &[Op]) -> Result<()> {
    let is_from_gateway = caller.key.is_some() || caller.context.role == Role::Anonymous;
    for op in ops {
        if !is_from_gateway && !caller.admin && needs_gateway(op, buckets) {
            let why = "only a gateway or an administrator sets public ACLs, or documents outside a bucket";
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
        if let Op::Administer { path, step } = op
            && let AdminStep::CopyDocument { kind, document } = &**step
        {
            let validated = kind.validate(&document.path, &document.text);
            validated.map_err(|error| error.at(path))?;
        }
    }
    Ok(())
}

fn needs_gateway(op: &Op, buckets: &DfsPath) -> bool {
    match op {
        Op::SetDocument { path, .. } => path.parent().as_ref() != Some(buckets),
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

    #[test]
    fn a_user_sends_a_document_only_to_a_bucket_and_only_a_valid_one() {
        let admit = |admin, buckets: &str, text: &str| {
            let op = Op::SetDocument {
                path: DfsPath::parse("/b").unwrap(),
                kind: DocumentKind::Acl,
                text: Some(text.to_owned()),
            };
            let caller = Caller {
                admin,
                ..Caller::first_admin()
            };
            admit_bucket_changes(&caller, &DfsPath::parse(buckets).unwrap(), &[op])
                .map_err(|error| error.code)
        };
        assert_eq!(admit(true, "/s3", "public-read"), Ok(()));
        assert_eq!(admit(true, "/s3", "other"), Err(Code::Usage));
        assert_eq!(admit(false, "/s3", "public-read"), Err(Code::Denied));
        assert_eq!(admit(false, "/", "public-read"), Ok(()));
    }
}
