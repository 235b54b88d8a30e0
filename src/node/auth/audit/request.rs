//! Pure: decides what the audit log records about a client request.
//!
//! The matches have no wildcard arms, so that each new request has to be classified.

use crate::auth::audit::event::Action;
use crate::auth::audit::{permissions, versioning};
use dfs_core::types::{DfsPath, Policy, QuotaChange, VersionId};
use dfs_identity::access_key_id;
use dfs_identity::host_key_text;
use dfs_proto::AdminStep;
use dfs_proto::ca::CaRequest;
use dfs_proto::space::SpaceRequest;
use dfs_proto::{
    AccountRequest, AdminRequest, ChunkQuery, ClientRequest, LeaseOp, LockQuery, MultipartStep,
    NewKey, ObjectStep, Op, RecoveryRequest, RequestPaths, ScanMode, SnapshotStep, TokenRole,
    key_id,
};
use serde_json::json;

pub(super) const FORCED_UNLOCK: &str = "unlock force";

/// Returns false only if none of the request's actions is an act or a change of permissions.
pub(super) fn may_be_act(request: &ClientRequest) -> bool {
    let facts = request.facts();
    if let RequestPaths::Ops(_, ops) = facts.paths {
        return ops
            .iter()
            .any(|op| op.facts().is_audited || permissions::are_changed_by(op));
    }
    facts.is_admin_change
}

/// Returns a token's id as `dfs token ls` shows it.
pub(crate) fn token_id(id: u64) -> String {
    format!("{id:016x}")
}

/// Returns one action for each result of the response.
#[deny(clippy::wildcard_enum_match_arm)]
pub(super) fn actions(request: &ClientRequest) -> Vec<Action> {
    let at = |path: &DfsPath| action(request).at(path);
    match request.facts().paths {
        RequestPaths::None => vec![action(request)],
        RequestPaths::Locks(locks) => locks.iter().map(|(path, _)| at(path)).collect(),
        RequestPaths::Entry(path) => vec![at(path)],
        RequestPaths::Dir(path) => vec![at(&path)],
        RequestPaths::Entries(paths) => paths.iter().map(at).collect(),
        RequestPaths::Files(files) => files.iter().map(|(path, _)| at(path)).collect(),
        RequestPaths::Ops(_, ops) => ops.iter().map(change).collect(),
    }
}

