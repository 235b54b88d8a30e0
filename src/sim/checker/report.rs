//! Pure: formats a non-linearizable history for people to read. Called at the end of a run.

use crate::checker::history::{Event, Outcome};
use std::fmt::{Debug, Write};

/// Lists all operations in invocation order. `+` marks those in the longest valid order. The first
/// operation without that mark is usually the culprit.
pub fn report<O: Debug, R: Debug>(what: &str, events: &[Event<O, R>], longest: &[usize]) -> String {
    let mut lines: Vec<(u64, usize)> = (events.iter().enumerate())
        .map(|(at, event)| (event.invoked, at))
        .collect();
    lines.sort_unstable();
    let mut text = format!("{what} is not linearizable:\n");
    for (_, at) in lines {
        let event = &events[at];
        let place = longest.iter().position(|taken| *taken == at);
        let mark = match (place, &event.outcome) {
            (Some(place), _) => format!("+{place}"),
            (None, Outcome::Responded(_)) => "-".to_owned(),
            (None, _) => String::new(),
        };
        let end = event
            .completed_at()
            .map_or("...".to_owned(), |end| end.to_string());
        // Writing to a string cannot fail.
        let _ = writeln!(
            text,
            "{mark:>4} {:>6}..{end:<6} client {}: {:?} => {:?}",
            event.invoked, event.client, event.op, event.outcome
        );
    }
    text
}
