//! Tests of the checker itself, with handwritten histories and histories generated from valid
//! orders.

use crate::checker::history::{
    Entry, Event, NAMES, ObservedFile, Operation, Outcome, PutCondition, Replace, Response, Tag,
    half_of,
};
use crate::checker::model::Directory;
use crate::checker::search::{Verdict, search_with};
use dfs_core::error::Code;
use proptest::prelude::*;
use std::collections::BTreeMap;

const A: u8 = 0;
const B: u8 = 1;

fn search(events: &[Event]) -> Verdict {
    search_with::<Directory>(events)
}

fn event(op: Operation, invoked: u64, returned: u64, outcome: Outcome) -> Event {
    Event {
        client: 0,
        op,
        invoked,
        returned,
        outcome,
    }
}

fn completed(op: Operation, invoked: u64, returned: u64, response: Response) -> Event {
    event(op, invoked, returned, Outcome::Responded(response))
}

fn put(content: u32, condition: PutCondition) -> Operation {
    Operation::Put {
        name: A,
        content,
        condition,
    }
}

fn wrote(id: u64, version: u64) -> Response {
    Response::Wrote { id, version }
}

fn file(id: u64, version: u64, content: u32) -> Response {
    Response::Entry(Entry::File(ObservedFile {
        id,
        version,
        content,
    }))
}

const FIRST: PutCondition = PutCondition::Matches(Tag { id: 5, version: 1 });
const LIST: Operation = Operation::List { half: 0 };
const GET: Operation = Operation::Get { name: A };
const REMOVE: Operation = Operation::Remove { name: A, tag: None };

fn assert_linearizable(events: &[Event]) {
    assert_eq!(search(events), Verdict::Linearizable);
}

fn assert_not_linearizable(events: &[Event]) {
    let verdict = search(events);
    assert!(
        matches!(verdict, Verdict::NotLinearizable { .. }),
        "{verdict:?}"
    );
}

#[test]
fn a_read_concurrent_with_a_write_sees_either_state() {
    let write = completed(put(1, PutCondition::Absent), 0, 9, wrote(5, 1));
    for seen in [Response::Rejected(Code::NotFound), file(5, 1, 1)] {
        assert_linearizable(&[write.clone(), completed(GET, 1, 8, seen)]);
    }
    // But a later read cannot go back to the old state.
    assert_not_linearizable(&[
        write.clone(),
        completed(GET, 1, 2, file(5, 1, 1)),
        completed(GET, 3, 4, Response::Rejected(Code::NotFound)),
    ]);
    assert_linearizable(&[
        write,
        completed(GET, 1, 2, Response::Rejected(Code::NotFound)),
        completed(GET, 3, 4, file(5, 1, 1)),
    ]);
}

#[test]
fn an_acknowledged_write_may_not_be_lost() {
    assert_not_linearizable(&[
        completed(put(1, PutCondition::Absent), 0, 1, wrote(5, 1)),
        completed(GET, 2, 3, Response::Rejected(Code::NotFound)),
    ]);
}

#[test]
fn a_stale_read_is_detected() {
    assert_not_linearizable(&[
        completed(put(1, PutCondition::Absent), 0, 1, wrote(5, 1)),
        completed(put(2, FIRST), 2, 3, wrote(5, 2)),
        completed(GET, 4, 5, file(5, 1, 1)),
    ]);
}

#[test]
fn an_unknown_write_may_happen_late_or_never_but_not_twice() {
    let unknown = event(put(1, PutCondition::Absent), 0, 0, Outcome::Unknown);
    let none = |from| completed(GET, from, from + 1, Response::Rejected(Code::NotFound));
    let there = |from| completed(GET, from, from + 1, file(5, 1, 1));
    assert_linearizable(&[unknown.clone(), none(2)]);
    assert_linearizable(&[unknown.clone(), none(2), there(4)]);
    assert_not_linearizable(&[unknown.clone(), there(2), none(4)]);
    let removed = completed(REMOVE, 4, 5, Response::Done);
    assert_linearizable(&[unknown.clone(), there(2), removed.clone(), none(6)]);
    assert_not_linearizable(&[unknown, there(2), removed, there(6)]);
}

