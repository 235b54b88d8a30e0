//! The polls that wait for changes of one shard, indexed by their paths.
//!
//! An apply looks each new change row up in a trie, so it does no work for the polls that the row
//! does not concern. A poll that was not woken also knows that it can skip those rows.

use crate::replica::metrics::ReplicaMetrics;
use bytes::Bytes;
use dfs_core::types::Revision;
use dfs_proto::delegation::DelegationMode;
use dfs_proto::watch::WatchScope;
use dfs_shard::schema::delegations::DelegationEvent;
use dfs_shard::schema::records::ChangeRow;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};

/// A deeper path counts as its ancestor at this depth, which bounds the memory of one poll.
const DEPTH_MAX: usize = 16;

/// The waiters for delegations share this many signals, so that an event wakes few of them in vain.
const DELEGATION_SIGNALS: usize = 32;

/// Wakes a poll, with a revision up to which no row concerns it.
type Wakers = BTreeMap<u64, oneshot::Sender<Revision>>;

/// The waiting polls of one replica.
#[derive(Default)]
pub struct Watchers {
    state: Mutex<State>,
    is_closed: AtomicBool,
    delegations: [Notify; DELEGATION_SIGNALS],
}

#[derive(Default)]
struct State {
    root: Trie,
    next_id: u64,
    /// The newest revision that has been looked up.
    revision: Revision,
}

/// The polls at and below one path.
#[derive(Default)]
struct Trie {
    /// Those that cover the path's own entries.
    flat: Wakers,
    recursive: Wakers,
    children: BTreeMap<String, Trie>,
}

/// One registered poll. It is woken by the rows that are published from now on.
pub struct Waiter<'a> {
    watchers: &'a Watchers,
    names: Vec<&'a str>,
    id: u64,
    woken: oneshot::Receiver<Revision>,
}

fn names(path: &str) -> impl Iterator<Item = &str> {
    path.split('/').filter(|name| !name.is_empty())
}

fn wake(wakers: &mut Wakers, unaffected: Revision) {
    for waker in std::mem::take(wakers).into_values() {
        // The poll may be ending.
        let _ = waker.send(unaffected);
    }
}

impl Trie {
    fn is_empty(&self) -> bool {
        self.flat.is_empty() && self.recursive.is_empty() && self.children.is_empty()
    }

    /// Wakes the polls that cover a path, and those whose own path leads through it.
    fn wake_path<'p>(&mut self, path: impl Iterator<Item = &'p str>, unaffected: Revision) {
        let mut at = self;
        let mut path = path.peekable();
        while let Some(name) = path.next() {
            wake(&mut at.recursive, unaffected);
            if path.peek().is_none() {
                wake(&mut at.flat, unaffected);
            }
            match at.children.get_mut(name) {
                Some(child) => at = child,
                None => return,
            }
        }
        at.wake_all(unaffected);
    }

    fn wake_all(&mut self, unaffected: Revision) {
        wake(&mut self.flat, unaffected);
        wake(&mut self.recursive, unaffected);
        for mut child in std::mem::take(&mut self.children).into_values() {
            child.wake_all(unaffected);
        }
    }

    /// Removes a poll and the nodes that become empty. Returns false if it has been woken.
    fn remove(&mut self, path: &[&str], id: u64) -> bool {
        let Some((name, rest)) = path.split_first() else {
            return self
                .flat
                .remove(&id)
                .or(self.recursive.remove(&id))
                .is_some();
        };
        let Some(child) = self.children.get_mut(*name) else {
            return false;
        };
        let was_waiting = child.remove(rest, id);
        if child.is_empty() {
            self.children.remove(*name);
        }
        was_waiting
    }
}

impl Watchers {
    fn signal_of(&self, fence: u64) -> &Notify {
        &self.delegations[fence as usize % DELEGATION_SIGNALS]
    }

