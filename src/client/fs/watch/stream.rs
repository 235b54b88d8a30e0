//! [`Watch`]: asks the shards what the [`Sequencer`] needs, and returns its events.

use crate::client::{Client, Fs};
use dfs_core::error::{Reason, Result, WatchEnd};
use dfs_core::types::{DfsPath, GroupId, NodeId, ReadLevel};
use dfs_proto::watch::{
    Answer, Cursor, Point, Purpose, Question, Sequencer, WatchEvent, WatchRequest, WatchScope,
};
use futures::future::{BoxFuture, RemoteHandle};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The wait of a poll doubles between these bounds while nothing happens. A dead node is noticed
/// only when the wait is over, and each poll of an idle watcher costs the node a request.
const WAIT_MS_MIN: u32 = 500;
const WAIT_MS_MAX: u32 = 5_000;
/// After a page with this many changes, the next poll is sent only after `BUSY_PAUSE`. A busy shard
/// thus sends a few large pages instead of one for each log entry.
const BUSY_CHANGES: usize = 16;
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// How long the other half of a rename may take before all shards are asked to catch up.
const CATCH_UP_DELAY: Duration = Duration::from_millis(10);

/// What [`Fs::watch`] covers, and from when.
#[derive(Clone, Debug, Default)]
pub struct WatchOptions {
    /// Deliver the changes after this cursor, which comes from a listing or from an event. `None`:
    /// those from now on.
    pub from: Option<Cursor>,
    /// Cover everything below the directory, not only its own entries.
    pub recursive: bool,
}

/// The changes of a file or directory, in order. Created by [`Fs::watch`].
///
/// It starts requests only while [`next`](Watch::next) is awaited, and holds at most two pages of
/// about 64 KiB for each shard. Dropping it ends the watch.
pub struct Watch {
    client: Client,
    scope: WatchScope,
    sequencer: Sequencer,
    asked: BTreeSet<Question>,
    answers: FuturesUnordered<RemoteHandle<Answered>>,
    polls: BTreeMap<GroupId, PollState>,
    /// The sequencer's present round, and from when its questions are asked.
    round: Option<(u64, Instant)>,
}

type Answered = (Question, Result<(Answer, NodeId)>);

/// How to poll one shard next.
#[derive(Clone, Copy)]
struct PollState {
    node: NodeId,
    wait_ms: u32,
    is_busy: bool,
}

impl<'a> Fs<'a> {
    /// Starts to watch a directory or a file.
    ///
    /// The watch delivers every change after its start once: in order within a shard, and for each
    /// file. It continues across leader changes, restarts, splits and merges. It shows the paths
    /// that the user could list at the time of each change.
    ///
    /// ```no_run
    /// # use dfs_client::{Client, ListOptions, WatchOptions, types::DfsPath};
    /// # async fn example(client: &Client) -> dfs_client::Result<()> {
    /// let jobs = DfsPath::parse("/jobs")?;
    /// let pages = client.fs().list(&jobs, ListOptions::default()).with_cursor(false);
    /// let listing = pages.all().await?;
    /// println!("{} jobs so far", listing.entries.len());
    ///
    /// // The cursor is absent only if a shard did not respond.
    /// let options = WatchOptions { from: listing.cursor, recursive: false };
    /// let mut watch = client.fs().watch(&jobs, options).await?;
    /// loop {
    ///     let event = watch.next().await?;
    ///     println!("{:?} {}; to resume: {}", event.kind, event.path, event.cursor);
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// `not_found` if the path does not exist and there is no cursor; `denied` unless the user may
    /// list the directory; `history_gone` if the cursor is too old, from before a recovery, in the
    /// future, or of another cluster or directory.
    pub fn watch(self, path: &'a DfsPath, options: WatchOptions) -> BoxFuture<'a, Result<Watch>> {
        Box::pin(async move {
            let scope = WatchScope {
                path: path.clone(),
                recursive: options.recursive,
            };
            let sequencer = self.start_sequencer(&scope, options.from).await;
            Ok(Watch {
                client: self.client.clone(),
                sequencer: sequencer.map_err(|error| error.at(path))?,
                scope,
                asked: BTreeSet::new(),
                answers: FuturesUnordered::new(),
                polls: BTreeMap::new(),
                round: None,
            })
        })
    }

    async fn start_sequencer(self, scope: &WatchScope, from: Option<Cursor>) -> Result<Sequencer> {
        let cluster = self.rpc.with_hello(|hello| hello.cluster);
        let Some(cursor) = from else {
            self.stat(&scope.path, ReadLevel::Linearizable).await?;
            return Ok(Sequencer::new(cluster, &self.cursor_now(scope).await?));
        };
        if !cursor.may_be_of(cluster) {
            return Err(Reason::Watch(WatchEnd::Foreign).into());
        }
        let shards = cursor.revisions().iter();
        let points = shards.map(|(shard, at)| (*shard, Point::Revision(*at)));
        let positions = self.positions(scope, points.collect()).await;
        Sequencer::resume(cluster, &cursor, positions)
    }
}

impl Watch {
    /// Waits for the next change. Cancelling the call loses nothing.
    ///
    /// # Errors
    /// `not_found` once the watched path or an ancestor has been removed, renamed or replaced, after
    /// the changes before that; `denied` once the user may no longer list it; `history_gone` if the
    /// watch has fallen behind what the shards keep. After `unavailable`, the call can be repeated.
    pub async fn next(&mut self) -> Result<WatchEvent> {
        loop {
            if let Some(event) = self.try_next()? {
                return Ok(event);
            }
            let answered = match self.ask() {
                None => self.answers.next().await,
                Some(due) => match tokio::time::timeout_at(due, self.answers.next()).await {
                    Ok(answered) => answered,
                    Err(_) => continue,
                },
            };
            let answered = answered.expect("a sequencer without an event has a question");
            self.take(answered).map_err(|it| it.at(&self.scope.path))?;
        }
    }

