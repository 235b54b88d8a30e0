//! Searches a tree with `Find` requests, in several shards at a time.
//!
//! A queue has the rest of the search in order: results, and the pages that are still to be read. A
//! page that arrives is replaced by its results, the first page of each junction among them, and
//! its own next page. In a divided directory, the first page of each later name range follows.

use crate::api::error::{invalid_response, lacks_permission};
use crate::client::{Client, Fs};
use crate::fs::find::step::FindStep;
use crate::fs::walk::is_gone;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, FileId, Kind, Name, NameRange, ReadLevel};
use dfs_proto::call::client as call;
use dfs_proto::{EntryInfo, FindItem, FindPage, FindPosition, FindRequest, Matcher};
use futures::future::RemoteHandle;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, stream};
use std::collections::VecDeque;
use std::sync::Arc;

/// The pages that are read at a time. Each is of another shard.
const CONCURRENT_PAGES_MAX: usize = 16;
/// While the queue has this many slots, only its first page is read. That is about 5 MB, unless the
/// paths are very long.
const QUEUED_MAX: usize = 16_384;

pub(super) struct ShardSearch {
    client: Client,
    top: DfsPath,
    level: ReadLevel,
    matcher: Arc<Matcher>,
    queue: VecDeque<Slot>,
    running: FuturesUnordered<RemoteHandle<Outcome>>,
    /// The last step was a [`FindStep::Progress`] for the first slot.
    has_announced: bool,
}

#[expect(clippy::large_enum_variant, reason = "most slots are matches")]
enum Slot {
    Ready(FindStep),
    /// Ends the search once everything before it is reported.
    Fatal(Box<Error>),
    Waiting(Arc<Task>),
    Running(Arc<Task>),
}

/// One page to read.
struct Task {
    request: FindRequest,
    /// Set if the request's directory is a junction that is not tested yet.
    junction: Option<FileId>,
    /// Set once the search of the directory is divided: the names of this task and its next pages.
    names: Option<NameRange>,
}

/// What a task has found, up to its error.
struct Outcome {
    task: Arc<Task>,
    page: FindPage,
    /// The names at which the rest of the search is to be divided, in order.
    boundaries: Vec<Name>,
    error: Option<Error>,
}

impl ShardSearch {
    pub(super) fn new(
        client: &Client,
        request: &FindRequest,
        level: ReadLevel,
        matcher: &Arc<Matcher>,
    ) -> Self {
        ShardSearch {
            client: client.clone(),
            top: request.dir.clone(),
            level,
            matcher: matcher.clone(),
            queue: [Slot::waiting(request.clone(), None)].into(),
            running: FuturesUnordered::new(),
            // The caller knows the first position.
            has_announced: true,
        }
    }

    pub(super) async fn next(&mut self, scanned: &mut u64) -> Result<Option<FindStep>> {
        while let Some(Slot::Waiting(task) | Slot::Running(task)) = self.queue.front() {
            if !std::mem::replace(&mut self.has_announced, true) {
                let mut position = FindPosition::of(&task.request.dir, &self.top);
                position.0.extend_from_slice(&task.request.from.0);
                return Ok(Some(FindStep::Progress(position)));
            }
            self.start_tasks();
            let outcome = self
                .running
                .next()
                .await
                .expect("the first page was started");
            *scanned += outcome.page.scanned;
            self.insert(outcome);
            self.start_tasks();
        }
        match self.queue.pop_front() {
            Some(Slot::Ready(step)) => Ok(Some(step)),
            Some(Slot::Fatal(error)) => Err(*error),
            _ => Ok(None),
        }
    }

    /// Starts the earliest pages. Their tasks go on while the caller does other work.
    fn start_tasks(&mut self) {
        let is_full = self.queue.len() >= QUEUED_MAX;
        let pages = self
            .queue
            .iter_mut()
            .filter(|slot| !matches!(slot, Slot::Ready(_)));
        for slot in pages.take(if is_full { 1 } else { CONCURRENT_PAGES_MAX }) {
            if let Slot::Waiting(task) = slot
                && self.running.len() < CONCURRENT_PAGES_MAX
            {
                let run = task
                    .clone()
                    .run(self.client.clone(), self.level, self.matcher.clone());
                let (run, outcome) = run.remote_handle();
                self.client.env().spawn.spawn("find", run.boxed());
                self.running.push(outcome);
                *slot = Slot::Running(task.clone());
            }
        }
    }