    /// Returns a future that resolves once this delegation is recalled or ends, and perhaps earlier.
    /// Call this before reading its row.
    pub fn next_delegation_event(&self, fence: u64) -> Notified<'_> {
        self.signal_of(fence).notified()
    }

    /// Counts the events of delegations that were just published, and wakes their waiters.
    pub(super) fn announce(
        &self,
        events: &[(u64, DelegationMode, DelegationEvent)],
        metrics: &ReplicaMetrics,
    ) {
        for &(fence, mode, event) in events {
            metrics.record_delegation(mode, event);
            self.signal_of(fence).notify_waiters();
        }
    }

    /// Registers a poll. Do so before reading the changes, so that none is missed in between.
    pub fn register<'a>(&'a self, scope: &'a WatchScope) -> Waiter<'a> {
        let names: Vec<&str> = names(scope.path.as_str()).take(DEPTH_MAX).collect();
        let (waker, woken) = oneshot::channel();
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        let mut at = &mut state.root;
        for name in &names {
            at = at.children.entry((*name).to_owned()).or_default();
        }
        if scope.recursive || names.len() == DEPTH_MAX {
            at.recursive.insert(id, waker)
        } else {
            at.flat.insert(id, waker)
        };
        Waiter {
            watchers: self,
            names,
            id,
            woken,
        }
    }

    /// Wakes the polls that the rows of one apply concern, after those rows were published.
    /// `prefix` is the shard's path.
    pub fn notify(&self, prefix: &str, rows: &[(Revision, Bytes)]) {
        let revisions = || rows.iter().map(|(revision, _)| *revision);
        let Some((first, last)) = revisions().min().zip(revisions().max()) else {
            return;
        };
        // Not the revision before the row itself: the junction log has the effects of a request at
        // its first row.
        let unaffected = Revision(first.0.saturating_sub(1));
        let mut state = self.state.lock();
        state.revision = last;
        for (_, row) in rows {
            if state.root.is_empty() {
                break;
            }
            let Ok(row) = ChangeRow::decode(row) else {
                // All polls read it and report that.
                return state.root.wake_all(unaffected);
            };
            for path in row.local_paths() {
                (state.root).wake_path(names(prefix).chain(names(path)), unaffected);
            }
        }
    }

    /// Wakes all polls, because the shard's path or all of its records have changed.
    pub fn notify_all(&self) {
        self.state.lock().root.wake_all(Revision(0));
    }

    /// Wakes all polls, and keeps new ones from waiting. The node is stopping.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.delegations.iter().for_each(Notify::notify_waiters);
        self.notify_all();
    }

    /// Returns whether [`close`](Self::close) has been called.
    pub fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }
}

impl Waiter<'_> {
    /// Waits until the poll is woken, or for `limit`. Returns whether it was woken, and a revision
    /// up to which no row concerns it that was published after it registered.
    pub async fn wait(mut self, limit: Duration) -> (bool, Revision) {
        if let Ok(woken) = tokio::time::timeout(limit, &mut self.woken).await {
            return (true, woken.unwrap_or_default());
        }
        let mut state = self.watchers.state.lock();
        if state.root.remove(&self.names, self.id) {
            (false, state.revision)
        } else {
            (true, self.woken.try_recv().unwrap_or_default())
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut state = self.watchers.state.lock();
        state.root.remove(&self.names, self.id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{DfsPath, FileId, ShardTime, Timestamp, Uid};
    use dfs_proto::watch::Relation;
    use dfs_shard::schema::records::LoggedChange;
    use dfs_shard::schema::records::encode;

    fn row(revision: u64, path: &str, change: LoggedChange) -> (Revision, Bytes) {
        let row = ChangeRow {
            time: ShardTime(1),
            wall: Timestamp::default(),
            user: Uid(2),
            id: FileId(300),
            path: path.to_owned(),
            change,
            txn: None,
        };
        (Revision(revision), encode(&row))
    }

    #[tokio::test(start_paused = true)]
    async fn a_row_wakes_exactly_the_polls_that_it_concerns() {
        let paths = ["/", "/s", "/s/a", "/s/a/b", "/s/ab", "/t"];
        let scopes = paths.map(|path| {
            [false, true].map(|recursive| WatchScope {
                path: DfsPath::parse(path).unwrap(),
                recursive,
            })
        });
        for path in ["", "a", "a/b", "a/b/c", "a/b/c/d", "x"] {
            let watchers = Watchers::default();
            let scopes = scopes.as_flattened();
            let waiters: Vec<_> = scopes.iter().map(|it| watchers.register(it)).collect();
            let rows = [8, 7].map(|revision| row(revision, path, LoggedChange::Removed));
            watchers.notify("/s", &rows);
            for (scope, waiter) in scopes.iter().zip(waiters) {
                let relation = scope.relation(format!("/s/{path}").trim_end_matches('/'));
                let expected = match relation {
                    Relation::Unrelated => (false, Revision(8)),
                    _ => (true, Revision(6)),
                };
                let found = waiter.wait(Duration::from_secs(1)).await;
                assert_eq!(found, expected, "{path} for {scope:?}");
            }
            assert!(watchers.state.lock().root.is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rename_wakes_the_polls_at_both_of_its_ends() {
        let from = "a/d".to_owned();
        let with = "a/d".to_owned();
        let replaced = None;
        let other = FileId(301);
        for change in [
            LoggedChange::Renamed { from, replaced },
            LoggedChange::Exchanged { with, other },
        ] {
            let watchers = Watchers::default();
            let scopes = ["/s/a", "/s/a/d/below", "/s/b", "/s/c"].map(|path| WatchScope {
                path: DfsPath::parse(path).unwrap(),
                recursive: false,
            });
            let waiters = scopes.each_ref().map(|it| watchers.register(it));
            watchers.notify("/s", &[row(7, "b/d", change)]);
            let mut woken = Vec::new();
            for waiter in waiters {
                woken.push(waiter.wait(Duration::from_secs(1)).await.0);
            }
            assert_eq!(woken, [true, true, true, false]);
        }
    }
}
