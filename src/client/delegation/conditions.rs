//! Pure: makes a queued operation conditional on all that its holder has seen. If the delegation is
//! revoked before the operation arrives, it then cannot undo another client's change. Coda certifies
//! its log in the same way (Kistler and Satyanarayanan, 1992).

use super::tree::Tree;
use dfs_core::types::{DfsPath, Precondition, Replacement};
use dfs_proto::{EntryInfo, ModeChange, Op, PosixOptions};

/// Returns the operation to send, and a check that must precede it. The tree must not have its effect yet.
pub(super) fn conditional(op: &Op, tree: &Tree) -> (Op, Option<Box<Op>>) {
    let dir_of = |path: &DfsPath| Some(tree.dir(&path.parent()?)?.attrs.id);
    let id_of = |path: &DfsPath| tree.get(path).flatten().map(EntryInfo::id);
    let version_of = |path: &DfsPath| tree.file(path).map(|it| Precondition::Matches(it.etag()));
    let mut options = op.posix_options().copied().unwrap_or_default();
    if let Some(path) = op.path().filter(|_| sets_permissions(op)) {
        let attrs = tree.get(path).flatten().and_then(EntryInfo::attrs);
        options.permissions = attrs.map(|it| (it.mode, it.uid, it.gid));
    }
    let mut op = op.clone();
    let mut check = None;
    match &mut op {
        Op::Mkdir { path, .. } => options.dir = dir_of(path),
        Op::SetAttrs {
            path, precondition, ..
        } => *precondition = version_of(path).unwrap_or(*precondition),
        Op::Remove {
            path, precondition, ..
        } => {
            options.entry = id_of(path);
            *precondition = version_of(path).unwrap_or(*precondition);
        }
        Op::Rename {
            from, to, replace, ..
        } => {
            options.entry = id_of(from);
            options.to_dir = dir_of(to);
            match version_of(to) {
                Some(precondition) => {
                    let path = to.clone();
                    let op = Op::Check {
                        path,
                        precondition,
                        posix: None,
                    };
                    check = Some(Box::new(op.posix(PosixOptions::default())));
                }
                None => *replace = Replacement::Never,
            }
        }
        // A write has a precondition already.
        other => {
            let created = other.path().filter(|path| id_of(path).is_none());
            options.dir = created.and_then(dir_of);
        }
    }
    (op.posix(options), check)
}

fn sets_permissions(op: &Op) -> bool {
    let changes = match op {
        Op::SetAttrs { attrs, .. } => attrs,
        Op::Write(write) => &write.attrs,
        _ => return false,
    };
    changes.mode != ModeChange::default()
        || changes.uid.is_some()
        || changes.gid.is_some()
        || changes.acls.is_some()
}