#[test]
fn a_lost_update_is_detected() {
    assert_not_linearizable(&[
        completed(put(1, PutCondition::Absent), 0, 1, wrote(5, 1)),
        completed(put(2, FIRST), 2, 9, wrote(5, 2)),
        completed(put(3, FIRST), 3, 8, wrote(5, 2)),
    ]);
    // Both found it absent.
    assert_not_linearizable(&[
        completed(put(1, PutCondition::Current), 0, 9, wrote(5, 1)),
        completed(put(2, PutCondition::Current), 1, 8, wrote(6, 1)),
    ]);
}

#[test]
fn a_condition_that_matched_a_recreated_file_is_detected() {
    let history = |response| {
        [
            completed(put(1, PutCondition::Absent), 0, 1, wrote(5, 1)),
            completed(REMOVE, 2, 3, Response::Done),
            completed(put(2, PutCondition::Absent), 4, 5, wrote(6, 1)),
            completed(put(3, FIRST), 6, 7, response),
        ]
    };
    assert_not_linearizable(&history(wrote(6, 2)));
    assert_linearizable(&history(Response::Rejected(Code::Conflict)));
}

#[test]
fn a_rejected_operation_that_took_effect_is_detected() {
    // The response to a put was lost, and its retry was rejected because of its own effect.
    assert_not_linearizable(&[
        completed(
            put(1, PutCondition::Absent),
            0,
            5,
            Response::Rejected(Code::Exists),
        ),
        completed(GET, 6, 7, file(5, 1, 1)),
    ]);
}

#[test]
fn an_operation_reported_as_not_done_must_have_no_effect() {
    assert_not_linearizable(&[
        event(put(1, PutCondition::Absent), 0, 1, Outcome::NotDone),
        completed(GET, 2, 3, file(5, 1, 1)),
    ]);
}

#[test]
fn a_listing_is_one_point_in_time() {
    let rename = Operation::Rename {
        from: A,
        to: B,
        replace: Replace::Never,
    };
    let seen = Entry::File(ObservedFile {
        id: 5,
        version: 1,
        content: 1,
    });
    let history = |names: &[u8]| {
        let names: BTreeMap<u8, Entry> = names.iter().map(|name| (*name, seen)).collect();
        [
            completed(put(1, PutCondition::Absent), 0, 1, wrote(5, 1)),
            completed(rename, 2, 9, Response::Done),
            completed(LIST, 3, 8, Response::Listing(names)),
        ]
    };
    assert_linearizable(&history(&[A]));
    assert_linearizable(&history(&[B]));
    assert_not_linearizable(&history(&[]));
    assert_not_linearizable(&history(&[A, B]));
}

#[test]
fn a_rename_rejected_because_of_its_own_retry_is_detected() {
    let rename = Operation::Rename {
        from: A,
        to: B,
        replace: Replace::Never,
    };
    assert_not_linearizable(&[
        completed(put(1, PutCondition::Absent), 0, 1, wrote(5, 1)),
        completed(rename, 2, 3, Response::Rejected(Code::NotFound)),
    ]);
}

/// One step of a valid order: an operation, and how far its invocation and response lie from its
/// linearization point.
#[derive(Clone, Debug)]
struct GeneratedStep {
    op: Operation,
    before: u64,
    after: u64,
    /// The client never got the response.
    response_lost: bool,
}

fn any_operation() -> impl Strategy<Value = Operation> {
    let name = || 0..NAMES.len() as u8;
    let tag = || (1u64..4, 1u64..3).prop_map(|(id, version)| Tag { id, version });
    let condition = prop_oneof![
        Just(PutCondition::Absent),
        Just(PutCondition::Current),
        tag().prop_map(PutCondition::Matches)
    ];
    let replace = prop_oneof![
        Just(Replace::Never),
        Just(Replace::Posix),
        Just(Replace::Exchange),
        tag().prop_map(Replace::Matching)
    ];
    prop_oneof![
        4 => (name(), condition).prop_map(|(name, condition)| Operation::Put { name, content: 0, condition }),
        2 => name().prop_map(|name| Operation::Get { name }),
        1 => name().prop_map(|name| Operation::Stat { name }),
        1 => name().prop_map(|name| Operation::Versions { name }),
        2 => (name(), prop::option::of(tag())).prop_map(|(name, tag)| Operation::Remove { name, tag }),
        2 => (name(), 1..NAMES.len() as u8, replace).prop_map(|(from, by, replace)| {
            Operation::Rename { from, to: (from + by) % NAMES.len() as u8, replace }
        }),
        1 => (name(), 1u64..4).prop_map(|(name, version)| Operation::Restore { name, version }),
        1 => name().prop_map(|name| Operation::Mkdir { name }),
        1 => name().prop_map(|name| Operation::Rmdir { name }),
        2 => (0..2u8).prop_map(|half| Operation::List { half }),
    ]
}