    /// Returns the next change if it has arrived already. Fails like [`Watch::next`].
    pub fn try_next(&mut self) -> Result<Option<WatchEvent>> {
        let event = self.sequencer.next_event();
        event.map_err(|error| error.at(&self.scope.path))
    }

    /// Returns the cursor after the events returned so far. It also advances past the changes
    /// outside the watched path, so it stays valid for longer than that of the last event.
    pub fn cursor(&self) -> Cursor {
        self.sequencer.cursor()
    }

    /// Sends the questions that are not in flight. Returns when to call again for those that it has
    /// put off.
    fn ask(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let mut put_off = None;
        for question in self.sequencer.questions() {
            if let Purpose::CatchUp(number) = question.purpose {
                let known = self.round.filter(|(known, _)| *known == number);
                let (_, due) = *self
                    .round
                    .insert(known.unwrap_or((number, now + CATCH_UP_DELAY)));
                if now < due {
                    put_off = Some(due);
                    continue;
                }
            }
            if !self.asked.insert(question) {
                continue;
            }
            let state = self.polls.get(&question.shard).copied();
            let wait_ms = state.map_or(WAIT_MS_MIN, |state| state.wait_ms);
            let request = WatchRequest {
                scope: self.scope.clone(),
                shard: question.shard,
                query: self.sequencer.query(question, wait_ms),
            };
            let client = self.client.clone();
            let asking = async move {
                if question.purpose == Purpose::Poll && state.is_some_and(|it| it.is_busy) {
                    tokio::time::sleep(BUSY_PAUSE).await;
                }
                let first = state.map(|state| state.node);
                (question, client.fs().ask_shard(request, first).await)
            };
            // A task of its own: a request that stood still in the middle of a dial would block all
            // others of the client. Dropping the handle cancels it.
            let (task, answer) = asking.remote_handle();
            self.client.env().spawn.spawn("watch", Box::pin(task));
            self.answers.push(answer);
        }
        put_off
    }

    fn take(&mut self, (question, answered): Answered) -> Result<()> {
        self.asked.remove(&question);
        if question.purpose == Purpose::Poll {
            let last = self.polls.remove(&question.shard);
            if let Ok((Answer::Changes(page), node)) = &answered {
                let waited = last.filter(|_| page.items.is_empty());
                let state = PollState {
                    node: *node,
                    wait_ms: waited.map_or(WAIT_MS_MIN, |it| WAIT_MS_MAX.min(2 * it.wait_ms)),
                    is_busy: page.is_complete && page.items.len() >= BUSY_CHANGES,
                };
                self.polls.insert(question.shard, state);
            }
            self.polls.retain(|shard, _| self.sequencer.follows(*shard));
        }
        let answer = answered.map(|(answer, _)| answer);
        self.sequencer.answer(question, answer)
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut fields = f.debug_struct("Watch");
        fields.field("scope", &self.scope).finish_non_exhaustive()
    }
}
