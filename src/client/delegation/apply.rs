//! Pure: updates the cache after one of the holder's own operations, from the operation and its output.
//!
//! Of a directory's totals, only the number of directories is kept up to date.

use super::tree::{Tree, UNVERSIONED, ancestors};
use crate::state::reported::{new_attrs, set_attrs, written};
use bytes::Bytes;
use dfs_access::Acls;
use dfs_core::limits::EMBEDDED_BYTES_MAX;
use dfs_core::types::{
    Attrs, Content, DfsPath, ETag, Extent, Kind, Precondition, RecursiveStats, Replacement,
    Timestamp,
};
use dfs_proto::delegation::DelegationGrant;
use dfs_proto::{
    AttrChanges, Body, DirInfo, Edit, Effect, EntryInfo, Op, OpOutput, PosixAttrs, Removal, Write,
};

/// The owner's permission to read.
const OWNER_READ: u16 = 0o400;
/// The owner's permissions to read, write and search.
pub(super) const OWNER_ALL: u16 = 0o700;

/// Returns whether the holder's user is an administrator, or the owner and has these bits of the mode.
/// The holder evaluates no other permissions.
pub(super) fn owns_with(grant: &DelegationGrant, attrs: &Attrs, bits: u16) -> bool {
    grant.is_admin || attrs.uid == grant.uid && attrs.mode & bits == bits
}

/// Applies a successful operation. `content` is that of [`content_after`]. Returns `None` if the
/// effect is not known; the caller must then invalidate the operation's paths.
pub(super) fn apply(
    tree: &mut Tree,
    grant: &DelegationGrant,
    op: &Op,
    output: &OpOutput,
    content: Option<Bytes>,
) -> Option<()> {
    let path = op.path()?;
    match (op, output.effect) {
        (Op::Mkdir { attrs: changes, .. }, Effect::Attrs(reported)) => {
            let mut attrs = new_attrs(output.etag.id, &reported);
            set_attrs(&mut attrs, &reported, changes);
            tree.reset(path);
            if inherit(tree, path, &mut attrs, Kind::Dir, changes)
                && is_known_after(grant, &attrs, Kind::Dir, changes)
            {
                let stats = RecursiveStats::default();
                tree.set_empty_dir(path, DirInfo::new(attrs, UNVERSIONED, stats));
            }
            change_parent(tree, path, Some(reported.ctime));
            count_dirs(tree, path, 1);
        }
        (Op::Write(write), Effect::Attrs(reported)) => {
            apply_write(tree, grant, path, write, output.etag, &reported, content)?;
        }
        (Op::SetAttrs { attrs: changes, .. }, Effect::Attrs(reported)) => {
            let is_known = tree.info_mut(path).is_some_and(|info| {
                let kind = info.kind();
                let was_known = info
                    .attrs()
                    .is_some_and(|it| is_known_after(grant, it, kind, changes));
                *changes == AttrChanges::default()
                    || change_attrs(info).is_some_and(|attrs| {
                        set_attrs(attrs, &reported, changes);
                        was_known && is_known_after(grant, attrs, kind, changes)
                    })
            });
            if !is_known {
                tree.reset(path);
            }
            change_parent(tree, path, None);
        }
        (Op::Remove { what, .. }, Effect::ChangedAt(time)) => {
            match what {
                Removal::File => {}
                Removal::EmptyDir => count_dirs(tree, path, -1),
                Removal::FileOrEmptyDir | Removal::Tree => return None,
            }
            tree.remove(path);
            change_parent(tree, path, Some(time));
        }
        (
            Op::Rename {
                from, to, replace, ..
            },
            Effect::ChangedAt(time),
        ) if *replace != Replacement::Exchange => {
            rename(tree, grant, from, to, time)?;
        }
        _ => return None,
    }
    Some(())
}

fn apply_write(
    tree: &mut Tree,
    grant: &DelegationGrant,
    path: &DfsPath,
    write: &Write,
    etag: ETag,
    reported: &PosixAttrs,
    content: Option<Bytes>,
) -> Option<()> {
    let creates = match write.precondition {
        Precondition::Absent => true,
        Precondition::Matches(_) | Precondition::Is(_) => false,
        _ => return None,
    };
    let kind = match &write.body {
        Body::Special(special) => special.kind(),
        _ => Kind::File,
    };
    let before = tree.file(path).cloned();
    // A write may drop an extended attribute, or take over the file with new attributes.
    let is_known = before.as_ref().map_or(creates, |it| {
        it.kind() == kind && it.attrs.xattrs.is_none() && owns_with(grant, &it.attrs, 0)
    });
    let mut file = written(before, etag, grant.uid, reported, 0, &write.attrs);
    tree.reset(path);
    let has_acls = !creates || inherit(tree, path, &mut file.attrs, kind, &write.attrs);
    if is_known && has_acls && is_known_after(grant, &file.attrs, Kind::File, &write.attrs) {
        if let Body::Special(special) = &write.body {
            file.content = Content::Special(special.clone());
            tree.set(path, Some(EntryInfo::File(file)));
        } else if let Some(content) = content {
            tree.set(path, Some(EntryInfo::File(file)));
            tree.set_inline_content(path, content);
        }
    }
    change_parent(tree, path, creates.then_some(reported.ctime));
    Some(())
}

