//! Tests the event log.

use super::*;
use crate::limits::EVENTS_KEPT;
use dfs_core::codec::golden;
use dfs_proto::{ClusterEvent, EventQuery, EventRecord, EventSeverity, Fact, FactKey};

fn record(facts: Vec<(FactKey, Option<Fact>)>) -> EventRecord {
    let event = ClusterEvent {
        time: WallTime(1_700_000_000_000),
        node: NodeId(1),
        severity: EventSeverity::Warning,
        code: "node_down".into(),
        subject: "node 3".into(),
        message: "node 3 is down".into(),
        extensions: Extensions::default(),
    };
    EventRecord { event, facts }
}

fn append(after: u64, records: Vec<EventRecord>) -> RootCommand {
    RootCommand::AppendEvents { after, records }
}

#[test]
fn a_repeated_append_stores_nothing_and_no_append_changes_the_view() {
    let mut records = Records::bootstrapped();
    let version = records.version();
    let key = FactKey::Leader(GroupId(1));
    let first = append(0, vec![record(vec![(key.clone(), Some(Fact::Term(2)))])]);
    records.apply_now(first.clone()).unwrap();
    assert_eq!(records.apply_now(first).unwrap_err().code, Code::Conflict);
    assert_eq!(last_event(&records).unwrap().unwrap().0, 1);
    assert_eq!(facts(&records).unwrap()[&key], Fact::Term(2));

    let second = append(1, vec![record(vec![(key, None)])]);
    records.apply_now(second).unwrap();
    assert!(facts(&records).unwrap().is_empty());
    assert_eq!(records.version(), version);
}

#[test]
fn the_newest_events_are_kept_and_read_in_pages() {
    let mut records = Records::bootstrapped();
    let rows = records.0.len() as u64;
    let last = EVENTS_KEPT + 5;
    let all = vec![record(Vec::new()); last as usize];
    records.apply_now(append(0, all)).unwrap();
    assert_eq!(records.0.len() as u64, rows + EVENTS_KEPT + 1);
    let page = |after, limit| {
        let page = crate::events(&records, EventQuery { after, limit }).unwrap();
        let first = page.stored.first().map(|(id, _)| *id);
        (first, page.next, page.has_more)
    };
    assert_eq!(page(None, 2), (Some(last - 1), last, false));
    assert_eq!(page(None, 0), (None, last, false));
    assert_eq!(page(None, u32::MAX), (Some(6), 1_005, true));
    assert_eq!(page(Some(0), 3), (Some(6), 8, true));
    assert_eq!(page(Some(u64::MAX), 3), (None, last, false));
}

#[test]
fn event_encoding_is_stable() {
    let code = "node_down".into();
    let subject = "node 3".into();
    let severity = EventSeverity::Critical;
    let since = WallTime(5);
    let check = Fact::Check { severity, since };
    let version = Fact::Version("0.19.0".into());
    let facts = vec![
        (FactKey::Check { code, subject }, Some(check)),
        (FactKey::Leader(GroupId(4)), Some(Fact::Term(7))),
        (FactKey::Member(NodeId(3)), Some(version)),
        (FactKey::Member(NodeId(2)), None),
    ];
    golden::value("root-events", &append(9, vec![record(facts)]));
}
