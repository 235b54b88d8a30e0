//! `/v1/watch`: the changes of a directory or file, as server-sent events.

use crate::problem::{Problem, Reply};
use crate::request::caller::Caller;
use crate::request::headers;
use crate::request::url::{Params, TreePath};
use axum::Extension;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use dfs_client::{Cursor, Watch, WatchOptions};
use dfs_gateway_server::Peer;
use dfs_json::{EventJson, Revision, RevisionJson};
use futures::{StreamExt, stream};
use http::HeaderMap;
use serde::Deserialize;
use std::num::NonZeroU64;
use std::time::Duration;
use utoipa::IntoParams;

/// The longest silence. The HTML standard advises about this interval, to keep proxies from closing
/// the connection.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct WatchQuery {
    /// Starts after this revision, of a listing or an event, instead of now.
    from: Option<String>,
    /// Also sends the changes in all subdirectories.
    #[serde(default)]
    recursive: bool,
    /// Ends the stream after this many changes.
    #[param(value_type = Option<u64>, minimum = 1)]
    limit: Option<NonZeroU64>,
}

/// Watch a directory or file
///
/// Each change is an unnamed event, whose data has the schema `Event` and whose id is its revision.
/// A `progress` event comes first and after 15 s of silence; its id is the revision reached. An
/// `error` event has a `Problem` and ends the stream. A revision that is too old gives 410.
#[utoipa::path(
    get, path = "/v1/watch/{path}", tag = "watch",
    params(
        WatchQuery,
        ("Last-Event-ID" = Option<String>, Header, nullable = false,
            description = "Resumes after this event, on any node. It overrides `from`."),
    ),
    responses(
        (status = 200, description = "Server-sent events.", body = String,
            content_type = "text/event-stream"),
    ),
)]
pub(super) async fn watch(
    caller: Caller,
    Extension(peer): Extension<Peer>,
    TreePath(path): TreePath,
    Params(query): Params<WatchQuery>,
    headers: HeaderMap,
) -> Reply {
    let from = headers::text(&headers, "Last-Event-ID")?.or(query.from);
    let options = WatchOptions {
        from: from.as_deref().map(Cursor::parse).transpose()?,
        recursive: query.recursive,
    };
    let watch = caller.client().fs().watch(&path, options).await?;
    let first = progress(&watch.cursor());
    let limit = query.limit.map_or(u64::MAX, NonZeroU64::get);
    let events = stream::iter([first]).chain(stream::unfold((watch, limit), next_event));
    let closing = peer.closing().clone().cancelled_owned();
    // nginx would otherwise hold the events back until its buffer is full.
    let unbuffered = [("x-accel-buffering", "no")];
    Ok((unbuffered, Sse::new(events.take_until(closing))).into_response())
}

type Encoded = Result<Event, axum::Error>;

/// Returns the next event, and how many changes may follow it.
async fn next_event((mut watch, left): (Watch, u64)) -> Option<(Encoded, (Watch, u64))> {
    if left == 0 {
        return None;
    }
    let (event, left) = match tokio::time::timeout(PROGRESS_INTERVAL, watch.next()).await {
        Ok(Ok(change)) => {
            let event = Event::default().id(change.cursor.to_string());
            (event.json_data(EventJson::new(&change)), left - 1)
        }
        Ok(Err(error)) => {
            let event = Event::default().event("error");
            (event.json_data(Problem::from(error).json()), 0)
        }
        Err(_) => (progress(&watch.cursor()), left),
    };
    Some((event, (watch, left)))
}

fn progress(cursor: &Cursor) -> Encoded {
    let event = Event::default().event("progress").id(cursor.to_string());
    event.json_data(RevisionJson {
        revision: Revision(cursor),
    })
}
