//! Pure: the events that this node has logged and the root group has not stored yet.
//!
//! They were derived from the stored log as it was up to one id, and are valid only as its direct
//! continuation. So they are dropped once another node has continued the log.

use crate::status::events::changes::Facts;
use dfs_proto::{ClusterEvent, EventRecord};
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of pending events. The oldest remain only in the node's own log.
pub(super) const PENDING_MAX: usize = 1_000;
/// A batch ends once it has this many facts, which keeps its log entry small.
const BATCH_FACTS_MAX: usize = 10_000;

/// The pending events, oldest first.
#[derive(Default)]
pub(crate) struct Pending {
    /// Id of the stored event that they follow.
    after: u64,
    records: VecDeque<EventRecord>,
}

impl Pending {
    pub(crate) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.records.clear();
    }

    pub(crate) fn events(&self) -> Vec<ClusterEvent> {
        self.records.iter().map(|it| it.event.clone()).collect()
    }

    /// Drops the events that the log has stored, or all if it has stored others instead. `last` is
    /// the newest stored event with its id.
    pub(crate) fn catch_up(&mut self, last: Option<&(u64, ClusterEvent)>) {
        let id = last.map_or(0, |(id, _)| *id);
        if id == self.after {
            return;
        }
        let stored = usize::try_from(id.saturating_sub(self.after)).unwrap_or(usize::MAX);
        let own = stored.checked_sub(1).and_then(|at| self.records.get(at));
        match own.zip(last) {
            Some((own, (_, last))) if own.event == *last => drop(self.records.drain(..stored)),
            _ => self.records.clear(),
        }
        self.after = id;
    }

    /// Applies the pending events to the stored facts.
    pub(crate) fn apply_to(&self, known: &mut Facts) {
        for (key, fact) in self.records.iter().flat_map(|record| &record.facts) {
            match fact {
                Some(fact) => known.insert(key.clone(), fact.clone()),
                None => known.remove(key),
            };
        }
    }

    /// Appends an event. If there are too many, drops the oldest but keeps its facts.
    pub(crate) fn push(&mut self, record: EventRecord) {
        self.records.push_back(record);
        if self.records.len() > PENDING_MAX
            && let Some(oldest) = self.records.pop_front()
            && let Some(next) = self.records.front_mut()
        {
            let mut facts = BTreeMap::from_iter(oldest.facts);
            facts.extend(std::mem::take(&mut next.facts));
            next.facts = facts.into_iter().collect();
        }
    }

    /// Returns the oldest events, and the id of the stored event that they follow.
    pub(crate) fn batch(&self) -> (u64, Vec<EventRecord>) {
        let mut facts = 0;
        let records = self.records.iter().take_while(|record| {
            let has_space = facts < BATCH_FACTS_MAX;
            facts += record.facts.len();
            has_space
        });
        (self.after, records.cloned().collect())
    }
}