fn any_steps() -> impl Strategy<Value = Vec<GeneratedStep>> {
    let one = (
        any_operation(),
        0u64..60,
        0u64..60,
        prop::bool::weighted(0.08),
    );
    let one = one.prop_map(|(op, before, after, response_lost)| GeneratedStep {
        op,
        before,
        after,
        response_lost,
    });
    prop::collection::vec(one, 1..40)
}

/// A simple reference directory, written independently of the model under test.
#[derive(Default)]
struct ReferenceDir {
    names: BTreeMap<u8, Option<(u64, Vec<u32>)>>,
    ids: u64,
}

impl ReferenceDir {
    fn entry(&self, name: u8) -> Option<Entry> {
        self.names.get(&name).map(|item| match item {
            None => Entry::Dir,
            Some((id, versions)) => Entry::File(ObservedFile {
                id: *id,
                version: versions.len() as u64,
                content: versions[versions.len() - 1],
            }),
        })
    }

    /// Returns the code with which a condition on this ETag fails.
    fn mismatch(&self, name: u8, tag: Tag) -> Option<Code> {
        match self.entry(name) {
            None => Some(Code::NotFound),
            Some(Entry::File(seen)) if (seen.id, seen.version) == (tag.id, tag.version) => None,
            Some(_) => Some(Code::Conflict),
        }
    }

    fn execute(&mut self, op: Operation) -> Response {
        let rejected = Response::Rejected;
        match op {
            Operation::Put {
                name,
                content,
                condition,
                ..
            } => {
                let failure = match (condition, self.entry(name)) {
                    (PutCondition::Matches(tag), _) => self.mismatch(name, tag),
                    (_, Some(Entry::Dir)) => Some(Code::Conflict),
                    (PutCondition::Absent, Some(_)) => Some(Code::Exists),
                    _ => None,
                };
                if let Some(code) = failure {
                    return rejected(code);
                }
                self.ids += u64::from(self.entry(name).is_none());
                let fresh = Some((self.ids, Vec::new()));
                let file = self.names.entry(name).or_insert(fresh).as_mut().unwrap();
                file.1.push(content);
                Response::Wrote {
                    id: file.0,
                    version: file.1.len() as u64,
                }
            }
            Operation::Get { name } => match self.entry(name) {
                None => rejected(Code::NotFound),
                Some(Entry::Dir) => rejected(Code::Conflict),
                Some(thing) => Response::Entry(thing),
            },
            Operation::Stat { name } => self
                .entry(name)
                .map_or(rejected(Code::NotFound), Response::Entry),
            Operation::Versions { name } => match self.names.get(&name) {
                None => rejected(Code::NotFound),
                Some(None) => rejected(Code::Conflict),
                Some(Some((_, all))) => {
                    let mut all: Vec<_> = (1..).zip(all.iter().copied()).collect();
                    all.reverse();
                    Response::Versions(all)
                }
            },
            Operation::Remove { name, tag } => match self.entry(name) {
                None => rejected(Code::NotFound),
                Some(Entry::Dir) => rejected(Code::Conflict),
                _ if tag.is_some_and(|tag| self.mismatch(name, tag).is_some()) => {
                    rejected(Code::Conflict)
                }
                _ => {
                    self.names.remove(&name);
                    Response::Done
                }
            },
            Operation::Rename { from, to, replace } => {
                let Some(moved) = self.names.get(&from).cloned() else {
                    return rejected(Code::NotFound);
                };
                if let Replace::Matching(tag) = replace
                    && let Some(code) = self.mismatch(to, tag)
                {
                    return rejected(code);
                }
                match (self.names.get(&to).cloned(), replace) {
                    (None, Replace::Exchange) => return rejected(Code::NotFound),
                    (Some(there), Replace::Exchange) => self.names.insert(from, there),
                    (Some(_), Replace::Never) => return rejected(Code::Exists),
                    (Some(there), _) if there.is_none() != moved.is_none() => {
                        return rejected(Code::Conflict);
                    }
                    _ => self.names.remove(&from),
                };
                self.names.insert(to, moved);
                Response::Done
            }
            Operation::Restore { name, version } => match self.names.get_mut(&name) {
                None => rejected(Code::NotFound),
                Some(None) => rejected(Code::Conflict),
                Some(Some((_, all))) => {
                    let at = version as usize - 1;
                    match all.get(at).copied() {
                        None => rejected(Code::NotFound),
                        Some(old) => {
                            all.extend((at + 1 != all.len()).then_some(old));
                            Response::Done
                        }
                    }
                }
            },
            Operation::Mkdir { name } if self.names.contains_key(&name) => rejected(Code::Exists),
            Operation::Mkdir { name } => {
                self.names.insert(name, None);
                Response::Done
            }
            Operation::Rmdir { name } => match self.names.get(&name) {
                None => rejected(Code::NotFound),
                Some(Some(_)) => rejected(Code::Conflict),
                Some(None) => {
                    self.names.remove(&name);
                    Response::Done
                }
            },
            Operation::List { half } => {
                let all = self
                    .names
                    .keys()
                    .copied()
                    .filter(|name| half_of(*name) == half);
                Response::Listing(all.map(|name| (name, self.entry(name).unwrap())).collect())
            }
        }
    }
}

