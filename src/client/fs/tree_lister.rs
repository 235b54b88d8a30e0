//! Lists the directories of a tree ahead of a depth-first walk, so that the walk waits once for
//! each level, and not for each directory.
//!
//! The walk asks for one page at a time, and gets the result of an ordinary listing, including its
//! error. The lister only predicts which pages come next: those of the subdirectories in a page,
//! and then the next page of the same directory. A wrong prediction costs a request.

use crate::client::Client;
use crate::options::{FIRST_PAGE_ENTRIES, ListOptions};
use crate::report::Page;
use dfs_core::error::Result;
use dfs_core::limits::PAGE_ENTRIES_MAX;
use dfs_core::types::{DfsPath, Kind, Name};
use dfs_proto::EntryInfo;
use futures::FutureExt;
use futures::future::RemoteHandle;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::Instant;

/// Only this many of the next pages are requested. A page that has arrived counts once more for
/// each `FIRST_PAGE_ENTRIES` entries.
const WINDOW_PAGES_MAX: usize = 64;
/// Newly found subdirectories push pages out of the window. Those beyond this many, counted in the
/// same way, are dropped. That bounds the memory to about 50 MB, unless entries have large attributes.
const HELD_PAGES_MAX: usize = 2 * WINDOW_PAGES_MAX;
/// A page that arrived longer ago is read again, so that a slow walk sees recent changes.
const PAGE_AGE_MAX: Duration = Duration::from_secs(5);

type Sort = Box<dyn Fn(&mut [(Name, EntryInfo)]) + Send + Sync>;

/// The order in which a walk enters the subdirectories of a page.
pub enum WalkOrder {
    /// By name.
    Name,
    /// By name, the last one first.
    Reverse,
    /// As this function sorts the entries. Each directory is then one sorted page, of any size.
    Sorted(Sort),
}

/// Reads the pages for one depth-first walk, which must not itself change the tree. Created by
/// [`Client::tree_lister`]. Dropping it cancels its requests.
///
/// Invariants:
/// 1. A returned page arrived at most `PAGE_AGE_MAX` before the call.
/// 2. In each list of slots, those that were requested come first.
pub struct TreeLister {
    reader: Reader,
    /// For each page on the walk's current path, the pages that follow from it.
    levels: Vec<VecDeque<Slot>>,
    /// Halved when a page has become too old, and otherwise raised by one for each page, so that a
    /// slow walk does not read everything many times.
    window_pages: usize,
}

/// What is constant during a walk.
struct Reader {
    client: Client,
    options: ListOptions,
    order: WalkOrder,
    enters: Box<dyn Fn(&DfsPath) -> bool + Send + Sync>,
}

/// A page that the walk is expected to ask for.
struct Slot {
    dir: DfsPath,
    after: Option<Name>,
    /// `None`: not requested yet.
    request: Option<Request>,
}

enum Request {
    Running(RemoteHandle<(Instant, Result<Page>)>),
    Done(Box<Outcome>),
}

struct Outcome {
    /// When the page arrived, because on a slow line a whole window of them takes long. For an
    /// error, when the request was sent: one that has used its timeout early must not fail the walk.
    as_of: Instant,
    page: Result<Page>,
    /// The pages that follow from it.
    following: VecDeque<Slot>,
}

impl Client {
    /// Returns a lister for a walk that enters each directory for which `enters` is true. Only the
    /// attribute flag and the read level of `options` are used.
    pub fn tree_lister(
        &self,
        options: ListOptions,
        order: WalkOrder,
        enters: impl Fn(&DfsPath) -> bool + Send + Sync + 'static,
    ) -> TreeLister {
        TreeLister {
            reader: Reader {
                client: self.clone(),
                options,
                order,
                enters: Box::new(enters),
            },
            levels: Vec::new(),
            window_pages: WINDOW_PAGES_MAX,
        }
    }
}

