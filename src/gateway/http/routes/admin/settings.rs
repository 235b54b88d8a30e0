//! `/v1/settings`: as `dfs config`.

use crate::problem::Reply;
use crate::request::body::{Content, JsonBody, NoBody};
use crate::request::caller::Caller;
use crate::request::conditions::NoChangeHeaders;
use crate::request::url::{DryRunQuery, Named, NoQuery, Params};
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::{Setting, admin};
use dfs_json::admin::{DryRunJson, SettingRow, SettingsJson};
use http::StatusCode;
use serde::Deserialize;
use utoipa::ToSchema;

/// Get the settings of the cluster, and where each value comes from
#[utoipa::path(
    get, path = "/v1/settings", tag = "administration",
    responses((status = 200, description = "The settings.", body = SettingsJson)),
)]
pub(super) async fn list_settings(caller: Caller, _: Params<NoQuery>) -> Reply {
    let info = caller.client().admin().call(admin::Settings).await?;
    let policy = caller.client().fs().root_policy().await?;
    let rows = Setting::ALL.map(|it| SettingRow::new(it, &info, &policy));
    let settings = rows.iter().map(SettingRow::json).collect();
    Ok(Json(SettingsJson { settings }).into_response())
}

/// The new value of a setting.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SettingChange {
    /// A number, a size such as `64MiB`, a duration such as `30s`, or `yes` or `no`.
    value: String,
}

/// Set a value for all nodes
///
/// No key can change `http_enrollment`.
#[utoipa::path(
    put, path = "/v1/settings/{key}", tag = "administration",
    params(("key" = String, Path, description = "The name of the setting."), DryRunQuery),
    request_body = SettingChange,
    responses(
        (status = 200, description = "The result of a dry run.", body = DryRunJson),
        (status = 204, description = "The change reaches all nodes within seconds."),
    ),
)]
pub(super) async fn set_setting(
    caller: Caller,
    Named(key): Named,
    Params(query): Params<DryRunQuery>,
    _: NoChangeHeaders,
    content: Content,
) -> Reply {
    let body = JsonBody::<SettingChange>::read(content, &caller.key).await?;
    let setting = Setting::named(&key)?;
    let value = setting.parse(&body.value.value)?;
    change(&caller, setting, Some(value), query.dry_run).await
}

/// Remove the cluster's value of a setting
///
/// Each node returns to its own value, or to the default.
#[utoipa::path(
    delete, path = "/v1/settings/{key}", tag = "administration",
    params(("key" = String, Path, description = "The name of the setting."), DryRunQuery),
    responses(
        (status = 200, description = "The result of a dry run.", body = DryRunJson),
        (status = 204, description = "The change reaches all nodes within seconds."),
    ),
)]
pub(super) async fn unset_setting(
    caller: Caller,
    Named(key): Named,
    Params(query): Params<DryRunQuery>,
    _: (NoChangeHeaders, NoBody),
) -> Reply {
    change(&caller, Setting::named(&key)?, None, query.dry_run).await
}

async fn change(caller: &Caller, setting: Setting, value: Option<u64>, dry_run: bool) -> Reply {
    let client = caller.client();
    let (info, policy) = client.check_setting(setting, value).await?;
    let (action, _) = SettingRow::new(setting, &info, &policy).describe_change(value);
    if setting.is_policy() {
        // Any user may read the policy of `/`, so the node has not checked the caller yet.
        client.admin().call(admin::Settings).await?;
    }
    if dry_run {
        return Ok(Json(DryRunJson::new(&action, None)).into_response());
    }
    client.set_setting(setting, value).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}