    /// Replaces the slot of a task by what follows from it.
    fn insert(&mut self, outcome: Outcome) {
        let Outcome {
            task,
            page,
            boundaries,
            error,
        } = outcome;
        let is_own = |slot: &Slot| matches!(slot, Slot::Running(it) if Arc::ptr_eq(it, &task));
        let at = self
            .queue
            .iter()
            .position(is_own)
            .expect("a running task has a slot");
        self.has_announced &= at > 0;
        let request = &task.request;
        let items = page.items.into_iter().map(|item| match item {
            FindItem::Match(path, info) => Slot::Ready(FindStep::Match(path, info)),
            FindItem::Failed(error) => Slot::Ready(FindStep::Failed(error)),
            FindItem::Junction(path, id) => {
                let below = request.below(path);
                // The child shard itself tests whether its root is public.
                let untested = (below.from.0.is_empty() && !below.public).then_some(id);
                Slot::waiting(below, untested)
            }
        });
        let rest = page
            .next
            .map_or(Vec::new(), |from| task.rest(from, boundaries));
        let last = match error {
            None => None,
            Some(error) if request.dir == self.top => Some(Slot::Fatal(error.into())),
            Some(error) if is_gone(&error) => None,
            Some(error) if lacks_permission(&error) || error.code == Code::Unavailable => {
                Some(Slot::Ready(FindStep::Failed(error.into())))
            }
            Some(error) => Some(Slot::Fatal(error.into())),
        };
        // The slot is usually near the front, so this moves few others.
        self.queue.rotate_left(at);
        self.queue.pop_front();
        for slot in items.chain(rest).chain(last).rev() {
            self.queue.push_front(slot);
        }
        self.queue.rotate_right(at);
    }
}

impl Slot {
    fn waiting(request: FindRequest, junction: Option<FileId>) -> Slot {
        Slot::Waiting(Arc::new(Task {
            request,
            junction,
            names: None,
        }))
    }
}

impl Task {
    async fn run(
        self: Arc<Self>,
        client: Client,
        level: ReadLevel,
        matcher: Arc<Matcher>,
    ) -> Outcome {
        let fs = client.fs();
        let (root, page) = match self.test_junction(fs, level, &matcher).await {
            Ok(root) => (root, self.read_page(fs, level).await),
            Err(error) => (None, Err(error)),
        };
        let error = page.as_ref().err().cloned();
        let mut page = page.unwrap_or_default();
        page.items.splice(..0, root);
        if self.request.attrs {
            add_child_shards(fs, &mut page.items, level).await;
        }
        let boundaries = match &page.next {
            Some(next) if self.names.is_none() => self.boundaries_after(fs, next).await,
            _ => Vec::new(),
        };
        Outcome {
            task: self,
            page,
            boundaries,
            error,
        }
    }

    /// Returns the boundaries of the directory's name ranges that follow a position. They need be
    /// neither complete nor current.
    async fn boundaries_after(&self, fs: Fs<'_>, position: &FindPosition) -> Vec<Name> {
        let dir = &self.request.dir;
        let known = || fs.rpc.pool().routes(|routes| routes.boundaries_in(dir));
        if known().is_empty() || fs.rpc.complete_routes_below(dir).await.is_err() {
            return Vec::new();
        }
        let is_later = |name: &Name| name.as_bytes() > position.first_name();
        known().into_iter().filter(is_later).collect()
    }

    /// Returns the pages that continue this one: at `from`, and at each boundary.
    fn rest(&self, mut from: FindPosition, boundaries: Vec<Name>) -> Vec<Slot> {
        let slot = |from, names| {
            let request = FindRequest {
                from,
                ..self.request.clone()
            };
            Slot::Waiting(Arc::new(Task {
                request,
                junction: None,
                names,
            }))
        };
        if boundaries.is_empty() {
            return vec![slot(from, self.names.clone())];
        }
        let mut slots = Vec::new();
        for end in boundaries.into_iter().map(Some).chain([None]) {
            let start = from.0.first().cloned();
            let next = FindPosition(Vec::from_iter(end.clone()));
            slots.push(slot(from, Some(NameRange { start, end })));
            from = next;
        }
        slots
    }

    /// Drops what belongs to the next task. A page has some of that if a range was merged.
    fn clip(&self, mut page: FindPage) -> FindPage {
        let Some(names) = &self.names else {
            return page;
        };
        let dir = self.request.dir.as_str().trim_end_matches('/');
        page.next.take_if(|next| !names.contains(next.first_name()));
        page.items.retain(|item| match item {
            FindItem::Match(path, _) | FindItem::Junction(path, _) => {
                names.is_on_path(dir, path.as_str())
            }
            FindItem::Failed(error) => error
                .path
                .as_ref()
                .is_none_or(|path| path == dir || names.is_on_path(dir, path)),
        });
        page
    }

