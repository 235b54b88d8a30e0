//! Pure: gives the nodes their places in the next epoch. Called by the root leader, and by the
//! estimates of what a change would move.
//!
//! # Rules
//! 1. A node keeps its place. If it leaves the ring, the place becomes a vacancy.
//! 2. A node that returns gets its place back, and a successor gets that of its predecessor. No
//!    other node takes the place that a successor is about to get.
//! 3. Any other node takes a vacancy, if there is one. It keeps its own weight and failure domains, or
//!    one rack could hold too much of a chunk.
//! 4. **Only the place of a removed node changes hands for good.** That of a node which may return is
//!    borrowed, and only within its zone and rack. An offline node lends its place too.
//! 5. A node gets a new place only if it gets no other, because that moves fragments between all nodes.

use crate::epoch::{Epoch, Member};
use dfs_core::limits::COPIES_MAX;
use dfs_core::types::{self, NodeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// A ring keeps as many vacancies as it has nodes, which bounds its memory and its walks. A small one
/// keeps this many, so that the fragments of the widest code stay in place.
const VACANCIES_KEPT_MIN: usize = COPIES_MAX;
/// Weights that differ by less than one of this many parts count as equal in the choice of a place.
const WEIGHT_PARTS: u64 = 10;

/// What the next epoch should do with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// It should store chunks.
    Wanted,
    /// It should store chunks, but a node of its rack may have just died. It waits for that place,
    /// unless another one becomes vacant now.
    Waiting,
    /// It is in the ring, and stays there unless a new node borrows its place.
    Offline,
    /// It should store no chunks now, but may do so later.
    Unwanted,
    /// It never returns.
    Removed,
}

/// A node of the cluster, as it is now.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// The node in a place of its own.
    pub member: Member,
    pub standing: Standing,
    /// The removed node that it was started to replace.
    pub predecessor: Option<NodeId>,
}

impl Epoch {
    /// Returns the members of the next epoch, sorted. They are this epoch's if nothing has to change.
    /// A node that is not among the candidates counts as removed.
    pub fn next_members(&self, candidates: &[Candidate]) -> Vec<Member> {
        let mut next = NextEpoch::after(self, candidates);
        let placed = BTreeSet::from_iter(next.members.iter().map(|member| member.node));
        let mut unplaced = Vec::new();
        for candidate in candidates {
            if is_wanted(candidate) && !placed.contains(&candidate.member.node) {
                unplaced.extend(next.claim(candidate));
            }
        }
        for candidate in unplaced {
            next.admit(candidate);
        }
        next.finish()
    }
}

fn is_wanted(candidate: &Candidate) -> bool {
    matches!(candidate.standing, Standing::Wanted | Standing::Waiting)
}

/// The epoch that is being planned.
struct NextEpoch<'a> {
    epoch: types::Epoch,
    members: Vec<Member>,
    candidates: BTreeMap<NodeId, &'a Candidate>,
    /// The nodes that have a successor.
    replaced: BTreeSet<NodeId>,
}

impl<'a> NextEpoch<'a> {
    /// Applies rule 1.
    fn after(current: &Epoch, candidates: &'a [Candidate]) -> NextEpoch<'a> {
        let present = candidates.iter();
        let present = present.filter(|it| it.standing != Standing::Removed);
        let mut next = NextEpoch {
            epoch: current.epoch.next(),
            members: Vec::new(),
            candidates: candidates.iter().map(|it| (it.member.node, it)).collect(),
            replaced: present.filter_map(|it| it.predecessor).collect(),
        };
        for old in current.members.iter().filter(|member| member.weight > 0) {
            let candidate = next.candidates.get(&old.node);
            let stays = |it: &&&Candidate| {
                is_wanted(it) || it.standing == Standing::Offline && old.vacated.is_none()
            };
            next.members.push(match candidate.filter(stays) {
                Some(candidate) => in_place(candidate, old.place, old.lender),
                None => Member {
                    host: candidate.map_or(old.host, |it| it.member.host),
                    vacated: old.vacated.or(Some(next.epoch)),
                    ..old.clone()
                },
            });
        }
        next
    }

    fn standing(&self, node: NodeId) -> Standing {
        let candidate = self.candidates.get(&node);
        candidate.map_or(Standing::Removed, |it| it.standing)
    }

    /// Returns the node that gets a place back if it returns.
    fn claimant(&self, member: &Member) -> Option<NodeId> {
        let mut nodes = member.lender.into_iter().chain([member.node]);
        nodes.find(|node| self.standing(*node) != Standing::Removed)
    }

    /// Applies rule 2. Returns the node that still needs a place: this one, or the borrower of its own.
    fn claim(&mut self, candidate: &'a Candidate) -> Option<&'a Candidate> {
        let is_own = |node| node == candidate.member.node || Some(node) == candidate.predecessor;
        let is_lent = |member: &Member| member.lender.is_some_and(is_own);
        let mut members = self.members.iter();
        let Some(at) = members.position(|member| is_lent(member) || is_own(member.node)) else {
            return Some(candidate);
        };
        let old = &self.members[at];
        let lender = self.claimant(old).filter(|_| !is_lent(old));
        let borrower = self.candidates.get(&old.node).copied();
        self.members[at] = in_place(candidate, old.place, lender);
        borrower.filter(|it| is_wanted(it))
    }

    /// Applies rules 3 to 5.
    fn admit(&mut self, candidate: &Candidate) {
        let new = &candidate.member;
        let rank = |old: &Member| {
            let larger = u64::from(old.weight.max(new.weight));
            (
                old.zone != new.zone,
                old.rack != new.rack,
                u64::from(old.weight.abs_diff(new.weight)) * WEIGHT_PARTS / larger,
                // Taking an older vacancy would pass its spare nodes on to the newer ones.
                Reverse(old.vacated.unwrap_or(self.epoch)),
                self.claimant(old).is_some(),
                old.host != new.host,
            )
        };
        let free =
            (0..self.members.len()).filter(|at| self.may_take(candidate, &self.members[*at]));
        match free.min_by_key(|at| rank(&self.members[*at])) {
            Some(at) => {
                let old = &self.members[at];
                self.members[at] = in_place(candidate, old.place, self.claimant(old));
            }
            None if candidate.standing == Standing::Waiting => {}
            None => self.members.push(new.clone()),
        }
    }

    fn may_take(&self, candidate: &Candidate, old: &Member) -> bool {
        let new = &candidate.member;
        let is_free = match candidate.standing {
            Standing::Waiting => old.vacated == Some(self.epoch),
            _ => old.vacated.is_some() || self.standing(old.node) == Standing::Offline,
        };
        let mut nodes = old.lender.into_iter().chain([old.node]);
        is_free
            && !nodes.any(|node| self.replaced.contains(&node))
            && (self.claimant(old).is_none() || old.zone == new.zone && old.rack == new.rack)
    }

    /// Drops the oldest vacancies beyond the limit, and names each host by its first member.
    fn finish(self) -> Vec<Member> {
        let mut members = self.members;
        let nodes = members.iter().filter(|it| it.vacated.is_none()).count();
        members.sort_by_key(|member| (member.vacated.is_some(), Reverse(member.vacated)));
        members.truncate(nodes + nodes.max(VACANCIES_KEPT_MIN));
        members.sort_by_key(|member| member.node);
        let mut first_on = BTreeMap::new();
        for member in &mut members {
            member.host = *first_on.entry(member.host).or_insert(member.node);
        }
        members
    }
}

fn in_place(candidate: &Candidate, place: NodeId, lender: Option<NodeId>) -> Member {
    Member {
        place,
        lender,
        ..candidate.member.clone()
    }
}
