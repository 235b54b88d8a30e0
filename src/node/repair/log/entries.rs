//! Fetches log entries from other nodes, to replace corrupt entries or to extend a torn tail. The
//! parent module has the safety argument.

use crate::repair::log::{FETCH_WINDOW, LogRepair, OtherVoters, PEER_TIMEOUT};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{LogIndex, NodeId};
use dfs_proto::call;
use dfs_store::wal::{CorruptEntry, LogEntry, LogPosition};
use futures::future::try_join_all;
use std::collections::{BTreeMap, BTreeSet};

impl LogRepair {
    /// Repairs corrupt entries from the other voters' logs. Returns the nodes that did not respond.
    pub async fn repair_corrupt_entries(&self, others: &OtherVoters) -> BTreeSet<NodeId> {
        let group = self.group;
        let mut unresponsive = BTreeSet::new();
        for (_, host) in others {
            let corrupt = self.corrupt_entries();
            if corrupt.is_empty() {
                break;
            }
            if let Err(error) = self.repair_from(*host, &corrupt).await {
                tracing::debug!(%group, %host, %error, "cannot fetch entries for log repair");
                unresponsive.insert(*host);
            }
        }
        unresponsive
    }

    /// Repairs entries from one node, last first, because identifying an entry may depend on its
    /// successor.
    async fn repair_from(&self, host: NodeId, corrupt: &[CorruptEntry]) -> Result<()> {
        let group = self.group;
        let mut rest = corrupt;
        while let Some(last) = rest.last() {
            let window = &rest[rest.len() - last_run_len(rest)..];
            let successor = last.index.next();
            let fetched = self
                .fetch_entries(host, window[0].index, successor.next())
                .await?;
            let right = matching_entries(window, self.wal.position(group, successor), &fetched);
            let count = right.len();
            let repairs = right.into_iter().map(|entry| self.wal.repair(group, entry));
            match try_join_all(repairs).await {
                Ok(_) if count > 0 => {
                    tracing::info!(%group, %host, count, "repaired corrupt log entries");
                }
                Ok(_) => {}
                // The node's entry does not match the local record. Another node may have the right
                // one.
                Err(error) if error.code == Code::Conflict => {
                    tracing::error!(
                        %group, %host, %error,
                        "the peer's log entry does not match the local record"
                    );
                }
                Err(error) => return Err(error),
            }
            rest = &rest[..rest.len() - window.len()];
        }
        Ok(())
    }

    /// Returns the entries that a node has in a range.
    pub async fn fetch_entries(
        &self,
        host: NodeId,
        from: LogIndex,
        to: LogIndex,
    ) -> Result<BTreeMap<LogIndex, LogEntry>> {
        let mut fetched = BTreeMap::new();
        let mut at = from;
        while at < to {
            let request = call::Entries {
                group: self.group,
                from: at,
                to,
            };
            let entries = match self.cluster.peers().call(host, request, PEER_TIMEOUT).await {
                Ok(entries) => entries,
                // The entry is corrupt there too, or was purged.
                Err(error) if matches!(error.code, Code::Corrupt | Code::NotFound) => {
                    at = at.next();
                    continue;
                }
                Err(error) => return Err(error),
            };
            let Some(last) = entries.last().map(|(_, _, index, _)| *index) else {
                break;
            };
            if last < at {
                return Err(Error::failed(
                    "the node returned entries that were not requested",
                ));
            }
            at = last.next();
            for (term, leader, index, payload) in entries {
                let position = LogPosition {
                    term,
                    leader,
                    index,
                };
                fetched.insert(index, LogEntry { position, payload });
            }
        }
        Ok(fetched)
    }
}

/// Returns the length of the last run of consecutive corrupt entries, at most [`FETCH_WINDOW`].
fn last_run_len(corrupt: &[CorruptEntry]) -> usize {
    let neighbours = corrupt
        .windows(2)
        .rev()
        .take_while(|pair| pair[0].index.next() == pair[1].index);
    (neighbours.count() + 1)
        .min(FETCH_WINDOW)
        .min(corrupt.len())
}