/// Names a request, without the paths that its facts have.
#[deny(clippy::wildcard_enum_match_arm)]
fn action(request: &ClientRequest) -> Action {
    use ClientRequest as R;
    let named = Action::new;
    match request {
        // Each operation has an action of its own.
        R::Mutate { .. } | R::MutateMany(_) => named("request"),
        R::Delegation(_) => named("delegation"),
        R::Admin(request) => administration(request),
        R::Account(request) => account(request),
        R::Gc { now } => Action::act("gc", json!({"now": now})),
        R::Space(SpaceRequest::Report(_)) => named("df"),
        R::Space(SpaceRequest::Quotas(_)) => named("quota get"),
        R::Space(SpaceRequest::QuotasBelow { .. }) => named("quota ls"),
        R::Space(SpaceRequest::UserQuotas(user)) => named("quota get").with(json!({"user": user})),
        R::Space(SpaceRequest::Conversion(_)) => named("policy get"),
        R::Space(SpaceRequest::Freed) => named("gc"),
        R::Space(SpaceRequest::Uploads { .. }) => named("upload ls"),
        R::Space(SpaceRequest::Abort { upload, .. }) => {
            let id = upload.id.to_string();
            let name = upload.entry.name.as_str();
            Action::act("upload abort", json!({"upload": id, "name": name}))
        }
        R::Stat { .. } | R::StatMany { .. } | R::Locate { .. } => named("stat"),
        R::List { .. } => named("ls"),
        R::Scan { mode, .. } => match mode {
            ScanMode::Keys => named("ls"),
            ScanMode::Versions { .. } | ScanMode::Subdirs => named("versions"),
        },
        R::Find(_) => named("find"),
        R::Watch(_) => named("watch"),
        R::Multipart(_) => named("upload"),
        R::Xattrs { .. } | R::Tags { .. } => named("xattr get"),
        R::Policy { .. } => named("policy get"),
        R::Versions { .. } | R::StatVersion { .. } => named("versions"),
        R::Chunks(ChunkQuery::States(_) | ChunkQuery::Damage) => named("chunk read"),
        R::Chunks(ChunkQuery::Losses(..)) => named("repair"),
        R::Chunks(ChunkQuery::RepairTicket) => Action::act("repair", json!({"from_backup": true})),
        R::Lifecycle { .. } => named("lifecycle run"),
        R::Deleted { .. } => named("undelete list"),
        R::Documents { .. } => named("documents get"),
        R::Bucket { action, .. } => named(action.map_or("bucket read", |it| it.name())),
        R::Access { .. } => named("access"),
        R::Snapshots { .. } | R::ShardRoots { .. } => named("snapshot ls"),
        R::FsckPart { path, .. } => named("fsck").at(path),
        R::Resolve { .. } | R::Extents { .. } | R::Pin { .. } | R::RenewTicket(_) => named("read"),
        R::RenewRead(ticket) => named("read").at(&ticket.right.path),
        R::GetChunk { .. } | R::GetRanges(_) | R::LocateChunks { to_read: true, .. } => {
            named("chunk read")
        }
        R::PutChunk { .. } | R::LocateChunks { .. } => named("chunk write"),
        R::UploadTicket(_)
        | R::Known(_)
        | R::Staged { .. }
        | R::Confirm { .. }
        | R::FindDir { .. } => named("upload"),
        R::Hello { .. } | R::Replicas { .. } | R::Routes(_) => named("connect"),
        R::Lock(LockQuery::List { .. }) => named("lock ls"),
        R::Lock(_) | R::Locks { .. } => named("lock"),
        R::Accounts => named("user ls"),
        R::OpStatus { .. } => named("op status"),
        R::Metrics | R::ClusterStatus => named("status"),
        R::Renew { .. } => named("certificate renew"),
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn change(op: &Op) -> Action {
    let facts = op.facts();
    let named = Action::new;
    let mut action = match op {
        Op::Mkdir { .. } => named("mkdir"),
        Op::Write(write) => match write.attrs.restored_version() {
            Some(version) => versioning::of_restore(version),
            None => named("write"),
        },
        Op::Reserve { .. } | Op::Stage { .. } | Op::Abort(_) => named("upload"),
        Op::Multipart(op) => match op.step {
            MultipartStep::Complete(..) => named("write"),
            MultipartStep::Create { .. }
            | MultipartStep::ReservePart { .. }
            | MultipartStep::PutPart { .. }
            | MultipartStep::Abort => named("upload"),
        },
        Op::Remove { purge: true, .. } => Action::act("remove", json!({"purge": true})),
        Op::Remove { .. } => named("remove"),
        Op::Object(op) => match op.step {
            ObjectStep::Reserve { .. } => named("upload"),
            ObjectStep::Put(_) => named("write"),
            ObjectStep::PutDirMarker { .. } => named("mkdir"),
            ObjectStep::MakeImplicit(_) => named("remove"),
            ObjectStep::Version(id, ref step) => versioning::of_step(id, step),
            ObjectStep::Delete {
                version: Some(etag),
                ..
            } => versioning::of_erasure(Some(VersionId::ETag(etag)), false),
            ObjectStep::Delete { .. } | ObjectStep::DeleteDirMarker | ObjectStep::DeleteBucket => {
                named("remove")
            }
        },
        Op::Rename { .. } => named("rename"),
        Op::SetAttrs { .. } => named("attributes set"),
        Op::SetPolicy { set, reset, .. } => policy_change(set, *reset),
        Op::SetQuota { change, .. } => quota_change(json!({}), change),
        Op::SetDocument { kind, text, .. } => {
            Action::act(kind.write_action(text.is_none()).name(), json!(null))
        }
        Op::Administer { step, .. } => match &**step {
            AdminStep::SetCeilings { set, reset } => {
                Action::act("ceiling set", json!({"ceilings": set, "reset": reset}))
            }
            AdminStep::NarrowAuthor(user) => Action::act("author narrow", json!({"uid": user.uid})),
            AdminStep::CopyDocument { kind, document } => {
                let author = &document.author;
                let args = json!({"author": author.uid, "admin": author.admin});
                Action::act(kind.write_action(false).name(), args)
            }
            AdminStep::ReleaseFields(_) => Action::act("policy release", json!(null)),
            AdminStep::RestoreHiddenDir { .. } => named("restore hidden directory"),
            AdminStep::RecordRun { .. } => named("lifecycle run"),
            AdminStep::RecordConversion { .. } => named("conversion run"),
        },
        Op::Link { .. } => named("link"),
        Op::Undelete { .. } => named("undelete"),
        Op::Lease(op) => match **op {
            LeaseOp::ForceRelease { .. } => Action::act(FORCED_UNLOCK, json!(null)),
            LeaseOp::Acquire { .. }
            | LeaseOp::SetRange { .. }
            | LeaseOp::Renew { .. }
            | LeaseOp::Release(_)
            | LeaseOp::Check(_)
            | LeaseOp::Shrink { .. } => named("lock"),
        },
        Op::Snapshot(op) => snapshot(&op.step),
        Op::Check { .. } | Op::Skip => named("check"),
    };
    debug_assert_eq!(action.is_act, facts.is_audited, "{}", action.name);
    permissions::describe(op, &mut action);
    if let Some(to) = facts.target_path() {
        let mut args = action.args.take();
        args["to"] = json!(to);
        action = action.with(args);
    }
    match facts.path() {
        Some(path) => action.at(path),
        None => action,
    }
}

fn policy_change(set: &Policy, reset: bool) -> Action {
    // The encoding of a policy packs its last fields into one.
    let mut policy = json!(set);
    if let Some(fields) = policy.as_object_mut() {
        fields.remove("tail");
    }
    policy["compression"] = json!(set.compression);
    let args = json!({"policy": policy, "reset": reset});
    match set.versioning {
        Some(state) => versioning::of_setting(state, args),
        None => Action::act("policy set", args),
    }
}

/// Adds the limits that change to `args`. A removed one is `none`.
fn quota_change(mut args: serde_json::Value, change: &QuotaChange) -> Action {
    for (name, limit) in [("bytes", change.bytes), ("entries", change.entries)] {
        if let Some(limit) = limit {
            args[name] = limit.map_or(json!("none"), Into::into);
        }
    }
    Action::act("quota set", args)
}

fn snapshot(step: &SnapshotStep) -> Action {
    match step {
        SnapshotStep::Create { name, origin, .. } => {
            let args = json!({"name": name, "origin": origin.as_str()});
            Action::act("snapshot create", args)
        }
        SnapshotStep::Renew { .. } => Action::new("snapshot renew"),
        SnapshotStep::Remove { name, force, .. } => {
            Action::act("snapshot rm", json!({"name": name, "force": force}))
        }
        SnapshotStep::SetSchedule { every_ms, keep } => {
            let args = json!({"every_ms": every_ms, "keep": keep});
            Action::act("snapshot schedule set", args)
        }
        SnapshotStep::SetScheduleFor {
            every_ms,
            keep,
            user,
        } => {
            let args = json!({"every_ms": every_ms, "keep": keep, "uid": user});
            Action::act("snapshot schedule set", args)
        }
        SnapshotStep::RemoveSchedule { every_ms } => {
            Action::act("snapshot schedule rm", json!({"every_ms": every_ms}))
        }
        SnapshotStep::Hold { .. } => Action::new("snapshot hold"),
        SnapshotStep::Release { .. } => Action::new("snapshot release"),
        SnapshotStep::Retire { id } => Action::act("snapshot rm", json!({"id": id.0})),
        SnapshotStep::RecordFailure { kind, code, .. } => {
            let args = json!({"kind": kind.as_str(), "failure": code.name()});
            Action::act("snapshot record", args)
        }
        SnapshotStep::RecordCopy { kind, copy } => {
            let name = copy.map_or("snapshot unmonitor", |_| "snapshot record");
            Action::act(name, json!({"kind": kind.as_str()}))
        }
    }
}

#[deny(clippy::wildcard_enum_match_arm)]
fn account(request: &AccountRequest) -> Action {
    match request {
        AccountRequest::WhoAmI => Action::new("whoami"),
        AccountRequest::CurrentCa => Action::new("certificate renew"),
        AccountRequest::Reissue(_) => Action::act("certificate reissue", json!({})),
        AccountRequest::Groups => Action::new("group ls"),
        AccountRequest::Keys { user } => Action::new("key ls").with(json!({"user": user})),
        AccountRequest::CreateKey(new) => new_key("key create", &access_key_id(&new.nonce), new),
        AccountRequest::ImportKey(key) => new_key("key import", &key.id, &key.new),
        AccountRequest::ExportKeys => Action::act("key export", json!({})),
        AccountRequest::RestoreKey(key) => {
            let id = key_id::is_valid(&key.info.id).then_some(&key.info.id);
            let args = json!({"key": id, "user": key.info.user});
            Action::act("key restore", args).at(&key.info.scope.prefix)
        }
        // The command line and the HTTP API send only an id that they have found in the list.
        AccountRequest::RemoveKey(id) => Action::act("key rm", json!({"key": id})),
        AccountRequest::Identities { user } => {
            Action::new("identity ls").with(json!({"user": user}))
        }
        AccountRequest::RevokeIdentity { user, id } => Action::act(
            "identity revoke",
            json!({"user": user, "identity": id.to_string()}),
        ),
        AccountRequest::CreateSession(_) => Action::new("session create"),
        AccountRequest::CheckKey { id, .. } => Action::new("key check").claiming(id),
    }
}

fn new_key(name: &'static str, id: &str, new: &NewKey) -> Action {
    let args = json!({
        "key": key_id::is_valid(id).then_some(id),
        "user": new.user,
        "actions": new.actions.names(),
        "read_only": new.actions.is_read_only(),
        "ttl_ms": new.ttl_ms,
    });
    Action::act(name, args).at(&new.prefix)
}

#[deny(clippy::wildcard_enum_match_arm)]
fn control(request: &dfs_proto::ControlRequest) -> Action {
    use dfs_proto::ControlRequest as R;
    match request {
        R::Names => Action::new("node ls"),
        R::Impact(_) => Action::new("node ok-to-stop"),
        R::DrainProgress(_) => Action::new("node drain"),
        R::Disk(node, request) => {
            use dfs_proto::DiskAction as A;
            let args = json!({"node": node, "dir": request.path});
            match request.action {
                A::Add { .. } => Action::act("disk add", args),
                A::Drain { .. } => Action::act("disk drain", args),
                A::Show | A::CheckDrain => Action::new("disk drain"),
            }
        }
        R::CheckRedundancy { .. } => Action::new("policy set"),
        R::Top(_) => Action::new("top"),
        R::LoadHistory => Action::new("status"),
        R::AuditedPaths => Action::new("audit ls"),
        R::SetAudited { path, is_audited } => {
            let name = if *is_audited { "audit set" } else { "audit rm" };
            Action::act(name, json!(null)).at(path)
        }
        R::ShowUpgrade => Action::new("upgrade status"),
        R::FinalizeUpgrade(level) => {
            Action::act("upgrade finalize", json!({"level": level.to_string()}))
        }
        R::Settings => Action::new("config show"),
        R::SetSetting { dry_run: true, .. } => Action::new("config set"),
        R::SetSetting { name, value, .. } => match value {
            Some(value) => Action::act("config set", json!({"key": name, "value": value})),
            None => Action::act("config unset", json!({"key": name})),
        },
    }
}

/// Requests that change something are acts. The others are recorded only if they are denied.
#[deny(clippy::wildcard_enum_match_arm)]
fn administration(request: &AdminRequest) -> Action {
    use AdminRequest as R;
    let act = Action::act;
    let named = Action::new;
    match request {
        R::CreateToken { role, ttl_ms } => match role {
            TokenRole::Node => act("token create", json!({"node": true, "ttl_ms": ttl_ms})),
            TokenRole::User { name, group, admin } => act(
                "token create",
                json!({"user": name, "group": group, "admin": admin, "ttl_ms": ttl_ms}),
            ),
        },
        R::AddUser(user) => act(
            "user add",
            json!({"user": user.name, "uid": user.uid, "groups": user.groups}),
        ),
        R::Diagnose(_) => named("doctor"),
        R::RemoveUser(name) => act("user rm", json!({"user": name})),
        R::SetUser(change) => {
            let args = json!({
                "user": change.name,
                "groups": change.groups,
                "add_groups": change.add_groups,
                "remove_groups": change.remove_groups,
                "requests_per_second": change.requests_per_second,
                "bytes_per_second": change.bytes_per_second,
            });
            act("user set", args)
        }
        R::SetUserQuota { user, change } => quota_change(json!({"user": user}), change),
        R::AddGroup { name, gid } => act("group add", json!({"group": name, "gid": gid})),
        R::RemoveGroup(gid) => act("group rm", json!({"gid": gid})),
        R::AddJoinSecret(key) => {
            let id = token_id(dfs_identity::JoinSecret::from_key(key.0).id());
            act("token create", json!({"reusable": true, "token_id": id}))
        }
        R::RemoveToken(id) => act("token rm", json!({"token_id": token_id(*id)})),
        R::Drain(node) => act("node drain", json!({"node": node})),
        R::Undrain(node) => act("node undrain", json!({"node": node})),
        R::Remove { node, force } => act("node remove", json!({"node": node, "force": force})),
        R::Weight { node, weight } => act("node weight", json!({"node": node, "weight": weight})),
        R::SplitShard(path) => act("shard split", json!(null)).at(path),
        R::SplitRange { path, at } => act("shard split", json!({ "at": at })).at(path),
        R::MergeRange { path, at, .. } => act("shard merge", json!({ "at": at })).at(path),
        R::MergeShard(path) => act("shard merge", json!(null)).at(path),
        R::TransferShard { shard, to } => act("shard transfer", json!({"shard": shard, "to": to})),
        // The client repeats the request until the move is complete.
        R::ResolveShard { shard, keep } => {
            act("shard resolve", json!({"shard": shard, "keep": keep}))
        }
        R::MoveShard { first: false, .. } => named("shard move"),
        R::MoveShard { shard, to, .. } => act("shard move", json!({"shard": shard, "to": to})),
        R::Recover(RecoveryRequest::Start { dry_run: true, .. }) => named("recover"),
        R::Recover(RecoveryRequest::Start { lost, .. }) => act("recover", json!({"lost": lost})),
        R::Recover(RecoveryRequest::Finish) => act("recover", json!({"finish": true})),
        R::Scrub { now: true } => act("scrub", json!({"now": true})),
        R::Scrub { now: false } => named("scrub"),
        R::Events(_) => named("events"),
        R::Nodes => named("node ls"),
        R::Ca(CaRequest::Show) => named("ca show"),
        R::Ca(CaRequest::Rotate) => act("ca rotate", json!({"compromised": false})),
        R::Ca(CaRequest::RotateCompromised { .. }) => {
            act("ca rotate", json!({"compromised": true}))
        }
        R::Ca(CaRequest::Finish) => act("ca rotate", json!({"finish": true})),
        R::Control(request) => control(request),
        R::CheckRemove { .. } => named("node remove"),
        R::Users | R::RateLimits | R::HighestRemovedGid => named("user ls"),
        R::SetUserDisabled { name, is_disabled } => act(
            if *is_disabled {
                "user disable"
            } else {
                "user enable"
            },
            json!({"user": name}),
        ),
        R::BindUser { name, binding } => act(
            "user bind",
            json!({"user": name, "issuer": binding.issuer, "subject": binding.subject}),
        ),
        R::Providers => named("sso ls"),
        R::SetProvider(it) => act(
            "sso set",
            json!({"provider": it.name, "issuer": it.issuer, "admin_groups": it.admin_groups}),
        ),
        R::RemoveProvider(name) => act("sso rm", json!({"provider": name})),
        R::Webhooks => named("webhook ls"),
        R::SetWebhook(it) => act(
            "webhook set",
            json!({"webhook": it.name, "origin": it.origin()}),
        ),
        R::RemoveWebhook(name) => act("webhook rm", json!({"webhook": name})),
        R::Attachments(dir) => named("volume ls").at(dir),
        R::AttachVolume(new) => {
            let args = json!({"host": host_key_text(&new.host), "read_only": new.is_read_only});
            act("volume attach", args).at(&new.dir)
        }
        R::DetachVolume { dir, host } => act(
            "volume detach",
            json!({"host": host.as_ref().map(host_key_text)}),
        )
        .at(dir),
        R::Tokens => named("token ls"),
        R::Ring => named("ring show"),
        R::LocateFragments(path) => named("ring locate").at(path),
        R::ShardPage(_) => named("status"),
        R::Plan(_) => named("ring plan"),
        R::Repair => named("repair"),
    }
}