impl TreeLister {
    /// Returns the page of `dir` that follows the name `after`. Fails like [`Client::list_page`].
    pub async fn page(&mut self, dir: &DfsPath, after: Option<&Name>) -> Result<Page> {
        let mut slot = self.take_slot(dir, after);
        let called = Instant::now();
        let mut outcome = poll_fn(|cx| self.poll_slot(&mut slot, cx)).await;
        let age_max = PAGE_AGE_MAX.min(self.reader.client.core.timeout / 2);
        if called.saturating_duration_since(outcome.as_of) > age_max {
            self.window_pages = self.window_pages.div_ceil(2);
            (self.levels.iter_mut().flatten()).for_each(|slot| slot.request = None);
            outcome = poll_fn(|cx| self.poll_slot(&mut slot, cx)).await;
        } else {
            self.window_pages = WINDOW_PAGES_MAX.min(self.window_pages + 1);
        }
        let (mut page, mut following) = (outcome.page?, outcome.following);
        if page.more && matches!(self.reader.order, WalkOrder::Sorted(_)) {
            let options = ListOptions {
                after: page.last_name().cloned(),
                limit: None,
                ..self.reader.options.clone()
            };
            let rest = self.reader.client.list_all(dir, options).await?;
            page.entries.extend(rest.entries);
            page.more = false;
            following = self.reader.sort_and_predict(dir, &mut page);
        }
        self.levels.push(following);
        Ok(page)
    }

    /// Removes the slot of a page, and those before it, which the walk has skipped.
    fn take_slot(&mut self, dir: &DfsPath, after: Option<&Name>) -> Slot {
        self.levels.retain(|level| !level.is_empty());
        let is_wanted = |slot: &Slot| slot.dir == *dir && slot.after.as_ref() == after;
        let mut levels = self.levels.iter().enumerate().rev();
        let found = levels.find_map(|(at, level)| Some((at, level.iter().position(is_wanted)?)));
        let slot = found.and_then(|(level, index)| {
            self.levels.truncate(level + 1);
            self.levels[level].drain(..=index).next_back()
        });
        slot.unwrap_or_else(|| Slot::new(dir.clone(), after.cloned()))
    }

    /// Advances `wanted` and all later slots, and returns the outcome of `wanted` once it has one.
    fn poll_slot(&mut self, wanted: &mut Slot, cx: &mut Context<'_>) -> Poll<Outcome> {
        let (reader, window, mut held) = (&self.reader, self.window_pages, 0);
        reader.advance(std::slice::from_mut(wanted), window, &mut held, cx);
        for level in self.levels.iter_mut().rev() {
            reader.advance(level, window, &mut held, cx);
        }
        match wanted.request.take() {
            Some(Request::Done(outcome)) => Poll::Ready(*outcome),
            running => {
                wanted.request = running;
                Poll::Pending
            }
        }
    }
}

impl Reader {
    /// Visits slots in the order of the walk: requests those in the window, collects their results,
    /// and drops those that are too far ahead. `held` counts the pages that come before.
    fn advance<'s>(
        &self,
        slots: impl IntoIterator<Item = &'s mut Slot>,
        window_pages: usize,
        held: &mut usize,
        cx: &mut Context<'_>,
    ) {
        for slot in slots {
            if slot.request.is_none() && *held >= window_pages {
                // Invariant 2: none of the rest was requested.
                return;
            }
            if *held >= HELD_PAGES_MAX {
                slot.request = None;
                continue;
            }
            let send = || self.send(&slot.dir, slot.after.clone());
            let request = slot.request.get_or_insert_with(send);
            *held += 1;
            if let Request::Running(response) = request
                && let Poll::Ready((as_of, mut page)) = response.poll_unpin(cx)
            {
                let predict = |page| self.sort_and_predict(&slot.dir, page);
                let following = page.as_mut().map(predict).unwrap_or_default();
                *request = Request::Done(Box::new(Outcome {
                    as_of,
                    page,
                    following,
                }));
            }
            if let Request::Done(outcome) = request
                && let Ok(page) = &outcome.page
            {
                *held += page.entries.len() / FIRST_PAGE_ENTRIES;
                self.advance(&mut outcome.following, window_pages, held, cx);
            }
        }
    }

    /// Requests a page in a task of its own, which goes on while the walk does other work.
    fn send(&self, dir: &DfsPath, after: Option<Name>) -> Request {
        let limit = match after {
            None => FIRST_PAGE_ENTRIES,
            Some(_) => PAGE_ENTRIES_MAX,
        };
        let options = ListOptions {
            after,
            limit: Some(limit as u64),
            ..self.options.clone()
        };
        let mut pages = self.client.list(dir, options);
        let read = async move {
            let sent = Instant::now();
            match pages.next_page().await {
                Ok(page) => (
                    Instant::now(),
                    Ok(page.expect("even an empty directory has one page")),
                ),
                Err(error) => (sent, Err(error)),
            }
        };
        let (task, response) = read.remote_handle();
        self.client.core.env.spawn.spawn("list", task.boxed());
        Request::Running(response)
    }

    /// Sorts a page if the order requires that, and returns the pages that follow from it.
    fn sort_and_predict(&self, dir: &DfsPath, page: &mut Page) -> VecDeque<Slot> {
        match &self.order {
            // The rest of a large directory is read only when the walk is there.
            WalkOrder::Sorted(_) if page.more => return VecDeque::new(),
            WalkOrder::Sorted(sort) => sort(&mut page.entries),
            WalkOrder::Name | WalkOrder::Reverse => {}
        }
        let dirs = (page.entries.iter()).filter(|(_, info)| info.kind() == Kind::Dir);
        let dirs = dirs.filter_map(|(name, _)| dir.join(name).ok());
        let dirs = dirs.filter(|dir| (self.enters)(dir));
        let mut slots: Vec<Slot> = dirs.map(|dir| Slot::new(dir, None)).collect();
        if matches!(self.order, WalkOrder::Reverse) {
            slots.reverse();
        }
        if page.more {
            slots.push(Slot::new(dir.clone(), page.last_name().cloned()));
        }
        slots.into()
    }
}

