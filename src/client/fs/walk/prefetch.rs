//! Lists the directories of a tree ahead of a depth-first walk, so that the walk waits once for
//! each level, and not for each directory.
//!
//! The walk asks for one page at a time, and gets the result of an ordinary listing, including its
//! error. The prefetcher only predicts which pages come next: those of the subdirectories in a page,
//! and then the next page of the same directory. A wrong prediction costs a request.

use crate::api::options::{FIRST_PAGE_ENTRIES, ListOptions};
use crate::api::report::Page;
use crate::client::Client;
use crate::fs::list::Pages;
use crate::fs::walk::options::WalkOptions;
use dfs_core::error::Result;
use dfs_core::limits::PAGE_ENTRIES_MAX;
use dfs_core::types::{DfsPath, Kind, Name};
use futures::FutureExt;
use futures::future::{BoxFuture, RemoteHandle};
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
pub(super) const PAGE_AGE_MAX: Duration = Duration::from_secs(5);

/// Reads the pages for one walk. Dropping it cancels its requests.
///
/// Invariants:
/// 1. A returned page arrived at most `PAGE_AGE_MAX` before the call.
/// 2. In each list of slots, those that were requested come first.
pub(super) struct Prefetcher {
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
    root: DfsPath,
    options: WalkOptions,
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
    /// The time from which the age counts. For a page it is the arrival, because a window of pages
    /// takes long on a slow link. For an error it is the sending, so that a request that timed out
    /// before the walk needed it is repeated.
    as_of: Instant,
    page: Result<Page>,
    /// The pages that follow from it.
    following: VecDeque<Slot>,
}

impl Prefetcher {
    pub(super) fn new(client: &Client, root: &DfsPath, options: WalkOptions) -> Prefetcher {
        Prefetcher {
            reader: Reader {
                client: client.clone(),
                root: root.clone(),
                options,
            },
            levels: Vec::new(),
            window_pages: WINDOW_PAGES_MAX,
        }
    }

    /// Returns the page of `dir` that follows the name `after`. Fails like a listing. Boxed, so
    /// that other crates do not compile it again.
    pub(super) fn page<'a>(
        &'a mut self,
        dir: &'a DfsPath,
        after: Option<&'a Name>,
    ) -> BoxFuture<'a, Result<Page>> {
        self.take_page(dir, after).boxed()
    }

    async fn take_page(&mut self, dir: &DfsPath, after: Option<&Name>) -> Result<Page> {
        let mut slot = self.take_slot(dir, after);
        let called = Instant::now();
        let mut outcome = poll_fn(|cx| self.poll_slot(&mut slot, cx)).await;
        let age_max = PAGE_AGE_MAX.min(self.reader.client.rpc.timeout() / 2);
        if called.saturating_duration_since(outcome.as_of) > age_max {
            self.window_pages = self.window_pages.div_ceil(2);
            (self.levels.iter_mut().flatten()).for_each(|slot| slot.request = None);
            outcome = poll_fn(|cx| self.poll_slot(&mut slot, cx)).await;
        } else {
            self.window_pages = WINDOW_PAGES_MAX.min(self.window_pages + 1);
        }
        let mut page = outcome.page?;
        let mut following = outcome.following;
        if page.more && self.reader.options.sort.is_some() {
            let rest = self.reader.list(dir, page.last_name().cloned(), None);
            let rest = rest.all().await?;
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
        let window = self.window_pages;
        let mut held = 0;
        self.reader
            .advance(std::slice::from_mut(wanted), window, &mut held, cx);
        for level in self.levels.iter_mut().rev() {
            self.reader.advance(level, window, &mut held, cx);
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
            None if !self.options.on_demand => FIRST_PAGE_ENTRIES,
            _ => PAGE_ENTRIES_MAX,
        };
        let mut pages = self.list(dir, after, Some(limit as u64));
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
        self.client.env().spawn.spawn("list", task.boxed());
        Request::Running(response)
    }

    fn list(&self, dir: &DfsPath, after: Option<Name>, limit: Option<u64>) -> Pages {
        let options = ListOptions {
            after,
            limit,
            attrs: self.options.attrs,
            level: self.options.level,
        };
        self.client.fs().list(dir, options)
    }

    /// Sorts a page if the options ask for that, and returns the pages to read ahead after it.
    fn sort_and_predict(&self, dir: &DfsPath, page: &mut Page) -> VecDeque<Slot> {
        match self.options.sort {
            // The rest of a large directory is read only when the walk is there.
            Some(_) if page.more => return VecDeque::new(),
            Some(sort) => sort(&mut page.entries),
            None => {}
        }
        if self.options.on_demand {
            return VecDeque::new();
        }
        let dirs = (page.entries.iter()).filter(|(_, info)| info.kind() == Kind::Dir);
        let dirs = dirs.filter_map(|(name, _)| dir.join(name).ok());
        let dirs = dirs.filter(|dir| self.will_list(dir));
        let mut slots: VecDeque<Slot> = dirs.map(|dir| Slot::new(dir, None)).collect();
        if page.more {
            slots.push_back(Slot::new(dir.clone(), page.last_name().cloned()));
        }
        slots
    }

    /// Predicts whether the walk lists `dir`. May be wrong below a link that was followed.
    fn will_list(&self, dir: &DfsPath) -> bool {
        let Some(below) = dir.as_str().strip_prefix(self.root.as_str()) else {
            return true;
        };
        let relative = below.trim_start_matches('/');
        self.options.lists_depth(relative.split('/').count())
            && !self.options.excludes.matches(relative, true)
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
impl Prefetcher {
    /// Panics if more than `HELD_PAGES_MAX` pages are requested or held.
    pub(super) fn assert_bounded(&self) {
        fn held(slot: &Slot) -> usize {
            match &slot.request {
                None => 0,
                Some(Request::Running(_)) => 1,
                Some(Request::Done(done)) => 1 + done.following.iter().map(held).sum::<usize>(),
            }
        }
        assert!(self.levels.iter().flatten().map(held).sum::<usize>() <= HELD_PAGES_MAX);
    }
}
