//! The cluster's event log.

use crate::problem::Reply;
use crate::request::caller::Caller;
use crate::request::url::Params;
use axum::Json;
use axum::response::IntoResponse;
use dfs_client::{EVENT_PAGE_MAX, Error, EventQuery, admin};
use dfs_json::ClusterEventsJson;
use serde::Deserialize;
use utoipa::IntoParams;

const LIMIT_DEFAULT: u32 = 100;

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct EventsQuery {
    /// Start after the event with this id: the `next` of the last response. Without it, the newest
    /// events are returned.
    after: Option<u64>,
    /// The most events to return; 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<u32>,
}

/// List the changes of the cluster's health, leaders and members
///
/// Needs an administrator's key without a prefix. Works without a quorum, and then has a `note`.
#[utoipa::path(
    get, path = "/v1/events", tag = "cluster",
    params(EventsQuery),
    responses((status = 200, description = "The events.", body = ClusterEventsJson)),
)]
pub(super) async fn list_events(caller: Caller, Params(query): Params<EventsQuery>) -> Reply {
    let after = query.after;
    let limit = query.limit.unwrap_or(LIMIT_DEFAULT);
    if !(1..=EVENT_PAGE_MAX).contains(&limit) {
        let error = Error::usage(format!("bad limit (1 to {EVENT_PAGE_MAX})"));
        return Err(error.hint("get more events with `after`").into());
    }
    let request = admin::Events(EventQuery { after, limit });
    let page = caller.client().admin().call(request).await?;
    Ok(Json(ClusterEventsJson::new(&page)).into_response())
}
