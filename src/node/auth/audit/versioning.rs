//! Pure: what the audit log records about versioning and Object Lock.

use crate::auth::audit::event::{Action, time_text};
use dfs_core::types::{VersionId, Versioning};
use dfs_proto::{RestoredVersion, VersionStep};
use serde_json::{Value, json};

const ERASE: &str = "version erase";
const HOLD: &str = "retention hold";
const RETAIN: &str = "retention set";
const EXPIRE: &str = "version expire";

/// Describes a change of a policy that sets the versioning. `args` has the rest of it.
pub(super) fn of_setting(state: Versioning, mut args: Value) -> Action {
    let Versioning::Locked(default) = state else {
        args["suspended"] = json!(state == Versioning::Suspended);
        return Action::act("versioning set", args);
    };
    args["retain_for_ms"] = json!(default.map(|it| it.duration_ms));
    args["retention_mode"] = json!(default.map(|it| it.mode.name()));
    Action::act("object-lock set", args)
}

/// Describes a change of one version.
pub(super) fn of_step(id: Option<VersionId>, step: &VersionStep) -> Action {
    let mut args = json!({"version": id_text(id)});
    let name = match *step {
        VersionStep::Erase {
            bypass_governance, ..
        } => return of_erasure(id, bypass_governance),
        VersionStep::SetXattr { .. } => return Action::new("attributes set").with(args),
        VersionStep::SetAcl(_) | VersionStep::CopyAcl(..) => "s3:PutObjectAcl",
        // Any client can send this step, so it must not be a way to erase without a record.
        VersionStep::Expire { .. } => EXPIRE,
        VersionStep::SetLegalHold(true) => HOLD,
        VersionStep::SetLegalHold(false) => "retention release",
        VersionStep::SetRetention {
            retention,
            bypass_governance,
        } => {
            args["mode"] = json!(retention.map(|it| it.mode.name()));
            args["until"] = json!(retention.map(|it| time_text(it.until.wall_time())));
            args["bypass_governance"] = json!(bypass_governance);
            RETAIN
        }
    };
    Action::act(name, args)
}

/// Describes the restore of a version. It is recorded with the changes of permissions, because a million
/// of them must not push out the acts of administrators.
pub(super) fn of_restore(version: &RestoredVersion) -> Action {
    let retention = version.lock.retention;
    Action::new("version restore").with(json!({
        "version": version.id.to_string(),
        "committed": time_text(version.committed.wall_time()),
        "until": retention.map(|it| time_text(it.until.wall_time())),
        "legal_hold": version.lock.legal_hold,
    }))
}

/// Describes a delete by version id.
pub(super) fn of_erasure(id: Option<VersionId>, bypass_governance: bool) -> Action {
    let args = json!({"version": id_text(id), "bypass_governance": bypass_governance});
    Action::act(ERASE, args)
}

/// Returns whether an action erases versions without bypassing a retention.
pub(super) fn is_plain_erasure(action: &Action) -> bool {
    let erases = matches!(action.name, ERASE | EXPIRE) || action.args["purge"] == true;
    erases && action.args["bypass_governance"] != true
}

/// Returns whether an act is one that applications repeat for every object, and that weakens no lock.
pub(super) fn is_routine(action: &Action) -> bool {
    let locks = matches!(action.name, HOLD | RETAIN) && action.args["bypass_governance"] != true;
    locks || is_plain_erasure(action)
}

fn id_text(id: Option<VersionId>) -> String {
    match id {
        None => "latest".to_owned(),
        Some(VersionId::Null) => "null".to_owned(),
        Some(VersionId::ETag(etag)) => etag.to_string(),
        Some(VersionId::Number(number)) => number.to_string(),
    }
}