/// Returns the history of a valid order, with each linearization point between invocation and
/// response.
fn history(steps: &[GeneratedStep]) -> Vec<Event> {
    let mut reference = ReferenceDir::default();
    let mut events = Vec::new();
    for (number, steps) in (1u32..).zip(steps) {
        let op = match steps.op {
            Operation::Put {
                name, condition, ..
            } => Operation::Put {
                name,
                condition,
                content: number,
            },
            other => other,
        };
        // Space the linearization points apart, so that no two coincide.
        let moment = 1_000 + u64::from(number) * 20;
        let invoked = moment - steps.before - 1;
        let returned = moment + steps.after + 1;
        let response = reference.execute(op);
        let outcome = if steps.response_lost {
            Outcome::Unknown
        } else {
            Outcome::Responded(response)
        };
        events.push(event(op, invoked, returned, outcome));
    }
    events
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn histories_of_the_reference_directory_are_linearizable(steps in any_steps()) {
        prop_assert_eq!(search(&history(&steps)), Verdict::Linearizable);
    }

    /// Alters one response to one that no state can produce: a wrong content, a wrong version or an
    /// extra name.
    #[test]
    fn an_impossible_response_is_detected(steps in any_steps(), pick in any::<prop::sample::Index>()) {
        let mut events = history(&steps);
        let at = pick.index(events.len());
        let response = match (&events[at].op, &events[at].outcome) {
            (Operation::Put { .. }, Outcome::Responded(Response::Wrote { id, version })) => {
                Response::Wrote { id: *id, version: version + 50 }
            }
            (_, Outcome::Responded(Response::Entry(Entry::File(seen)))) => {
                Response::Entry(Entry::File(ObservedFile { content: 9_999, ..*seen }))
            }
            (Operation::List { half }, Outcome::Responded(Response::Listing(names))) => {
                let seen = ObservedFile { id: 1, version: 1, content: 9_999 };
                let mut names = names.clone();
                names.insert(half * 2, Entry::File(seen));
                Response::Listing(names)
            }
            _ => return Ok(()),
        };
        events[at].outcome = Outcome::Responded(response);
        let impossible = matches!(search(&events), Verdict::NotLinearizable { .. });
        prop_assert!(impossible);
    }

    /// Without concurrency there is only one order. A final listing then reveals a lost mutation,
    /// unless the directory looks the same without it.
    #[test]
    fn a_lost_mutation_is_detected(steps in any_steps(), pick in any::<prop::sample::Index>()) {
        let mut steps = steps;
        for one in &mut steps {
            one.before = 0;
            one.after = 0;
            one.response_lost = false;
        }
        let lost = pick.index(steps.len());
        let mut reference = ReferenceDir::default();
        let full_history = history(&steps);
        let mut state = Directory::default();
        for (at, event) in full_history.iter().enumerate() {
            state = state.step(event.op, &event.outcome).expect("each step fits");
            if at != lost {
                reference.execute(event.op);
            }
        }
        let after = completed(LIST, 1_000_000, 1_000_001, reference.execute(LIST));
        let same = state.step(after.op, &after.outcome).is_some();
        let mut events = full_history;
        events.push(after);
        prop_assert_eq!(search(&events) == Verdict::Linearizable, same);
    }
}
