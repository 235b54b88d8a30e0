//! `/v1/watch`: the changes of a directory or file, as server-sent events.

use crate::problem::{Problem, Reply};
use crate::request::caller::Caller;
use crate::request::headers;
use crate::request::policy::{Policies, Reach};
use crate::request::url::{Params, TreePath};
use axum::extract::State;
use axum::response::IntoResponse;
use axum::response::sse::{Event, Sse};
use dfs_client::types::{DfsPath, Kind};
use dfs_client::{Cursor, EventKind, Watch, WatchEvent, WatchOptions};
use dfs_gateway_server::Gateway;
use dfs_gateway_server::policy::Action;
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
    State(gateway): State<Gateway>,
    TreePath(path): TreePath,
    Params(query): Params<WatchQuery>,
    headers: HeaderMap,
) -> Reply {
    let from = headers::text(&headers, "Last-Event-ID")?.or(query.from);
    let options = WatchOptions {
        from: from.as_deref().map(Cursor::parse).transpose()?,
        recursive: query.recursive,
    };
    let reach = if query.recursive {
        Reach::Descendants
    } else {
        Reach::Entries
    };
    caller
        .policies
        .check(Action::ListBucket, reach, &path)
        .await?;
    let watch = caller.client().fs().watch(&path, options).await?;
    let first = progress(&watch.cursor());
    let watch = Permitted {
        watch,
        policies: caller.policies,
        path,
        reach,
    };
    let limit = query.limit.map_or(u64::MAX, NonZeroU64::get);
    let events = stream::iter([first]).chain(stream::unfold((watch, limit), next_event));
    let stopping = gateway.stopping().clone().cancelled_owned();
    // nginx would otherwise hold the events back until its buffer is full.
    let unbuffered = [("x-accel-buffering", "no")];
    Ok((unbuffered, Sse::new(events.take_until(stopping))).into_response())
}

/// A watch that obeys the bucket policies, also those that are set while it runs.
struct Permitted {
    watch: Watch,
    policies: Policies,
    path: DfsPath,
    reach: Reach,
}

impl Permitted {
    /// Returns the next change, or `None` after `PROGRESS_INTERVAL` without one.
    async fn next(&mut self) -> dfs_client::Result<Option<WatchEvent>> {
        let deadline = tokio::time::Instant::now() + PROGRESS_INTERVAL;
        while let Ok(change) = tokio::time::timeout_at(deadline, self.watch.next()).await {
            let mut change = change?;
            self.policies
                .check(Action::ListBucket, self.reach, &self.path)
                .await?;
            let mut is_visible = self
                .policies
                .hides(&self.path, &change.path)
                .await?
                .is_none();
            if let EventKind::Rename {
                from,
                kind,
                exchange,
            } = change.kind.clone()
                && self.policies.hides(&self.path, &from).await?.is_none() != is_visible
            {
                // Show only the visible half.
                change.kind = if is_visible || exchange {
                    EventKind::Create {
                        kind,
                        has_entries: kind == Kind::Dir,
                    }
                } else {
                    EventKind::Remove
                };
                if !is_visible {
                    change.path = from;
                }
                is_visible = true;
            }
            if is_visible {
                return Ok(Some(change));
            }
        }
        Ok(None)
    }
}

type Encoded = Result<Event, axum::Error>;

/// Returns the next event, and how many changes may follow it.
async fn next_event((mut watch, left): (Permitted, u64)) -> Option<(Encoded, (Permitted, u64))> {
    if left == 0 {
        return None;
    }
    let (event, left) = match watch.next().await {
        Ok(Some(change)) => {
            let event = Event::default().id(change.cursor.to_string());
            (event.json_data(EventJson::new(&change)), left - 1)
        }
        Err(error) => {
            let event = Event::default().event("error");
            (event.json_data(Problem::from(error).json()), 0)
        }
        Ok(None) => (progress(&watch.watch.cursor()), left),
    };
    Some((event, (watch, left)))
}

fn progress(cursor: &Cursor) -> Encoded {
    let event = Event::default().event("progress").id(cursor.to_string());
    event.json_data(RevisionJson {
        revision: Revision(cursor),
    })
}
