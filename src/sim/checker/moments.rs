//! Pure: decides whether a snapshot shows the trees of all writers at one moment.
//!
//! Each writer changes its own entries, one change at a time. So its tree goes through a known
//! sequence of states, and each state begins at some moment during the change that creates it.

use std::ops::RangeInclusive;

/// A position in the order of all invocations and responses.
pub type Moment = u64;
/// The end of an operation whose outcome is unknown. It may take effect at any time, or never.
pub const NEVER: Moment = Moment::MAX;

/// A state of one writer's tree, with the times of the change that has created it.
pub struct TimedState<T> {
    pub state: T,
    pub invoked: Moment,
    pub completed: Moment,
}

/// Returns the periods in which a writer may have had the state that a snapshot shows.
pub fn periods_of<T>(
    history: &[TimedState<T>],
    is_shown: impl Fn(&T) -> bool,
) -> Vec<RangeInclusive<Moment>> {
    let ends = history.iter().skip(1).map(|next| next.completed);
    let periods = history.iter().zip(ends.chain([NEVER]));
    let shown = periods.filter(|(it, _)| is_shown(&it.state));
    shown.map(|(it, end)| it.invoked..=end).collect()
}

/// Returns whether some moment lies in one period of every list.
pub fn have_common_moment(lists: &[Vec<RangeInclusive<Moment>>]) -> bool {
    // If there is such a moment, the start of some period is one.
    let mut starts = lists.iter().flatten().map(RangeInclusive::start);
    starts.any(|moment| {
        lists
            .iter()
            .all(|list| list.iter().any(|it| it.contains(moment)))
    })
}

#[test]
fn a_snapshot_may_not_show_a_later_change_without_an_earlier_one() {
    let history = |invoked, completed| {
        let timed = |state, invoked, completed| TimedState {
            state,
            invoked,
            completed,
        };
        [timed("old", 0, 0), timed("new", invoked, completed)]
    };
    let is_accepted = |call: RangeInclusive<Moment>, first: &str, second: &str| {
        have_common_moment(&[
            vec![call],
            periods_of(&history(10, 20), |state| *state == first),
            periods_of(&history(30, NEVER), |state| *state == second),
        ])
    };
    assert!(is_accepted(5..=40, "old", "old"));
    assert!(is_accepted(5..=40, "new", "new"));
    assert!(is_accepted(50..=60, "new", "old"));
    assert!(!is_accepted(5..=40, "old", "new"));
    assert!(!is_accepted(21..=40, "old", "old"));
    assert!(!is_accepted(5..=29, "new", "new"));
    assert!(!is_accepted(5..=40, "torn", "old"));
}
