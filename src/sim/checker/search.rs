//! Pure: searches for an order of a history's operations in which each takes effect between its
//! invocation and its response, and the model gives the same responses. This is Wing and Gong's
//! search with Lowe's cache of failed configurations.
//!
//! Two optimizations do not affect the verdict. A read or rejection that matches the state is
//! linearized at once; it changes nothing, so that rules out no order. Operations of unknown
//! outcome are optional and are tried last.

use crate::checker::history::{Event, Outcome};
use std::collections::HashSet;
use std::fmt::Debug;
use std::hash::Hash;

/// Configurations explored before the search gives up.
const NODES_MAX: u64 = 400_000;
/// Most operations in one history.
pub const EVENTS_MAX: usize = 256;

/// The state of a sequential specification. The default is the initial state.
pub trait Model: Clone + Default + Eq + Hash {
    type Op: Copy + Debug;
    type Response: Debug + PartialEq;

    /// Returns the state after an operation, or `None` if it cannot have this outcome here.
    fn after(&self, op: Self::Op, outcome: &Outcome<Self::Response>) -> Option<Self>;

    /// Returns whether an operation is a read or was rejected.
    fn changes_nothing(op: Self::Op, outcome: &Outcome<Self::Response>) -> bool;
}

type EventOf<M> = Event<<M as Model>::Op, <M as Model>::Response>;

/// The result of a search.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    Linearizable,
    /// No valid order exists. Holds the operations of the longest valid prefix found.
    NotLinearizable {
        longest: Vec<usize>,
    },
    /// The search space is too large.
    Undecided,
}

/// A set of operations, by index in the history.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct EventSet([u64; EVENTS_MAX / 64]);

impl EventSet {
    fn contains(&self, at: usize) -> bool {
        self.0[at / 64] >> (at % 64) & 1 == 1
    }

    fn with(mut self, at: usize) -> EventSet {
        self.0[at / 64] |= 1 << (at % 64);
        self
    }
}

struct Search<'a, M: Model> {
    /// In invocation order.
    events: Vec<(usize, &'a EventOf<M>)>,
    dead_ends: HashSet<(EventSet, M)>,
    nodes: u64,
    order: Vec<usize>,
    longest: Vec<usize>,
}

/// Checks one history against a model.
pub fn search_with<M: Model>(events: &[EventOf<M>]) -> Verdict {
    let mut sorted: Vec<(usize, &EventOf<M>)> = (events.iter().enumerate())
        .filter(|(_, event)| event.outcome != Outcome::NotDone)
        .filter(|(_, event)| {
            event.completed_at().is_some() || !M::changes_nothing(event.op, &event.outcome)
        })
        .collect();
    sorted.sort_by_key(|(_, event)| event.invoked);
    if sorted.len() > EVENTS_MAX {
        return Verdict::Undecided;
    }
    let mut search = Search::<M> {
        events: sorted,
        dead_ends: HashSet::new(),
        nodes: 0,
        order: Vec::new(),
        longest: Vec::new(),
    };
    match search.explore(EventSet::default(), M::default()) {
        Some(true) => Verdict::Linearizable,
        Some(false) => Verdict::NotLinearizable {
            longest: search.longest,
        },
        None => Verdict::Undecided,
    }
}

impl<M: Model> Search<'_, M> {
    /// Returns whether all remaining completed operations can be linearized, or `None` if the
    /// search gave up.
    fn explore(&mut self, taken: EventSet, state: M) -> Option<bool> {
        let before = self.order.len();
        let found = self.extend_order(taken, state);
        if found != Some(true) {
            self.order.truncate(before);
        }
        found
    }

    fn extend_order(&mut self, mut taken: EventSet, state: M) -> Option<bool> {
        let mut candidates;
        loop {
            candidates = self.candidates(&taken);
            let read_only = candidates.iter().copied().find(|&at| {
                let event = self.events[at].1;
                // Take only reads and rejections early. A mutation that has no effect now may be
                // needed later.
                event.completed_at().is_some()
                    && M::changes_nothing(event.op, &event.outcome)
                    && state.after(event.op, &event.outcome).as_ref() == Some(&state)
            });
            let Some(at) = read_only else { break };
            taken = taken.with(at);
            self.order.push(self.events[at].0);
        }
        if self.order.len() > self.longest.len() {
            self.longest.clone_from(&self.order);
        }
        let is_completed = |at: &usize| self.events[*at].1.completed_at().is_some();
        if !candidates.iter().any(is_completed) {
            // The candidates always include the completed operation that ends first, so none is
            // left.
            return Some(true);
        }
        if self.dead_ends.contains(&(taken, state.clone())) {
            return Some(false);
        }
        self.nodes += 1;
        if self.nodes > NODES_MAX {
            return None;
        }
        candidates.sort_by_key(|&at| self.events[at].1.completed_at().unwrap_or(u64::MAX));
        for at in candidates {
            let (number, event) = self.events[at];
            let Some(next) = state.after(event.op, &event.outcome) else {
                continue;
            };
            self.order.push(number);
            match self.explore(taken.with(at), next) {
                Some(false) => {}
                found => return found,
            }
            self.order.pop();
        }
        self.dead_ends.insert((taken, state));
        Some(false)
    }

    /// Returns the operations that may come next: those invoked before any remaining operation
    /// completed.
    fn candidates(&self, taken: &EventSet) -> Vec<usize> {
        let left = || (0..self.events.len()).filter(|at| !taken.contains(*at));
        let first_end = left()
            .filter_map(|at| self.events[at].1.completed_at())
            .min()
            .unwrap_or(u64::MAX);
        left()
            .take_while(|&at| self.events[at].1.invoked < first_end)
            .collect()
    }
}
