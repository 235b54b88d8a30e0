//! Pure: the operations that give the copy of a directory the origin of its source, so that S3 shows
//! the same key `d/` for both.

use dfs_core::types::{DfsPath, Precondition, Xattrs};
use dfs_proto::{AttrChanges, ObjectOp, ObjectStep, Op, XattrChange};

/// Returns the operation that makes a directory a marker. It replaces the key's metadata, so it
/// repeats the extended attributes of `attrs`. `None` for `/`.
pub(super) fn put_marker(dir: &DfsPath, attrs: &AttrChanges) -> Option<Op> {
    let xattrs = match attrs.xattrs.as_deref() {
        Some(XattrChange::Replace(xattrs)) => xattrs.clone(),
        _ => Xattrs::default(),
    };
    let step = ObjectStep::PutDirMarker {
        precondition: Precondition::Supersede,
        xattrs,
        acl: None,
    };
    marker_op(dir, step)
}

/// Returns the operation that makes a directory implicit, and prunes it if it is empty. Any later
/// change of its attributes makes it plain. `None` for `/`.
pub(super) fn delete_marker(dir: &DfsPath) -> Option<Op> {
    marker_op(dir, ObjectStep::MakeImplicit(None))
}

/// Names the parent as the bucket, so that no missing ancestor is created.
fn marker_op(dir: &DfsPath, step: ObjectStep) -> Option<Op> {
    Some(ObjectOp::new(&dir.parent()?, dir, step).into())
}
