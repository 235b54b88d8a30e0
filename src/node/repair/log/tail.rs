//! Repairs a torn log tail from the other voters' logs. The parent module has the safety argument.

use crate::repair::log::{FETCH_WINDOW, LogRepair, PEER_TIMEOUT};
use dfs_core::error::{Error, Result};
use dfs_core::types::{LogIndex, NodeId, ReplicaId};
use dfs_proto::{LogEnd, call};
use dfs_raft::{self_vote, term_of_vote};
use dfs_store::meta::ReplicaApplyState;
use dfs_store::wal::{LogEntry, LogPosition};
use tokio::sync::oneshot;

impl LogRepair {
    /// Restores every entry that this replica may have acknowledged, then clears the torn-tail
    /// marker. `members` is the position and membership of its flushed state.
    ///
    /// # Errors
    /// `unavailable` if a retry may succeed. Any other error means that the tail cannot be
    /// repaired.
    pub async fn repair_tail(&self, members: &ReplicaApplyState) -> Result<()> {
        let group = self.group;
        let mark = members.position;
        let others = self.other_voters(members).await?;
        let mut ends = Vec::new();
        for (replica, host) in &others {
            ends.push((*host, self.query_log_end(*replica, *host).await?));
        }
        if self.wal.state(group).last.unwrap_or_default().index < mark.index {
            // The flushed state is ahead of what remains of the log.
            self.wal.purge(group, mark).await?;
        }
        let log = self.wal.state(group);
        let last = log.last.unwrap_or_default();
        let longest = ends
            .iter()
            .map(|(host, end)| (position(end.last), *host))
            .max_by_key(|(end, _)| (end.term, end.index));
        if let Some((end, host)) = longest
            && (end.term, end.index) > (last.term, last.index)
        {
            if end.index <= last.index {
                let why = format!("node {host} has conflicting entries up to {}", end.index);
                return Err(Error::failed(why));
            }
            self.catch_up_from(host, last, end.index, mark.index)
                .await?;
        }
        if self.other_voters(members).await? != others {
            let why = "the restored entries changed the membership";
            return Err(Error::unavailable(why));
        }
        if log
            .torn_tail
            .is_some_and(|torn_tail| torn_tail.vote_may_be_lost)
        {
            let terms = ends.iter().map(|(_, end)| end.vote_term.max(end.last.0));
            let known = term_of_vote(log.vote.as_ref())?.max(last.term);
            let term = terms.fold(known, u64::max).saturating_add(1);
            self.wal
                .save_vote(group, self_vote(term, self.replica))
                .await?;
        }
        self.wal.clear_torn_tail(group).await?;
        tracing::info!(%group, "repaired the log tail; it is as up to date as every other voter's");
        Ok(())
    }

    async fn query_log_end(&self, replica: ReplicaId, host: NodeId) -> Result<LogEnd> {
        let request = call::LogEnd { group: self.group };
        match self.cluster.peers().call(host, request, PEER_TIMEOUT).await {
            Ok(Some(end)) if end.replica == replica && end.certain => Ok(end),
            Ok(Some(end)) if end.replica == replica => {
                let why = format!("the log of node {host} has a torn tail too");
                Err(Error::unavailable(why))
            }
            Ok(_) => {
                let why = format!("node {host} no longer has replica {replica} of the group");
                Err(Error::failed(why))
            }
            Err(error) => {
                let why = format!("node {host} does not respond ({})", error.message);
                Err(Error::unavailable(why))
            }
        }
    }

    /// Appends the entries that another node's log has after the end of this one, up to `end`.
    /// Entries up to `committed` are identical in all logs.
    async fn catch_up_from(
        &self,
        host: NodeId,
        mut last: LogPosition,
        end: LogIndex,
        committed: LogIndex,
    ) -> Result<()> {
        while last.index < end {
            let to = LogIndex(end.0.min(last.index.0.saturating_add(FETCH_WINDOW as u64))).next();
            let fetched = self.fetch_entries(host, last.index, to).await?;
            let same = fetched.get(&last.index).map(|entry| entry.position) == Some(last);
            if !same && last.index > committed {
                let why = format!(
                    "node {host} has no matching entry {} (it was purged, or differs)",
                    last.index
                );
                return Err(Error::failed(why));
            }
            let mut new: Vec<LogEntry> = Vec::new();
            for (index, entry) in fetched.range(last.index.next()..) {
                let before = new.last().map_or(last, |entry| entry.position);
                if *index != before.index.next() || entry.position.term < before.term {
                    break;
                }
                new.push(entry.clone());
            }
            let Some(newest) = new.last().map(|entry| entry.position) else {
                let why = format!("node {host} did not return entry {}", last.index.next());
                return Err(Error::unavailable(why));
            };
            let (send, durable) = oneshot::channel();
            // The result is awaited below.
            let done = Box::new(move |done: std::io::Result<()>| drop(send.send(done)));
            self.wal.append(self.group, new, done)?;
            let stopped = |why: String| Error::unavailable(format!("the log has stopped ({why})"));
            let durable = durable.await.map_err(|e| stopped(e.to_string()))?;
            durable.map_err(|e| stopped(e.to_string()))?;
            last = newest;
        }
        Ok(())
    }
}

fn position((term, leader, index): (u64, u64, LogIndex)) -> LogPosition {
    LogPosition {
        term,
        leader,
        index,
    }
}
