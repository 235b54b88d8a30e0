//! Invariant: each directory's history is linearizable. No acknowledged operation is lost, undone
//! or applied twice, and listings are exact.

use crate::checker::history::{Event, Outcome};
use crate::checker::{self, Verdict};
use crate::run::Run;

/// A run fails if more than one in this many histories is too large for the checker.
const UNDECIDED_ONE_IN: usize = 10;

/// Checks all histories. Returns the number of undecided directories and of operations with unknown
/// outcome.
pub fn check(run: &mut Run) -> (usize, usize) {
    let (mut undecided, mut unknown) = (0, 0);
    let histories = run.recorder.histories();
    let directories = histories.len();
    for (directory, events) in (0..).zip(histories) {
        let is_unknown = |event: &&Event| event.outcome == Outcome::Unknown;
        unknown += events.iter().filter(is_unknown).count();
        match checker::search(&events) {
            Verdict::Linearizable => {}
            Verdict::Undecided => undecided += 1,
            Verdict::NotLinearizable { longest } => {
                let text = checker::report(directory, &events, &longest);
                run.violations.push(text);
            }
        }
    }
    if undecided > directories.div_ceil(UNDECIDED_ONE_IN) {
        let text = format!("{undecided} of {directories} histories are too large to decide");
        run.violations.push(text);
    }
    (undecided, unknown)
}
