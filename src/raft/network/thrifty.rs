//! Thrifty replication: in a busy group, a follower that is not needed for the quorum gets its entries
//! in batches. Called by `ReplicaClient`. The term is from EPaxos (Moraru et al., 2013, section 6.2).
//!
//! An append costs two messages and a sync, however few entries it has. If the response to one finds
//! its entries committed already, the other replicas are enough, and the next append waits. The
//! followers that have formed the quorum never wait, so no role is assigned: whichever responds first
//! keeps getting each entry at once.
//!
//! A pause only makes a follower look slower, so it has no effect on safety. It ends early when an
//! entry stays uncommitted, because the group needs this follower after all, when a read on a
//! follower waits for an entry, and for a leadership transfer.

use crate::storage::log::LogIndexes;
use crate::types::Types;
use openraft::raft::AppendEntriesRequest;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

/// The longest pause, and so about the most that a follower lags because of it.
const PAUSE_MAX: Duration = Duration::from_millis(40);
/// A pause ends if an entry waits, and nothing is committed for this long. An append that takes longer is
/// followed by no pause: its follower gets batches anyway, and its cost is small beside the wait.
const COMMIT_CHECK_INTERVAL: Duration = Duration::from_millis(3);

/// What the clients of one replica need to know to pause.
#[derive(Default)]
pub(crate) struct Thrifty {
    log: Arc<LogIndexes>,
    /// A follower that lacks this entry does not pause: a read index, or that of `end_pauses`.
    read_index: watch::Sender<u64>,
}

/// An append that a pause may follow.
pub(super) struct SentAppend {
    last: u64,
    sent_at: Instant,
}

impl Thrifty {
    pub(crate) fn new(log: Arc<LogIndexes>) -> Thrifty {
        Thrifty {
            log,
            ..Thrifty::default()
        }
    }

    /// Ends the pauses of the followers that lack this entry.
    pub(crate) fn record_read_index(&self, index: u64) {
        self.read_index.send_modify(|it| *it = index.max(*it));
    }

    /// Ends the pauses that follow any entry which is in the log now.
    pub(crate) fn end_pauses(&self) {
        self.record_read_index(self.log.appended() + 1);
    }

    /// Describes an append that is sent now. `None`: no pause may follow, because it is empty, or leaves
    /// out committed entries. So a follower catches up at full speed.
    pub(super) fn before_send(&self, append: &AppendEntriesRequest<Types>) -> Option<SentAppend> {
        let last = append.entries.last()?.log_id.index;
        let sent_at = Instant::now();
        (last >= self.log.committed()).then_some(SentAppend { last, sent_at })
    }

    /// Pauses if the append was not needed. Call it before openraft sees the response.
    pub(super) async fn pause_after(&self, append: SentAppend) {
        let mut committed = self.log.committed();
        if committed < append.last || append.sent_at.elapsed() > COMMIT_CHECK_INTERVAL {
            return;
        }
        let mut read_index = self.read_index.subscribe();
        while append.sent_at.elapsed() + COMMIT_CHECK_INTERVAL <= PAUSE_MAX {
            let appended = self.log.appended();
            let is_awaited = read_index.wait_for(|index| *index > append.last);
            if timeout(COMMIT_CHECK_INTERVAL, is_awaited).await.is_ok() {
                return;
            }
            let before = std::mem::replace(&mut committed, self.log.committed());
            if committed == before && committed < appended {
                return;
            }
        }
    }
}
