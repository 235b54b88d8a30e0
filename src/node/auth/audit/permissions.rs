//! Pure: what the audit log records about changes of modes, owners and ACLs.

use crate::auth::audit::event::Action;
use dfs_core::types::Precondition;
use dfs_proto::{
    AttrChanges, ModeChange, MultipartStep, NewPublicAcl, ObjectStep, Op, VersionStep,
};

/// Returns whether an operation may change the permissions of an existing entry, or publishes a new one.
pub(super) fn are_changed_by(op: &Op) -> bool {
    changes_of(op).is_some() || s3_acl_of(op).is_some()
}

/// Adds the permissions that an operation changes to its action.
pub(super) fn describe(op: &Op, action: &mut Action) {
    if let Some(name) = s3_acl_of(op) {
        action.changes_permissions = true;
        action.set_arg("acl", name);
    }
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
    if let Some(acls) = &attrs.acls {
        for (name, change) in [("access_acl", &acls.access), ("default_acl", &acls.default)] {
            if let Some(text) = change.text() {
                action.set_arg(name, text);
            }
        }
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
        Op::Write(write) if write.attrs.restored_version().is_some() => return Some(&write.attrs),
        Op::Write(write) if write.precondition != Precondition::Absent => &write.attrs,
        _ => return None,
    };
    let sets_owner = attrs.uid.is_some() || attrs.gid.is_some();
    (sets_owner || attrs.acls.is_some() || attrs.mode != ModeChange::default()).then_some(attrs)
}

/// Returns the name of the S3 ACL that an operation sets, unless it creates a private object.
fn s3_acl_of(op: &Op) -> Option<&'static str> {
    let name = |public: NewPublicAcl| public.acl.name();
    match op {
        Op::Object(op) => match &op.step {
            ObjectStep::Put(put) => put.acl.map(name),
            ObjectStep::PutDirMarker { acl, .. } => acl.map(name),
            ObjectStep::Version(_, VersionStep::SetAcl(acl)) => Some(acl.map_or("private", name)),
            ObjectStep::Version(_, VersionStep::CopyAcl(acl, _)) => Some(name(*acl)),
            _ => None,
        },
        Op::Multipart(op) => match &op.step {
            MultipartStep::Complete(completion, _) => completion.acl.map(name),
            _ => None,
        },
        _ => None,
    }
}
