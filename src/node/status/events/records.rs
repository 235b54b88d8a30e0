//! Pure: turns the changes of one round into events. Many changes of one kind become one event.

use crate::status::events::wording::StatusChange;
use dfs_core::text::Escaped;
use dfs_core::types::{Extensions, NodeId, WallTime};
use dfs_proto::{ClusterEvent, EventRecord};

/// More changes with the same code and severity than this are summarized.
const SEPARATE_MAX: usize = 5;
/// A summary names this many subjects.
const NAMED_MAX: usize = 10;
/// Maximum length of a message, in characters. It bounds the size of the stored log.
const MESSAGE_CHARS_MAX: usize = 600;

/// Returns the events for changes that `node` has seen at `time`.
pub(crate) fn records(
    changes: Vec<StatusChange>,
    node: NodeId,
    time: WallTime,
) -> Vec<EventRecord> {
    let mut kinds: Vec<Vec<StatusChange>> = Vec::new();
    for change in changes {
        let kind = (change.severity, &change.code);
        match (kinds.iter()).position(|all| (all[0].severity, &all[0].code) == kind) {
            Some(at) => kinds[at].push(change),
            None => kinds.push(vec![change]),
        }
    }
    let changes = kinds.into_iter().flat_map(|all| {
        if all.len() > SEPARATE_MAX {
            vec![summarize(all)]
        } else {
            all
        }
    });
    let record = |change: StatusChange| EventRecord {
        event: ClusterEvent {
            time,
            node,
            severity: change.severity,
            code: change.code,
            subject: change.subject,
            message: one_line(&change.message),
            extensions: Extensions::default(),
        },
        facts: change.facts,
    };
    changes.map(record).collect()
}

fn summarize(mut all: Vec<StatusChange>) -> StatusChange {
    let first = all.remove(0);
    let subjects = all.iter().take(NAMED_MAX).map(|it| it.subject.as_str());
    let named = subjects.collect::<Vec<_>>().join(", ");
    let rest = if all.len() > NAMED_MAX { ", ..." } else { "" };
    let example = &first.message;
    let more = all.len();
    let message = format!("{example}; likewise {more} more: {named}{rest}");
    let mut facts = first.facts;
    facts.extend(all.into_iter().flat_map(|change| change.facts));
    StatusChange {
        severity: first.severity,
        code: first.code,
        subject: String::new(),
        message,
        facts,
    }
}

/// Shortens a message and escapes its control characters, with which a path could forge log lines.
fn one_line(message: &str) -> String {
    let escaped = Escaped::always(message).to_string();
    escaped.chars().take(MESSAGE_CHARS_MAX).collect()
}
