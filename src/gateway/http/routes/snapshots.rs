//! `/v1/snapshots` and `/v1/schedules`: manage the snapshots of a directory. The other routes read
//! their content, below `PATH/.snap/NAME`. `/v1/protection` reports on schedules, backups and mirrors.

use crate::problem::Reply;
use crate::request::body::NoBody;
use crate::request::caller::{Caller, ChangeHeaders};
use crate::request::conditions::NoConditions;
use crate::request::url::{NoQuery, Params, TreePath};
use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use dfs_client::SnapshotStep;
use dfs_client::types::{Name, SnapshotId, SnapshotOrigin};
use dfs_gateway_server::Gateway;
use dfs_json::values::parse_duration;
use dfs_json::{
    ChangedJson, ProtectionJson, ScheduleJson, SchedulesJson, SnapshotJson, SnapshotsJson,
};
use http::StatusCode;
use serde::Deserialize;
use utoipa::IntoParams;

/// List the snapshots of a directory
#[utoipa::path(
    get, path = "/v1/snapshots/{path}", tag = "snapshots",
    responses((status = 200, description = "The snapshots, oldest first.", body = SnapshotsJson)),
)]
pub(super) async fn list_snapshots(
    caller: Caller,
    TreePath(path): TreePath,
    _: Params<NoQuery>,
) -> Reply {
    let client = caller.client();
    let snapshots = client.snapshots().list(&path).await?.snapshots;
    let names = client.fs().all_account_names().await?;
    let snapshots = snapshots
        .iter()
        .map(|snapshot| SnapshotJson::new(&path, snapshot, &names));
    let document = SnapshotsJson {
        path: &path,
        snapshots: snapshots.collect(),
    };
    Ok(Json(document).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct CreateQuery {
    /// Default: the time in UTC, such as `2027-01-31T120000Z`.
    name: Option<String>,
}

/// Create a snapshot of a directory
///
/// The user must own the directory or be an administrator. Read the snapshot at its `snapshot_path`.
#[utoipa::path(
    post, path = "/v1/snapshots/{path}", tag = "snapshots",
    params(CreateQuery, ChangeHeaders),
    responses((status = 201, description = "The new snapshot.", body = SnapshotJson)),
)]
pub(super) async fn create_snapshot(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<CreateQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let name = query.name.as_deref().map(Name::parse).transpose()?;
    let client = caller.changing(&mut change, [&path])?;
    let created = client
        .snapshots()
        .create(&path, name.as_ref(), SnapshotOrigin::Manual, &change.ids)
        .await?;
    let document = SnapshotJson::new(&path, &created.snapshot, &client.fs().account_names());
    let document = document.with_op_id(&created.op_id);
    Ok((StatusCode::CREATED, Json(document)).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RemoveQuery {
    /// The snapshot to remove.
    name: String,
    /// Fails with 404 unless the snapshot has this id. A name can be reused, but an id cannot.
    id: Option<u64>,
    /// Removes it even if it is held, or a mirror may need it for its next run.
    #[serde(default)]
    force: bool,
}

/// Remove a snapshot
///
/// This cannot be undone. The space that only this snapshot holds is freed in the background.
#[utoipa::path(
    delete, path = "/v1/snapshots/{path}", tag = "snapshots",
    params(RemoveQuery, ChangeHeaders),
    responses((status = 200, description = "The removed snapshot.", body = SnapshotJson)),
)]
pub(super) async fn remove_snapshot(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<RemoveQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let name = Name::parse(&query.name)?;
    let client = caller.changing(&mut change, [&path])?;
    // Read the names first, so that no error follows a removal that has succeeded.
    let names = client.fs().all_account_names().await?;
    let step = SnapshotStep::Remove {
        name: name.clone(),
        id: query.id.map(SnapshotId),
        force: query.force,
    };
    let removed = client
        .snapshots()
        .change_snapshot(&path, Some(&name), step, &change.ids)
        .await?;
    let document = SnapshotJson::new(&path, &removed.snapshot, &names);
    Ok(Json(document.with_op_id(&removed.op_id)).into_response())
}

/// List the snapshot schedules of a directory
#[utoipa::path(
    get, path = "/v1/schedules/{path}", tag = "snapshots",
    responses((status = 200, description = "The schedules.", body = SchedulesJson)),
)]
pub(super) async fn list_schedules(
    caller: Caller,
    TreePath(path): TreePath,
    _: Params<NoQuery>,
) -> Reply {
    let listed = caller.client().snapshots().list(&path).await?.schedules;
    let schedules = listed
        .iter()
        .map(|schedule| ScheduleJson::new(&path, schedule))
        .collect();
    Ok(Json(SchedulesJson { schedules }).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct SetScheduleQuery {
    /// The time between snapshots, such as `1h`; at least `1s`.
    every: String,
    /// How many of its own snapshots the schedule keeps.
    #[param(minimum = 1, maximum = 1024)]
    keep: u32,
}

/// Add a snapshot schedule, or replace the one with this interval
#[utoipa::path(
    put, path = "/v1/schedules/{path}", tag = "snapshots",
    params(SetScheduleQuery, ChangeHeaders),
    responses((status = 200, description = "The schedule was set.", body = ChangedJson)),
)]
pub(super) async fn set_schedule(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<SetScheduleQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let every = parse_duration(&query.every)?;
    let client = caller.changing(&mut change, [&path])?;
    let set = client
        .snapshots()
        .set_schedule(&path, every, query.keep, &change.ids)
        .await?;
    Ok(Json(ChangedJson::new(&path, &set.done, &set.op_id)).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct RemoveScheduleQuery {
    /// Removes only the schedule with this interval.
    every: Option<String>,
}

/// Remove the snapshot schedules of a directory
///
/// Their snapshots stay.
#[utoipa::path(
    delete, path = "/v1/schedules/{path}", tag = "snapshots",
    params(RemoveScheduleQuery, ChangeHeaders),
    responses((status = 200, description = "The schedules were removed.", body = ChangedJson)),
)]
pub(super) async fn remove_schedule(
    caller: Caller,
    TreePath(path): TreePath,
    Params(query): Params<RemoveScheduleQuery>,
    _: NoConditions,
    mut change: ChangeHeaders,
    _: NoBody,
) -> Reply {
    let every = query.every.as_deref().map(parse_duration).transpose()?;
    let client = caller.changing(&mut change, [&path])?;
    let removed = client
        .snapshots()
        .remove_schedule(&path, every, &change.ids)
        .await?;
    Ok(Json(ChangedJson::new(&path, &removed.done, &removed.op_id)).into_response())
}

/// Get the state of the snapshot schedules, backups and mirrors of a tree
///
/// It includes each directory at or below the path that the user would find by listing, and may list.
#[utoipa::path(
    get, path = "/v1/protection/{path}", tag = "snapshots",
    responses((status = 200, description = "When each last succeeded, and whether it is overdue or failing.", body = ProtectionJson)),
)]
pub(super) async fn get_protection(
    State(gateway): State<Gateway>,
    caller: Caller,
    TreePath(path): TreePath,
    _: Params<NoQuery>,
) -> Reply {
    let client = caller.client();
    let mut errors = Vec::new();
    let dirs = client
        .snapshots()
        .list_available(&path, &mut errors)
        .await?;
    let now = gateway.env().clock.wall();
    Ok(Json(ProtectionJson::new(&dirs, &errors, now)).into_response())
}