    /// Tests the root of a child shard, whose attributes only that shard has.
    async fn test_junction(
        &self,
        fs: Fs<'_>,
        level: ReadLevel,
        matcher: &Matcher,
    ) -> Result<Option<FindItem>> {
        let path = &self.request.dir;
        let name = path
            .name()
            .filter(|name| matcher.matches_name(name.as_str().as_bytes()));
        let Some((id, name)) = self.junction.zip(name) else {
            return Ok(None);
        };
        let info = if self.request.reads_attributes() {
            fs.stat(path, level).await?
        } else {
            EntryInfo::Bare {
                id,
                kind: Kind::Dir,
            }
        };
        let is_match = matcher.matches(name.as_str(), &info);
        Ok(is_match.then(|| FindItem::Match(path.clone(), info)))
    }

    /// Sends the request to the shard that owns its directory now.
    async fn read_page(&self, fs: Fs<'_>, level: ReadLevel) -> Result<FindPage> {
        let request = &self.request;
        let dir = &request.dir;
        if request.depth_max == Some(0) {
            return Ok(FindPage::default());
        }
        let call = |_| call::Find(Box::new(request.clone()));
        let page = fs.read_at(dir, request.route_key(), level, call).await?;
        let leads_back = |item: &FindItem| match item {
            FindItem::Junction(path, _) => path == dir || !path.is_at_or_below(dir),
            FindItem::Match(..) | FindItem::Failed(_) => false,
        };
        if page.next.as_ref().is_some_and(|next| *next <= request.from)
            || page.items.iter().any(leads_back)
        {
            // The search would never end.
            return Err(invalid_response("a later position").at(dir));
        }
        Ok(self.clip(page))
    }
}

/// Completes the totals of the directories that have shards below them. As in a listing, a directory
/// loses its attributes if one of those is unavailable.
async fn add_child_shards(fs: Fs<'_>, items: &mut [FindItem], level: ReadLevel) {
    let mut reads = Vec::new();
    for item in items {
        if let FindItem::Match(path, info) = item
            && matches!(info, EntryInfo::Dir(dir) if dir.stats.junctions > 0)
        {
            let read = async move {
                let bare = EntryInfo::Bare {
                    id: info.id(),
                    kind: Kind::Dir,
                };
                *info = fs
                    .with_child_shards(path, info.clone(), level)
                    .await
                    .unwrap_or(bare);
            };
            reads.push(read);
        }
    }
    stream::iter(reads)
        .buffer_unordered(CONCURRENT_PAGES_MAX)
        .count()
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use dfs_proto::Filter;

    #[tokio::test(start_paused = true)]
    async fn sixteen_pages_are_read_at_a_time_and_one_if_the_queue_is_full() {
        let cluster = TestCluster::one();
        let client = cluster.client(None).await;
        let request = FindRequest::new(DfsPath::root(), Filter::default());
        let matcher = Arc::new(request.filter.compile().unwrap());
        for (queued, running) in [(100, 16), (2 * QUEUED_MAX, 1)] {
            let mut search = ShardSearch::new(&client, &request, ReadLevel::Linearizable, &matcher);
            search
                .queue
                .resize_with(queued, || Slot::waiting(request.clone(), None));
            search.next(&mut 0).await.unwrap();
            assert_eq!(search.running.len(), running);
        }
    }

    /// The cluster has one shard, which answers as if all its ranges had just been merged.
    #[tokio::test(start_paused = true)]
    async fn name_ranges_are_read_at_the_same_time_and_each_entry_once() {
        let cluster = TestCluster::one();
        let all = ["a", "b", "c", "g", "g/z", "h", "m", "t", "z"].map(|it| format!("/d/{it}"));
        for dir in &all {
            cluster.state().shard.mkdir(dir);
        }
        cluster.state().more_routes = vec!["/d/[g/../)".into(), "/d/[m/../t)".into()];
        let client = cluster.client(None).await;
        let mut request = FindRequest::new(DfsPath::parse("/d").unwrap(), Filter::default());
        request.limit = 2;
        let matcher = Arc::new(request.filter.compile().unwrap());
        let mut search = ShardSearch::new(&client, &request, ReadLevel::Linearizable, &matcher);
        let mut found = Vec::new();
        let mut concurrent = 0;
        while let Some(step) = search.next(&mut 0).await.unwrap() {
            concurrent = search.running.len().max(concurrent);
            if let FindStep::Match(path, _) = step {
                found.push(path.to_string());
            }
        }
        assert_eq!(found, all);
        assert_eq!(concurrent, 4);
    }
}
