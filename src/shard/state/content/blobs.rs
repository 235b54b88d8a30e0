//! Pure: blobs, the immutable records that hold inline content, a page index or a set of extended
//! attributes. Inline content is stored as it is; the other two are encoded.

use crate::schema::keys;
use crate::schema::records::{decode, encode};
use crate::schema::reject::{StepResult, corrupt_record};
use crate::state::checksum;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{BlobId, Xattrs};
use dfs_store::KeyspaceRead;

/// Reads a blob that must exist.
pub(crate) fn get(view: &dyn KeyspaceRead, id: BlobId) -> Result<Bytes> {
    let blob = view.get(&keys::blob(id))?;
    blob.ok_or_else(|| corrupt_record(format!("blob {id} is missing")))
}

/// Stores a blob under an unused id.
pub(crate) fn put(batch: &mut WriteBatch<'_>, id: BlobId, value: Bytes) {
    batch.replace_content(keys::blob(id), None, Some(value));
}

/// Stores a blob under a new id.
pub(crate) fn add(batch: &mut WriteBatch<'_>, value: Bytes) -> StepResult<BlobId> {
    let id = BlobId(batch.next_id()?);
    put(batch, id, value);
    Ok(id)
}

/// Removes a blob.
pub(crate) fn remove(batch: &mut WriteBatch<'_>, id: BlobId) -> Result<()> {
    checksum::set_content(batch, keys::blob(id), None)
}

/// Reads the extended attributes that `Attrs::xattrs` names.
pub(crate) fn xattrs(view: &dyn KeyspaceRead, id: Option<BlobId>) -> Result<Xattrs> {
    id.map_or_else(|| Ok(Xattrs::default()), |id| decode(&get(view, id)?))
}

/// Stores extended attributes, and returns the value for `Attrs::xattrs`.
pub(crate) fn put_xattrs(
    batch: &mut WriteBatch<'_>,
    xattrs: &Xattrs,
) -> StepResult<Option<BlobId>> {
    if xattrs.0.is_empty() {
        Ok(None)
    } else {
        add(batch, encode(xattrs)).map(Some)
    }
}
