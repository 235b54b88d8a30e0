//! Pure: which requests reach the paths below which all access is recorded.

use crate::auth::audit::event::Action;
use dfs_core::types::DfsPath;
use dfs_proto::{AuditedPaths, ClientRequest, Op, PathRole, RequestPaths};

/// Marks the actions of a request that reach an audited path.
pub(crate) fn mark(audited: &AuditedPaths, request: &ClientRequest, actions: &mut [Action]) {
    if let RequestPaths::Ops(_, ops) = request.facts().paths {
        for (op, action) in ops.iter().zip(actions) {
            action.is_on_audited_path = is_changed_by(audited, op, action);
        }
        return;
    }
    let is_recursive = match request {
        // None is granted there.
        ClientRequest::Delegation(_) => return,
        ClientRequest::Watch(watch) => watch.scope.recursive,
        ClientRequest::Find(_) | ClientRequest::Scan { .. } | ClientRequest::Multipart(_) => true,
        _ => false,
    };
    for action in actions {
        let path = action.path.as_ref();
        action.is_on_audited_path = path.is_some_and(|path| reaches(audited, path, is_recursive));
    }
}

/// Returns whether an operation would give the entries of an audited path another one.
pub(crate) fn is_moved_by(audited: &AuditedPaths, op: &Op) -> bool {
    let facts = op.facts();
    match facts.role {
        PathRole::Moved => facts.path().is_some_and(|from| audited.has_any_below(from)),
        PathRole::Exchanged => facts.paths().any(|path| audited.has_any_below(path)),
        _ => false,
    }
}

fn is_changed_by(audited: &AuditedPaths, op: &Op, action: &Action) -> bool {
    if let Op::Write(_) = op {
        // A directory that the node could not find by its inode may be anywhere.
        return action.path.as_ref().is_none_or(|path| audited.covers(path));
    }
    op.facts().roles().any(|(path, role)| {
        let is_local = matches!(role, PathRole::Unchanged | PathRole::Changed);
        reaches(audited, path, !is_local)
    })
}

/// A path in a snapshot stands for its live path.
fn reaches(audited: &AuditedPaths, path: &DfsPath, is_recursive: bool) -> bool {
    let Ok(live) = path.split_snapshot().map(|it| it.live_path()).transpose() else {
        return true;
    };
    let path = live.as_ref().unwrap_or(path);
    audited.covers(path) || is_recursive && audited.has_any_below(path)
}