/// Returns the fetched entries that match the consecutive corrupt entries in `window`. `successor`
/// is the position of the local entry after the window, if known.
fn matching_entries(
    window: &[CorruptEntry],
    successor: Option<LogPosition>,
    fetched: &BTreeMap<LogIndex, LogEntry>,
) -> Vec<LogEntry> {
    let Some(last) = window.last() else {
        return Vec::new();
    };
    let given = |index: LogIndex| fetched.get(&index);
    let peer_successor = given(last.index.next()).map(|entry| entry.position);
    // Whether the entry after the current one is the same in both logs.
    let mut matches = successor.is_some() && successor == peer_successor;
    let mut right = Vec::new();
    for corrupt in window.iter().rev() {
        let entry = given(corrupt.index).filter(|entry| match corrupt.position {
            Some(known) => entry.position == known,
            None => matches,
        });
        matches = entry.is_some();
        right.extend(entry.cloned());
    }
    right
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use dfs_core::types::GroupId;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition {
            term,
            leader: 1,
            index: LogIndex(index),
        }
    }

    fn corrupt_entry(index: u64, known: Option<u64>) -> CorruptEntry {
        CorruptEntry {
            group: GroupId(1),
            index: LogIndex(index),
            position: known.map(|term| at(term, index)),
            location: None,
        }
    }

    fn fetched_entries(entries: &[(u64, u64)]) -> BTreeMap<LogIndex, LogEntry> {
        let entry = |(term, index): &(u64, u64)| LogEntry {
            position: at(*term, *index),
            payload: Bytes::new(),
        };
        let entries = entries.iter().map(entry);
        entries.map(|entry| (entry.position.index, entry)).collect()
    }

    fn matching_indexes(
        window: &[CorruptEntry],
        successor: Option<LogPosition>,
        has: &[(u64, u64)],
    ) -> Vec<u64> {
        let right = matching_entries(window, successor, &fetched_entries(has));
        right.iter().map(|entry| entry.position.index.0).collect()
    }

    #[test]
    fn an_entry_with_a_known_position_must_match_it() {
        let window = [corrupt_entry(4, Some(2))];
        assert_eq!(matching_indexes(&window, None, &[(2, 4)]), [4]);
        assert_eq!(
            matching_indexes(&window, Some(at(3, 5)), &[(3, 4), (3, 5)]),
            [0u64; 0]
        );
    }

    #[test]
    fn an_unknown_position_is_verified_by_the_next_entry() {
        let window = [corrupt_entry(4, None), corrupt_entry(5, None)];
        let has = [(2, 4), (3, 5), (3, 6)];
        assert_eq!(matching_indexes(&window, Some(at(3, 6)), &has), [5, 4]);
        assert_eq!(matching_indexes(&window, Some(at(4, 6)), &has), [0u64; 0]);
        assert_eq!(matching_indexes(&window, None, &has), [0u64; 0]);
        // A gap in the other log breaks the match for the entries before it.
        assert_eq!(
            matching_indexes(&window, Some(at(3, 6)), &[(2, 4), (3, 6)]),
            [0u64; 0]
        );
        let window = [corrupt_entry(4, None), corrupt_entry(5, Some(3))];
        assert_eq!(matching_indexes(&window, None, &has), [5, 4]);
    }

    #[test]
    fn consecutive_entries_are_fetched_together_up_to_the_window() {
        let all = |indexes: &[u64]| -> Vec<CorruptEntry> {
            indexes
                .iter()
                .map(|index| corrupt_entry(*index, None))
                .collect()
        };
        assert_eq!(last_run_len(&all(&[3])), 1);
        assert_eq!(last_run_len(&all(&[1, 3, 4, 5])), 3);
        assert_eq!(
            last_run_len(&all(&(1..100).collect::<Vec<_>>())),
            FETCH_WINDOW
        );
    }
}
