//! Pure: the event log and the facts that it has reported. Neither is part of the cluster view.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::limits::EVENTS_KEPT;
use crate::read::{get_record, scan_table};
use crate::records::{EVENTS, FACTS, LAST_EVENT_ID, encoded, key, singleton_key};
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_core::types::ChunkHash;
use dfs_proto::{ClusterEvent, EVENT_PAGE_MAX, EventPage, EventQuery, EventRecord, Fact, FactKey};
use dfs_store::KeyspaceRead;
use std::collections::BTreeMap;

impl RootBatch<'_> {
    /// Appends events and updates their facts, provided that the newest event has the id `after`.
    pub(crate) fn append_events(&mut self, after: u64, records: Vec<EventRecord>) -> CommandResult {
        let mut id = last_id(self.view)?;
        if id != after {
            let why = format!("the event log ends at {id}, and not at {after}");
            return reject(Code::Conflict, why, "compare with its newest events");
        }
        for EventRecord { event, facts } in records {
            id += 1;
            self.put(key(EVENTS, id), encoded(&event));
            if id > EVENTS_KEPT {
                self.put(key(EVENTS, id - EVENTS_KEPT), None);
            }
            for (name, fact) in facts {
                // Hashed, because the store limits the length of a key.
                let hash = ChunkHash::of(&codec::encode(&name));
                let row = [&[FACTS][..], &hash.0[..]].concat();
                self.put(row.into(), fact.and_then(|fact| encoded(&(name, fact))));
            }
        }
        self.put(singleton_key(LAST_EVENT_ID), encoded(&id));
        Ok(Ok(RootOutput::Nothing))
    }
}

/// Returns the newest event with its id.
pub fn last_event(view: &dyn KeyspaceRead) -> Result<Option<(u64, ClusterEvent)>> {
    let id = last_id(view)?;
    Ok(get_record(view, &key(EVENTS, id))?.map(|event| (id, event)))
}

/// Returns a page of stored events.
pub fn events(view: &dyn KeyspaceRead, query: EventQuery) -> Result<EventPage> {
    let last = last_id(view)?;
    let after = (query.after).unwrap_or(last.saturating_sub(query.limit.into()));
    let after = after.clamp(last.saturating_sub(EVENTS_KEPT), last);
    let next = last.min(after + u64::from(query.limit.min(EVENT_PAGE_MAX)));
    let mut stored = Vec::new();
    for id in after + 1..=next {
        stored.extend(get_record::<ClusterEvent>(view, &key(EVENTS, id))?.map(|it| (id, it)));
    }
    Ok(EventPage {
        stored,
        next,
        has_more: next < last,
        ..EventPage::default()
    })
}

/// Returns what the stored events have reported about the cluster.
pub fn facts(view: &dyn KeyspaceRead) -> Result<BTreeMap<FactKey, Fact>> {
    let rows: Vec<(FactKey, Fact)> = scan_table(view, FACTS)?;
    Ok(rows.into_iter().collect())
}

pub(crate) fn last_id(view: &dyn KeyspaceRead) -> Result<u64> {
    Ok(get_record(view, &singleton_key(LAST_EVENT_ID))?.unwrap_or(0))
}