/// Gives a new entry the ACLs that it has inherited. Returns false if its directory is not known.
fn inherit(
    tree: &Tree,
    path: &DfsPath,
    attrs: &mut Attrs,
    kind: Kind,
    changes: &AttrChanges,
) -> bool {
    let Some(parent) = path.parent().and_then(|dir| tree.dir(&dir)) else {
        return false;
    };
    changes.inherit_acls(attrs, kind, &Acls::of(&parent.attrs));
    true
}

/// Returns the entire content that a file will have after an operation, if that is small and known.
pub(super) fn content_after(tree: &Tree, op: &Op) -> Option<Bytes> {
    let Op::Write(write) = op else {
        return None;
    };
    let (kept, data) = match &**write {
        Write {
            skip_if_equal: true,
            ..
        } => return None,
        Write {
            body:
                Body::Replace {
                    data,
                    checksum: None,
                    ..
                },
            ..
        } => (Bytes::new(), data),
        Write {
            body: Body::Edit(edits),
            ..
        } => match &edits[..] {
            [Edit::Append(data)] => (tree.inline_content(op.path()?)?, data),
            _ => return None,
        },
        _ => return None,
    };
    let mut parts = vec![&kept[..]];
    for extent in &data.extents {
        match extent {
            Extent::Inline(bytes) => parts.push(bytes),
            Extent::Hole(_) | Extent::Chunk(_) => return None,
        }
    }
    let size: usize = parts.iter().map(|part| part.len()).sum();
    (data.staged.is_none() && size as u64 <= EMBEDDED_BYTES_MAX).then(|| parts.concat().into())
}

fn rename(
    tree: &mut Tree,
    grant: &DelegationGrant,
    from: &DfsPath,
    to: &DfsPath,
    time: Timestamp,
) -> Option<()> {
    let moved = tree.get(from)??;
    // The cluster withholds some attributes from other users.
    owns_with(grant, moved.attrs()?, 0).then_some(())?;
    if let EntryInfo::Dir(dir) = moved {
        let dirs = dir.is_readable().then_some(1 + dir.stats.dirs as i64)?;
        let replaced = i64::from(tree.get(to)?.is_some());
        count_dirs(tree, from, -dirs);
        count_dirs(tree, to, dirs - replaced);
    }
    change_attrs(tree.info_mut(from)?)?.ctime = time;
    let node = tree.take(from);
    tree.remove(from);
    tree.replace(to, node);
    change_parent(tree, from, Some(time));
    change_parent(tree, to, Some(time));
    Some(())
}

/// Returns whether the holder knows all that reads return for an entry that has got these attributes.
fn is_known_after(
    grant: &DelegationGrant,
    attrs: &Attrs,
    kind: Kind,
    changes: &AttrChanges,
) -> bool {
    let bits = if kind == Kind::Dir {
        OWNER_ALL
    } else {
        OWNER_READ
    };
    changes.xattrs.is_none() && owns_with(grant, attrs, bits)
}

/// Counts a change of an entry's attributes, and returns them.
fn change_attrs(info: &mut EntryInfo) -> Option<&mut Attrs> {
    match info {
        EntryInfo::File(file) => {
            file.attr_changes += 1;
            Some(&mut file.attrs)
        }
        EntryInfo::Dir(dir) => {
            dir.version = UNVERSIONED;
            Some(&mut dir.attrs)
        }
        EntryInfo::Bare { .. } => None,
    }
}

/// Records a change of an entry in its directory. `time` is given if a name has changed.
fn change_parent(tree: &mut Tree, path: &DfsPath, time: Option<Timestamp>) {
    if let Some(parent) = path.parent()
        && let Some(attrs) = tree.info_mut(&parent).and_then(change_attrs)
        && let Some(time) = time
    {
        // Either two replies have swapped, or the leader's clock has gone back.
        if time < attrs.ctime {
            return tree.forget_entry(&parent);
        }
        attrs.mtime = time;
        attrs.ctime = time;
    }
}

fn count_dirs(tree: &mut Tree, path: &DfsPath, added: i64) {
    for ancestor in ancestors(path) {
        if let Some(EntryInfo::Dir(dir)) = tree.info_mut(&ancestor)
            && dir.is_readable()
        {
            dir.stats.dirs = dir.stats.dirs.saturating_add_signed(added);
        }
    }
}
