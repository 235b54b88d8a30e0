//! Coalesces commit notifications: empty appends that only advance a follower's commit index.
//! Called by `ReplicaClient`.
//!
//! openraft sends one after each commit unless new entries carry the index anyway. It costs as much
//! as a normal append, and new proposals wait for its response. While entries are flowing, the
//! notification therefore waits for the next entries. This halves a busy group's messages, and
//! followers apply slightly later. Appends with entries also advance the commit index only
//! periodically, so that followers apply in batches.
//!
//! Reporting a lower commit index is always safe. It is done only if the append contains
//! uncommitted entries, which guarantees a later notification. A lagging follower receives entries
//! that were committed long ago, and no notification would follow the last of them.

use crate::types::{LogId, Types};
use futures::stream::{BoxStream, Fuse, Stream, StreamExt, unfold};
use openraft::raft::AppendEntriesRequest;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

type Append = AppendEntriesRequest<Types>;

/// Entries count as flowing if appends are at most this far apart. They then advance the commit index
/// only this often, and a notification waits this long for them. It exceeds the interval of heartbeats,
/// which carry the index too, and reach all groups of a node in one message.
const COMMIT_REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the appends to send, with commit notifications coalesced.
pub(crate) fn coalesce<S>(appends: S) -> BoxStream<'static, Append>
where
    S: Stream<Item = Append> + Send + Unpin + 'static,
{
    let appends = Coalescer {
        input: appends.fuse(),
        last: None,
        gap: Duration::MAX,
        reported: None,
    };
    unfold(appends, Coalescer::next).boxed()
}

struct Coalescer<S> {
    input: Fuse<S>,
    /// When entries were last sent, and the gap since the entries before them.
    last: Option<Instant>,
    gap: Duration,
    /// When the commit index was last reported without being held back, and its value.
    reported: Option<(Instant, Option<LogId>)>,
}

impl<S: Stream<Item = Append> + Unpin> Coalescer<S> {
    async fn next(mut self) -> Option<(Append, Self)> {
        let mut append = self.input.next().await?;
        let now = Instant::now();
        while append.entries.is_empty() && self.gap <= COMMIT_REPORT_INTERVAL {
            // Skip this notification. The response to the next append supersedes its response.
            match timeout_at(now + COMMIT_REPORT_INTERVAL, self.input.next()).await {
                Ok(Some(newer)) => append = newer,
                Ok(None) | Err(_) => break,
            }
        }
        if !append.entries.is_empty() {
            let now = Instant::now();
            let gap = self.last.replace(now).map(|last| now - last);
            self.gap = gap.unwrap_or(Duration::MAX);
            if self.gap <= COMMIT_REPORT_INTERVAL
                && let Some((at, reported)) = self.reported
                && now - at < COMMIT_REPORT_INTERVAL
                && reported <= append.leader_commit
                && append.leader_commit < append.entries.last().map(|last| last.log_id)
            {
                append.leader_commit = reported;
                return Some((append, self));
            }
        }
        self.reported = Some((Instant::now(), append.leader_commit));
        Some((append, self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Command, Entry, log_id, vote};
    use bytes::Bytes;
    use dfs_core::types::LogIndex;
    use dfs_store::wal::LogPosition;
    use openraft::entry::RaftEntry;
    use tokio::sync::mpsc::{Sender, channel};
    use tokio::time::sleep;

    const SHORT: Duration = Duration::from_millis(2);

    /// Returns an append that ends at index `upto` and carries `count` entries.
    fn append(upto: u64, count: u64) -> Append {
        let id = |index| {
            log_id(LogPosition {
                term: 1,
                leader: 1,
                index: LogIndex(index),
            })
        };
        let entry = |index| Entry::new_normal(id(index), Command::from(Bytes::new()));
        Append {
            vote: vote(1, 1, true),
            prev_log_id: Some(id(upto - count)),
            entries: (upto - count + 1..=upto).map(entry).collect(),
            leader_commit: Some(id(upto - count)),
        }
    }

    fn start() -> (Sender<Append>, BoxStream<'static, Append>) {
        let (send, mut receive) = channel(8);
        let input = futures::stream::poll_fn(move |cx| receive.poll_recv(cx));
        (send, coalesce(input))
    }

    async fn next(appends: &mut BoxStream<'static, Append>) -> (usize, Duration) {
        let started = Instant::now();
        let append = appends.next().await.expect("the stream has another append");
        (append.entries.len(), started.elapsed())
    }

    #[tokio::test(start_paused = true)]
    async fn commit_notification_waits_for_entries_in_a_busy_group() {
        let (send, mut appends) = start();
        for (upto, count) in [(1, 1), (1, 0)] {
            send.send(append(upto, count)).await.unwrap();
            // The group does not count as busy yet.
            assert_eq!(next(&mut appends).await, (count as usize, Duration::ZERO));
        }
        sleep(SHORT).await;
        send.send(append(2, 1)).await.unwrap();
        assert_eq!(next(&mut appends).await, (1, Duration::ZERO));

        send.send(append(2, 0)).await.unwrap();
        let more = async {
            sleep(SHORT).await;
            send.send(append(5, 3)).await.unwrap();
        };
        let (sent, ()) = tokio::join!(next(&mut appends), more);
        assert_eq!(sent, (3, SHORT));

        send.send(append(5, 0)).await.unwrap();
        assert_eq!(next(&mut appends).await, (0, COMMIT_REPORT_INTERVAL));
    }

    #[tokio::test(start_paused = true)]
    async fn busy_group_advances_the_commit_index_periodically() {
        let (send, mut appends) = start();
        let mut reported = Vec::new();
        for upto in 1..=140 {
            send.send(append(upto, 1)).await.unwrap();
            let append = appends.next().await.expect("the stream has another append");
            assert_eq!(append.entries.len(), 1);
            reported.push(append.leader_commit.map_or(0, |id| id.index));
            sleep(SHORT).await;
        }
        // The group counts as busy only from the second append on.
        reported.dedup();
        assert_eq!(reported, [0, 50, 100]);
        // A lagging follower: the other replicas have already committed this entry.
        let mut late = append(141, 1);
        late.leader_commit = late.entries.last().map(|last| last.log_id);
        send.send(late).await.unwrap();
        let late = appends.next().await.expect("the stream has another append");
        assert_eq!(late.leader_commit.map(|id| id.index), Some(141));
        send.send(append(142, 1)).await.unwrap();
        send.send(append(142, 0)).await.unwrap();
        appends.next().await.expect("the stream has another append");
        let last = appends.next().await.expect("the stream has another append");
        assert_eq!(last.leader_commit.map(|id| id.index), Some(142));
    }

    #[tokio::test(start_paused = true)]
    async fn last_notification_of_a_closed_stream_is_sent_at_once() {
        let (send, mut appends) = start();
        for (upto, count) in [(1, 1), (2, 1), (2, 0)] {
            send.send(append(upto, count)).await.unwrap();
        }
        drop(send);
        for entries in [1, 1, 0] {
            assert_eq!(next(&mut appends).await, (entries, Duration::ZERO));
        }
        assert!(appends.next().await.is_none());
    }
}
