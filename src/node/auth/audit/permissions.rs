//! Pure: what the audit log records about changes of modes, owners and ACLs.

use crate::auth::audit::event::Action;
use dfs_core::types::Precondition;
use dfs_proto::{AttrChanges, ModeChange, Op};

/// Returns whether an operation may change the permissions of an existing entry.
pub(super) fn are_changed_by(op: &Op) -> bool {
    changes_of(op).is_some()
}

/// Adds the permissions that an operation changes to its action.
pub(super) fn describe(op: &Op, action: &mut Action) {
    let Some(attrs) = changes_of(op) else {
        return;
    };
    action.changes_permissions = true;
    let ModeChange { clear, set } = attrs.mode;
    if attrs.mode == ModeChange::to(set) {
        action.set_arg("mode", format!("{set:04o}"));
    } else if attrs.mode != ModeChange::default() {
        action.set_arg("mode", format!("-{clear:04o}+{set:04o}"));
    }
    if let Some(acls) = attrs
        .acls
        .as_ref()
        .and_then(|it| serde_json::to_value(it).ok())
    {
        action.set_arg("acls", acls);
    }
    if let Some(uid) = attrs.uid {
        action.set_arg("uid", uid.0);
    }
    if let Some(gid) = attrs.gid {
        action.set_arg("gid", gid.0);
    }
}

fn changes_of(op: &Op) -> Option<&AttrChanges> {
    let attrs = match op {
        Op::SetAttrs { attrs, .. } => attrs,
        Op::Write(write) if write.precondition != Precondition::Absent => &write.attrs,
        _ => return None,
    };
    let sets_owner = attrs.uid.is_some() || attrs.gid.is_some();
    (sets_owner || attrs.acls.is_some() || attrs.mode != ModeChange::default()).then_some(attrs)
}
