//! Pure: derives the attributes of an entry from the reply to a mount's change, which saves a stat.

use dfs_access::Acls;
use dfs_core::types::{self, AccessTime, Attrs, BlobId, ETag, Extensions, FileId, FileInfo, Uid};
use dfs_proto::{AttrChanges, PosixAttrs};

/// Returns the attributes of a new version, from the shard's reply and those of its predecessor.
pub(crate) fn written(
    before: Option<FileInfo>,
    etag: ETag,
    author: Uid,
    reported: &PosixAttrs,
    hole_bytes: u64,
    changes: &AttrChanges,
) -> FileInfo {
    let rewritten = before.as_ref().map(|_| reported.ctime);
    let is_replaced = |file: &&FileInfo| file.generation() != reported.generation;
    let truncated = before.as_ref().filter(is_replaced);
    let truncated = truncated.map(FileInfo::after_truncation);
    let mut attrs = before.map_or_else(|| new_attrs(etag.id, reported), |file| file.attrs);
    if let Some(truncated) = truncated {
        attrs.extensions.set(&truncated);
    }
    attrs.extensions.clear_content_fields();
    attrs.extensions.set(&reported.generation);
    set_attrs(&mut attrs, reported, changes);
    FileInfo {
        attrs,
        version: etag.version,
        incarnation: etag.incarnation,
        attr_changes: 0,
        author,
        rewritten,
        size: reported.size,
        content_hash: None,
        // The reply does not say where the content is.
        content: match reported.size {
            0 => types::Content::Empty,
            _ if hole_bytes == 0 => types::Content::Inline(BlobId(0)),
            _ => types::Content::Paged(types::Pages::Index {
                id: BlobId(0),
                hole_bytes,
                chunks: 0,
            }),
        },
    }
}

/// Returns the attributes of a new entry.
pub(crate) fn new_attrs(id: FileId, reported: &PosixAttrs) -> Attrs {
    Attrs {
        id,
        uid: reported.uid,
        gid: reported.gid,
        mode: reported.mode,
        created: reported.ctime,
        ctime: reported.ctime,
        mtime: reported.mtime,
        xattrs: None,
        extensions: Extensions::default(),
    }
}

/// Updates attributes after `changes` were applied.
pub(crate) fn set_attrs(attrs: &mut Attrs, reported: &PosixAttrs, changes: &AttrChanges) {
    // The shard has accepted the change for the entry's real kind.
    if let Some(change) = &changes.acls
        && let Ok((acls, _)) = change.apply(types::Kind::Dir, Acls::of(attrs), attrs.mode)
    {
        acls.store_in(attrs);
    }
    attrs.uid = reported.uid;
    attrs.gid = reported.gid;
    attrs.mode = reported.mode;
    attrs.ctime = reported.ctime;
    attrs.mtime = reported.mtime;
    if let Some(atime) = changes.atime {
        attrs.extensions.set(&AccessTime(atime));
    }
}
