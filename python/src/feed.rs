//! The calls that have many results: walks, watches and diffs. Each is a stream of JSON documents.

use crate::convert::{OrRaise, documents_or_exceptions, to_json};
use crate::runtime::{Owned, run, seconds};
use dfs_client::types::{DfsPath, Kind, Name};
use dfs_client::{Client, Cursor, Error, Result, WalkOptions, WalkStep, WatchOptions};
use dfs_json::{EntryJson, EventJson, Revision, RevisionJson, SnapshotChangeJson, learn_names};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future};
use pyo3::prelude::*;
use serde::Deserialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// Documents of one call. With more, the cost of waking the Python thread no longer matters.
const PAGE_DOCUMENTS_MAX: usize = 1_024;
/// An idle watch reports its revision this often, so that Python can resume from a recent one.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);

type Documents = BoxStream<'static, Result<String>>;
type Pages = BoxStream<'static, Vec<Result<String>>>;

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Source {
    Walk {
        depth: Option<usize>,
    },
    Watch {
        recursive: bool,
        revision: Option<String>,
    },
    Diff {
        old: Name,
        new: Option<Name>,
    },
}

/// A stream of documents.
#[pyclass(frozen, module = "dfs._native")]
pub struct Feed(Owned<Arc<Mutex<Pages>>>);

impl Feed {
    pub fn start(py: Python<'_>, client: Client, path: DfsPath, source: Source) -> PyResult<Feed> {
        let start = async move {
            match source {
                Source::Walk { depth } => Ok(walk(client, &path, depth)),
                Source::Watch {
                    recursive,
                    revision,
                } => watch(&client, &path, recursive, revision).await,
                Source::Diff { old, new } => diff(&client, &path, &old, new.as_ref()).await,
            }
        };
        let pages = run(py, start)?
            .or_raise(py)?
            .ready_chunks(PAGE_DOCUMENTS_MAX);
        Owned::new(py, Arc::new(Mutex::new(pages.boxed()))).map(Feed)
    }
}

#[pymethods]
impl Feed {
    /// Returns the next documents and exceptions: none after `wait` seconds, and `None` at the end.
    fn next<'py>(&self, py: Python<'py>, wait: f64) -> PyResult<Option<Vec<Bound<'py, PyAny>>>> {
        let pages = self.0.get()?.clone();
        let wait = seconds(wait).or_raise(py)?;
        let next = async move { pages.lock().await.next().await };
        let page = run(py, async move { timeout(wait, next).await })?;
        let page = page.unwrap_or(Some(Vec::new()));
        Ok(page.map(|page| documents_or_exceptions(py, page)))
    }
}

/// Ends with an error at the first directory that exists and cannot be listed.
fn walk(client: Client, top: &DfsPath, depth_max: Option<usize>) -> Documents {
    let options = WalkOptions {
        attrs: true,
        depth_max,
        ..WalkOptions::default()
    };
    let state = (
        client.fs().walk(top, options),
        client.fs().account_names(),
        client,
    );
    let entries = stream::try_unfold(state, |(mut walk, mut names, client)| async move {
        while let Some(step) = walk.try_next().await? {
            match step {
                WalkStep::Failed(error) => return Err(*error),
                WalkStep::Entry(entry) if entry.info.kind() != Kind::DeleteMarker => {
                    learn_names(&mut names, &client, &entry.info).await?;
                    let document = to_json(&EntryJson::new(&entry.path, &entry.info, &names));
                    return Ok(Some((document, (walk, names, client))));
                }
                _ => {}
            }
        }
        Ok(None)
    });
    entries.boxed()
}

/// The first document is the revision at which the watch starts.
async fn watch(
    client: &Client,
    path: &DfsPath,
    recursive: bool,
    revision: Option<String>,
) -> Result<Documents> {
    let from = revision.as_deref().map(Cursor::parse).transpose()?;
    let watch = client
        .fs()
        .watch(path, WatchOptions { from, recursive })
        .await?;
    let first = stream::once(future::ok(revision_json(&watch.cursor())));
    let events = stream::try_unfold(watch, |mut watch| async move {
        let next = timeout(IDLE_INTERVAL, watch.next()).await;
        let document = match next {
            Ok(event) => to_json(&EventJson::new(&event?)),
            Err(_) => revision_json(&watch.cursor()),
        };
        Ok::<_, Error>(Some((document, watch)))
    });
    Ok(first.chain(events).boxed())
}

fn revision_json(cursor: &Cursor) -> String {
    let revision = Revision(cursor);
    to_json(&RevisionJson { revision })
}

async fn diff(client: &Client, dir: &DfsPath, old: &Name, new: Option<&Name>) -> Result<Documents> {
    let diff = client.snapshots().diff(dir, old, new).await?;
    let pages = stream::try_unfold(diff, |mut diff| async move {
        let changes = diff.next_changes().await?;
        Ok::<_, Error>(changes.map(|changes| (stream::iter(changes), diff)))
    });
    let changes = pages.try_flatten();
    Ok(changes
        .map_ok(|change| to_json(&SnapshotChangeJson(&change)))
        .boxed())
}