impl Slot {
    fn new(dir: DfsPath, after: Option<Name>) -> Slot {
        Slot {
            dir,
            after,
            request: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use crate::tests::{path, put};
    use crate::{GetOptions, NoProgress, OpIds, PutOptions};
    use dfs_core::error::Code;
    use dfs_core::types::Precondition;
    use dfs_proto::Removal;

    const ROUND_TRIP: Duration = Duration::from_millis(100);

    /// Creates a tree in `/d/t` with these numbers of subdirectories at each level.
    async fn cluster_with(fan_outs: &[usize]) -> (TestCluster, Client) {
        let cluster = TestCluster::one();
        let mut level = vec!["/d/t".to_owned()];
        cluster.state().shard.mkdir("/d/t");
        for count in fan_outs {
            let below = |dir| (0..*count).map(move |n| format!("{dir}/{n:04}"));
            level = level.iter().flat_map(below).collect();
            for dir in &level {
                cluster.state().shard.mkdir(dir);
            }
        }
        let client = cluster.client(None).await;
        cluster.set_latency(ROUND_TRIP / 2);
        cluster.counts();
        (cluster, client)
    }

    fn lister(client: &Client, order: WalkOrder) -> TreeLister {
        client.tree_lister(ListOptions::default(), order, |_| true)
    }

    fn round_trips(since: Instant) -> u128 {
        since.elapsed().as_millis() / ROUND_TRIP.as_millis()
    }

    fn listings(cluster: &TestCluster) -> usize {
        cluster.counts().calls["List"] as usize
    }

    fn held<'s>(slots: impl IntoIterator<Item = &'s Slot>) -> usize {
        let count = |slot: &Slot| match &slot.request {
            None => 0,
            Some(Request::Running(_)) => 1,
            Some(Request::Done(outcome)) => 1 + held(&outcome.following),
        };
        slots.into_iter().map(count).sum()
    }

    /// Walks `/d/t` with a pause after each page, and returns its directories.
    async fn walk(mut lister: TreeLister, pause: Duration) -> Vec<String> {
        let (mut stack, mut entered) = (vec![(path("/d/t").clone(), None)], Vec::new());
        while let Some((dir, after)) = stack.pop() {
            let page = lister.page(&dir, after.as_ref()).await.unwrap();
            assert!(held(lister.levels.iter().flatten()) <= HELD_PAGES_MAX);
            entered.extend(after.is_none().then(|| dir.to_string()));
            stack.extend(page.more.then(|| (dir.clone(), page.last_name().cloned())));
            let below = page.entries.iter().map(|(name, _)| dir.join(name).unwrap());
            let below = below.filter(|dir| (lister.reader.enters)(dir));
            stack.extend(below.rev().map(|dir| (dir, None)));
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
        }
        entered
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_tree_takes_one_round_trip_for_each_level() {
        let (cluster, client) = cluster_with(&[5, 5]).await;
        let start = Instant::now();
        let dirs = walk(lister(&client, WalkOrder::Name), Duration::ZERO).await;
        assert!(dirs.is_sorted());
        assert_eq!((dirs.len(), listings(&cluster)), (31, 31));
        assert_eq!(round_trips(start), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn large_trees_are_read_ahead_within_the_bound() {
        for (fan_outs, count) in [(&[1_100][..], 1_101), (&[6, 6, 6, 6], 1_555)] {
            let (cluster, client) = cluster_with(fan_outs).await;
            let start = Instant::now();
            let dirs = walk(lister(&client, WalkOrder::Name), Duration::ZERO).await;
            assert!(dirs.is_sorted() && dirs.len() == count);
            let (requests, trips) = (listings(&cluster), round_trips(start));
            assert!(requests < count * 5 / 4 && trips < 60, "{requests} {trips}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_sorted_directory_is_one_page_and_is_read_ahead_in_its_order() {
        let (cluster, client) = cluster_with(&[1_100]).await;
        let order = WalkOrder::Sorted(Box::new(|entries| entries.reverse()));
        let start = Instant::now();
        let dirs = walk(lister(&client, order), Duration::ZERO).await;
        assert!(dirs[1..].iter().rev().is_sorted());
        assert_eq!((dirs.len(), listings(&cluster)), (1_101, 1_102));
        assert!(round_trips(start) < 30);
    }

    #[tokio::test(start_paused = true)]
    async fn directories_that_the_walk_leaves_out_are_not_listed() {
        let (cluster, client) = cluster_with(&[5, 5]).await;
        let enters = |dir: &DfsPath| dir.depth() < 4;
        let lister = client.tree_lister(ListOptions::default(), WalkOrder::Name, enters);
        assert_eq!(walk(lister, ROUND_TRIP).await.len(), 6);
        assert_eq!(listings(&cluster), 6);
    }

    /// Invariant 1.
    #[tokio::test(start_paused = true)]
    async fn an_old_page_is_read_again() {
        let (_cluster, client) = cluster_with(&[3]).await;
        let mut lister = lister(&client, WalkOrder::Name);
        lister.page(path("/d/t"), None).await.unwrap();
        tokio::time::sleep(PAGE_AGE_MAX + ROUND_TRIP).await;
        let (dir, any) = (path("/d/t/0001"), Precondition::Any);
        let removed = client.remove(dir, Removal::Tree, any, &OpIds::Automatic);
        removed.await.unwrap();
        // The walk skips the first directory, and an error concerns only its own.
        let gone = lister.page(dir, None).await;
        assert_eq!(gone.unwrap_err().code, Code::NotFound);
        lister.page(path("/d/t/0002"), None).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn pages_that_were_long_on_their_way_are_not_read_again() {
        let (cluster, client) = cluster_with(&[20]).await;
        // The page of an empty directory has a few dozen bytes.
        cluster.set_bandwidth(5);
        let start = Instant::now();
        walk(lister(&client, WalkOrder::Name), Duration::ZERO).await;
        assert!(start.elapsed() > 2 * PAGE_AGE_MAX);
        assert_eq!(listings(&cluster), 21);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_walk_reads_less_far_ahead() {
        let (cluster, client) = cluster_with(&[200]).await;
        walk(lister(&client, WalkOrder::Name), 2 * PAGE_AGE_MAX).await;
        let requests = listings(&cluster);
        assert!(requests < 3 * 200, "{requests}");
    }

    #[tokio::test(start_paused = true)]
    async fn downloads_and_copies_of_a_tree_do_not_wait_for_each_directory() {
        let (_cluster, client) = cluster_with(&[5, 5]).await;
        let (from, options) = (path("/d/t"), PutOptions::default());
        let file = put(&client, b"x", "/d/t/0004/0004/f", &options);
        file.await.unwrap();
        let (local, get) = (tempfile::tempdir().unwrap(), GetOptions::default());
        let start = Instant::now();
        let got = client.get_tree(from, local.path(), &get, &NoProgress).await;
        assert_eq!((got.unwrap().files, round_trips(start)), (1, 5));
        let start = Instant::now();
        let copied = client.copy_tree(from, path("/d/u"), &options, &NoProgress);
        assert_eq!(copied.await.unwrap().files, 1);
        assert!(round_trips(start) <= 9, "{}", round_trips(start));
    }
}
