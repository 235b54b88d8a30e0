//! Pure: puts the changes of the shards of a watched tree in one order, and decides which shards to
//! follow. Its driver sends the [`Question`]s and passes the answers back.
//!
//! The items of one shard are delivered in order. The first undelivered one, the **head**, waits
//! for other shards only in these cases:
//!
//! 1. A merge waits until the child has been read to its last revision.
//! 2. A change that takes child shards away waits until they, and their descendants, have been read
//!    to their reattachment. Shards that it brings are followed from their reattachment on.
//! 3. A half of a cross-shard rename waits until the other half is a head too, and both become one
//!    event.
//! 4. An entry that arrives from outside the scope waits until all other shards have caught up. So
//!    does the end of the watch.
//!
//! Renames in opposite directions can wait for each other, and the other half may precede the
//! cursor. So while a head waits, a **round** has every idle shard catch up. If nothing can be
//! delivered even then, one half is delivered alone, the source before its target.

use crate::watch::cursor::Cursor;
use crate::watch::event::{WatchEvent, join_halves};
use crate::watch::messages::{Boundary, Item, Pairing, Point, Position, Role, WatchQuery};
use crate::watch::question::{Answer, Purpose, Question};
use dfs_core::error::{Error, Reason, Result, WatchEnd};
use dfs_core::types::{ClusterId, FileId, GroupId, Revision, TxnId};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The state of one watch. It buffers at most two pages for each shard.
#[derive(Debug)]
pub struct Sequencer {
    cluster: ClusterId,
    streams: BTreeMap<GroupId, Stream>,
    /// Where the shards start that a head brings into the scope.
    starts: BTreeMap<(GroupId, TxnId), Position>,
    /// The renames of which one half has been delivered alone.
    unpaired: BTreeSet<(TxnId, FileId)>,
    round: Round,
}

/// The undelivered changes of one shard.
#[derive(Debug)]
struct Stream {
    queue: VecDeque<Item>,
    /// The queue has all undelivered items up to this revision.
    fetched: Revision,
    /// The shard is destroyed. That is harmless if it was merged and nothing is left to read.
    is_gone: bool,
}

#[derive(Debug, Default)]
struct Round {
    number: u64,
    /// What had been fetched at its start. It says nothing about later heads.
    covers: BTreeMap<GroupId, Revision>,
    caught_up: BTreeSet<GroupId>,
}

/// The delivery of one head, or of both halves of a rename.
#[derive(Debug, Default)]
struct Step {
    heads: Vec<GroupId>,
    leaves: BTreeSet<GroupId>,
    joins: BTreeMap<GroupId, Revision>,
}

enum State {
    /// There is no head.
    Idle,
    Ready(Step),
    /// The head needs these positions.
    Asking(Vec<Question>),
    /// The head waits for other shards.
    Blocked,
}

impl Stream {
    fn at(fetched: Revision) -> Stream {
        Stream {
            queue: VecDeque::new(),
            fetched,
            is_gone: false,
        }
    }

    /// Returns the revision up to which everything has been delivered.
    fn delivered(&self) -> Revision {
        let before = |head: &Item| Revision(head.revision.0.saturating_sub(1));
        self.queue.front().map_or(self.fetched, before)
    }
}

fn ended(why: WatchEnd) -> Error {
    Reason::Watch(why).into()
}

fn is_gone(error: &Error) -> bool {
    error.is(Reason::Watch(WatchEnd::ShardGone))
}

impl Sequencer {
    /// Starts at a cursor that is known to have exactly the shards of the scope.
    pub fn new(cluster: ClusterId, cursor: &Cursor) -> Sequencer {
        let shards = cursor.revisions().iter();
        Sequencer {
            cluster,
            streams: shards.map(|(id, at)| (*id, Stream::at(*at))).collect(),
            starts: BTreeMap::new(),
            unpaired: BTreeSet::new(),
            round: Round::default(),
        }
    }

    /// Starts at a user's cursor. `positions` has the response of each of its shards about the
    /// cursor's revision. Shards outside the scope are dropped.
    ///
    /// # Errors
    /// `history_gone` if a shard of the scope is missing; the error of such a shard.
    pub fn resume(
        cluster: ClusterId,
        cursor: &Cursor,
        mut positions: BTreeMap<GroupId, Result<Position>>,
    ) -> Result<Sequencer> {
        let is_owner = |it: &Result<Position>| it.as_ref().is_ok_and(|it| it.role == Role::Owner);
        let Some((&owner, _)) = positions.iter().find(|(_, found)| is_owner(found)) else {
            let error = positions.into_values().find_map(Result::err);
            return Err(error.unwrap_or_else(|| ended(WatchEnd::Foreign)));
        };
        let mut pending = vec![owner];
        let mut needed = BTreeMap::new();
        while let Some(shard) = pending.pop() {
            let found = positions.remove(&shard).zip(cursor.revisions().get(&shard));
            let (position, revision) = found.ok_or_else(|| ended(WatchEnd::Incomplete))?;
            match position {
                Ok(it) if shard == owner || it.role == Role::Inner => pending.extend(it.children),
                Ok(_) => return Err(ended(WatchEnd::Foreign)),
                Err(error) if is_gone(&error) => {}
                Err(error) => return Err(error),
            }
            needed.insert(shard, *revision);
        }
        Ok(Sequencer::new(cluster, &Cursor::new(cluster, needed)))
    }

    /// Returns the cursor after the events that have been delivered.
    pub fn cursor(&self) -> Cursor {
        let shards = self.streams.iter();
        let revisions = shards.map(|(shard, stream)| (*shard, stream.delivered()));
        Cursor::new(self.cluster, revisions.collect())
    }

    /// Returns whether a shard has entries of the scope at the present cursor.
    pub fn follows(&self, shard: GroupId) -> bool {
        self.streams.contains_key(&shard)
    }

    /// Returns the next event; `None` if some of the [`questions`](Self::questions) must be
    /// answered first.
    ///
    /// # Errors
    /// Why the watch has ended. Every later call fails in the same way.
    pub fn next_event(&mut self) -> Result<Option<WatchEvent>> {
        while let Some(step) = self.next_step()? {
            if let Some(event) = self.deliver(step) {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// Returns all that is needed now, including what has been asked already.
    pub fn questions(&self) -> Vec<Question> {
        let mut questions = Vec::new();
        let mut idle = Vec::new();
        let mut is_blocked = false;
        for &shard in self.streams.keys() {
            match self.state(shard) {
                State::Idle => idle.push(shard),
                State::Asking(more) => questions.extend(more),
                State::Blocked => is_blocked = true,
                State::Ready(_) => {}
            }
        }
        for shard in idle {
            let ask = |purpose| Question { shard, purpose };
            questions.push(ask(Purpose::Poll));
            if is_blocked && !self.round.caught_up.contains(&shard) {
                questions.push(ask(Purpose::CatchUp(self.round.number)));
            }
        }
        questions
    }

    /// Returns the query for a question. A poll waits for up to `wait_ms`.
    pub fn query(&self, question: Question, wait_ms: u32) -> WatchQuery {
        let stream = self.streams.get(&question.shard);
        let after = stream.map_or(Revision(0), |stream| stream.fetched);
        match question.purpose {
            Purpose::Poll => WatchQuery::Poll { after, wait_ms },
            Purpose::CatchUp(_) => WatchQuery::CatchUp { after },
            Purpose::Position(point) => WatchQuery::Position(point),
        }
    }

    /// Takes the answer to a question. One that is no longer needed is ignored.
    ///
    /// # Errors
    /// The shard's error, if the watch cannot do without the answer. The question is then still
    /// open.
    pub fn answer(&mut self, question: Question, answer: Result<Answer>) -> Result<()> {
        let Question { shard, purpose } = question;
        if let Purpose::Position(point) = purpose {
            return match (point, answer?) {
                (Point::Reattachment(txn), Answer::Position(start)) => {
                    self.starts.insert((shard, txn), start);
                    Ok(())
                }
                (Point::Merge { .. }, Answer::Position(start)) => {
                    self.streams = [(shard, Stream::at(start.revision))].into();
                    Ok(())
                }
                _ => Err(Error::failed("unexpected response about a position")),
            };
        }
        let Some(stream) = self.streams.get_mut(&shard) else {
            return Ok(());
        };
        let page = match answer {
            Ok(Answer::Changes(page)) => page,
            Ok(Answer::Position(_)) => return Err(Error::failed("unexpected response to a poll")),
            Err(error) if is_gone(&error) => {
                stream.is_gone = true;
                return Ok(());
            }
            Err(error) => return Err(error),
        };
        // A poll and a catch-up may overlap.
        if page.after <= stream.fetched {
            let known = stream.fetched;
            let new = page.items.into_iter().filter(|it| it.revision > known);
            stream.queue.extend(new);
            stream.fetched = known.max(page.upto);
            if page.is_complete && purpose == Purpose::CatchUp(self.round.number) {
                self.round.caught_up.insert(shard);
            }
        }
        Ok(())
    }

    fn head(&self, shard: GroupId) -> Option<&Item> {
        self.streams.get(&shard)?.queue.front()
    }

    fn state(&self, shard: GroupId) -> State {
        let Some(head) = self.head(shard) else {
            return if self.streams[&shard].is_gone {
                State::Blocked
            } else {
                State::Idle
            };
        };
        match head.boundary {
            // A shard that is merged has no children.
            Some(Boundary::Detached { parent, root }) if self.streams.len() == 1 => {
                let purpose = Purpose::Position(Point::Merge { child: shard, root });
                let shard = parent;
                return State::Asking(vec![Question { shard, purpose }]);
            }
            Some(Boundary::Merged { shard: child, last }) => {
                let child = self.streams.get(&child);
                if child.is_some_and(|child| child.delivered() < last) {
                    return State::Blocked;
                }
            }
            Some(Boundary::Split { .. }) | None => {}
            Some(_) => return State::Blocked,
        }
        match (head.pairing, head.pair()) {
            (None, _) => self.plan(vec![shard]),
            (_, Some(pair)) if self.unpaired.contains(&pair) => self.plan(vec![shard]),
            (_, Some(pair)) => {
                let has_half = |other: &GroupId| {
                    *other != shard && self.head(*other).and_then(Item::pair) == Some(pair)
                };
                let other = self.streams.keys().copied().find(has_half);
                other.map_or(State::Blocked, |other| self.plan(vec![shard, other]))
            }
            (Some(_), None) => State::Blocked,
        }
    }

    /// Works out which shards leave and join the scope with these heads (rule 2).
    fn plan(&self, heads: Vec<GroupId>) -> State {
        let items = || heads.iter().filter_map(|shard| self.head(*shard));
        let txn = items().find_map(|item| item.txn).unwrap_or_default();
        let mut step = Step::default();
        let mut pending: Vec<GroupId> = items().flat_map(|it| it.leaves.clone()).collect();
        while let Some(shard) = pending.pop() {
            let head = self.head(shard).filter(|head| head.txn == Some(txn));
            let Some(Boundary::Reattached { children }) = head.and_then(|it| it.boundary.as_ref())
            else {
                return State::Blocked;
            };
            if step.leaves.insert(shard) {
                pending.extend(children);
            }
        }
        let mut questions = Vec::new();
        pending.extend(items().flat_map(|it| it.joins.clone()));
        while let Some(shard) = pending.pop() {
            if self.streams.contains_key(&shard) && !step.leaves.contains(&shard) {
                return State::Blocked;
            }
            let Some(start) = self.starts.get(&(shard, txn)) else {
                let purpose = Purpose::Position(Point::Reattachment(txn));
                questions.push(Question { shard, purpose });
                continue;
            };
            if step.joins.insert(shard, start.revision).is_none() {
                pending.extend(&start.children);
            }
        }
        if questions.is_empty() {
            State::Ready(Step { heads, ..step })
        } else {
            State::Asking(questions)
        }
    }

    fn next_step(&mut self) -> Result<Option<Step>> {
        let mut blocked = Vec::new();
        let mut idle = Vec::new();
        let mut is_asking = false;
        for &shard in self.streams.keys() {
            match self.state(shard) {
                State::Ready(step) => return Ok(Some(step)),
                State::Blocked => blocked.push(shard),
                State::Idle => idle.push(shard),
                State::Asking(_) => is_asking = true,
            }
        }
        if blocked.is_empty() || is_asking || !self.has_caught_up(&blocked, &idle) {
            return Ok(None);
        }
        self.unblock(&blocked)?;
        self.next_step()
    }

    /// Returns whether the idle shards have nothing from before the blocked heads. Starts a round
    /// if the present one cannot show that.
    fn has_caught_up(&mut self, blocked: &[GroupId], idle: &[GroupId]) -> bool {
        let round = &self.round;
        let is_covered = |shard: &GroupId| {
            let head = self.head(*shard).map_or(Revision(0), |head| head.revision);
            round.covers.get(shard).is_some_and(|upto| head <= *upto)
        };
        let is_complete = idle.iter().all(|shard| round.caught_up.contains(shard));
        if idle.is_empty() || is_complete && blocked.iter().all(is_covered) {
            return true;
        }
        if is_complete || !blocked.iter().any(is_covered) {
            let shards = self.streams.iter();
            self.round = Round {
                number: round.number + 1,
                covers: shards.map(|(shard, it)| (*shard, it.fetched)).collect(),
                caught_up: BTreeSet::new(),
            };
        }
        false
    }

    /// Lets one rename stop waiting, when waiting cannot help any head.
    ///
    /// # Errors
    /// Why the watch ends, if no head is such a rename.
    fn unblock(&mut self, blocked: &[GroupId]) -> Result<()> {
        let heads = || (blocked.iter()).filter_map(|shard| Some((*shard, self.head(*shard)?)));
        let renames = || {
            heads().filter(|(shard, head)| {
                head.pairing.is_some() && !matches!(self.plan(vec![*shard]), State::Blocked)
            })
        };
        let is_source = |item: &Item| matches!(item.pairing, Some(Pairing::Source(_)));
        let has_source = renames().any(|(_, head)| is_source(head));
        let may_follow_source = |shard: GroupId, head: &Item| {
            let others = self.streams.iter().filter(|(other, _)| **other != shard);
            let mut queued = others.flat_map(|(_, stream)| &stream.queue);
            head.pair().is_some()
                && !is_source(head)
                && (has_source || queued.any(|item| item.pair() == head.pair()))
        };
        let rank = |&(shard, it): &(GroupId, &Item)| (may_follow_source(shard, it), it.time);
        let mut first = renames().min_by_key(rank);
        if first.is_some_and(|(_, it)| matches!(it.pairing, Some(Pairing::Target(_)))) {
            // Its source may be behind half of an exchange, which has no right order. The queues need
            // not show that: the source may be in a later page, or in a shard that is split off later.
            // But a source that they do not show may also precede the cursor.
            let is_cycle = first.is_some_and(|(shard, it)| may_follow_source(shard, it));
            let is_exchange = |it: &Item| matches!(it.pairing, Some(Pairing::Exchange(_)));
            let exchanges = renames()
                .filter(|(_, head)| is_exchange(head) && (is_cycle || !self.would_overtake(head)));
            first = exchanges.min_by_key(rank).or(first);
        }
        let Some((shard, pair)) = first.map(|(shard, head)| (shard, head.pair())) else {
            let end = heads().find_map(|(_, head)| match head.boundary {
                Some(Boundary::Ended(why)) => Some(why),
                Some(Boundary::Detached { .. }) => Some(WatchEnd::Removed),
                _ => None,
            });
            let is_gone = self.streams.values().any(|stream| stream.is_gone);
            let gone = is_gone.then_some(WatchEnd::ShardGone);
            return Err(ended(gone.or(end).unwrap_or(WatchEnd::Unordered)));
        };
        self.unpaired.extend(pair);
        let stream = self.streams.get_mut(&shard);
        if let Some(head) = stream.and_then(|stream| stream.queue.front_mut()) {
            head.pairing = None;
        }
        Ok(())
    }

    /// Returns whether an earlier change of the entry that a half moves is still queued. The clocks
    /// decide, because the other half may be in a shard that is not followed yet.
    fn would_overtake(&self, half: &Item) -> bool {
        let id = |item: &Item| item.change.as_ref().map(|change| change.id);
        let mut queued = self.streams.values().flat_map(|stream| &stream.queue);
        queued.any(|it| id(it) == id(half) && it.txn != half.txn && it.time < half.time)
    }

    fn deliver(&mut self, step: Step) -> Option<WatchEvent> {
        let mut items = Vec::with_capacity(step.heads.len());
        for shard in step.heads {
            let item = self.streams.get_mut(&shard)?.queue.pop_front()?;
            match item.boundary {
                Some(Boundary::Split {
                    shard: child,
                    takes_over,
                }) => {
                    self.streams.insert(child, Stream::at(item.revision));
                    if takes_over {
                        self.streams.remove(&shard);
                    }
                }
                Some(Boundary::Merged { shard: child, .. }) => drop(self.streams.remove(&child)),
                _ => {}
            }
            if let Some(pair) = item.pair() {
                self.unpaired.remove(&pair);
            }
            items.push(item);
        }
        let (time, txn) = items.first().map(|item| (item.time, item.txn))?;
        for shard in step.leaves {
            self.streams.remove(&shard);
        }
        for (shard, start) in step.joins {
            self.starts.remove(&(shard, txn.unwrap_or_default()));
            self.round.caught_up.remove(&shard);
            self.streams.insert(shard, Stream::at(start));
        }
        let changes = items.into_iter().filter_map(|item| item.change);
        let change = changes.reduce(join_halves)?;
        Some(WatchEvent {
            cursor: self.cursor(),
            path: change.path,
            id: change.id,
            kind: change.kind,
            author: change.author,
            object: change.object,
            time,
            txn,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::watch::EntryChange;
    use crate::watch::EventKind;
    use dfs_core::types::{DfsPath, Timestamp};

    fn change(file: u64) -> Item {
        Item {
            revision: Revision(1),
            time: Default::default(),
            txn: None,
            change: Some(EntryChange {
                author: dfs_core::types::Uid(7),
                object: Default::default(),
                path: DfsPath::root(),
                id: FileId(file),
                kind: EventKind::Attrs,
            }),
            pairing: None,
            leaves: Vec::new(),
            joins: Vec::new(),
            boundary: None,
        }
    }

    fn half(file: u64, pairing: fn(FileId) -> Pairing) -> Item {
        Item {
            time: Timestamp::default().plus_ms(1),
            txn: Some(TxnId(file)),
            pairing: Some(pairing(FileId(file))),
            ..change(file)
        }
    }

    /// Returns the file whose half goes alone when the heads of all queues are blocked.
    fn first_alone(queues: Vec<Vec<Item>>) -> FileId {
        let shards: Vec<GroupId> = (1..).map(GroupId).take(queues.len()).collect();
        let cluster = ClusterId([7; 16]);
        let revisions = shards.iter().map(|it| (*it, Revision(0))).collect();
        let mut sequencer = Sequencer::new(cluster, &Cursor::new(cluster, revisions));
        for (stream, queue) in sequencer.streams.values_mut().zip(queues) {
            stream.queue = queue.into();
        }
        sequencer.unblock(&shards).unwrap();
        assert_eq!(sequencer.unpaired.len(), 1);
        sequencer.unpaired.first().unwrap().1
    }

    #[test]
    fn an_exchange_breaks_a_cycle_before_a_target_overtakes_its_source() {
        let queues = vec![
            vec![half(1, Pairing::Target), half(2, Pairing::Exchange)],
            vec![half(2, Pairing::Exchange), half(1, Pairing::Source)],
            // Their sources have not been fetched.
            vec![half(3, Pairing::Target), half(4, Pairing::Target)],
        ];
        assert_eq!(first_alone(queues), FileId(2));
    }

    #[test]
    fn a_target_whose_source_precedes_the_cursor_lets_no_exchange_overtake_a_change() {
        let queues = vec![
            vec![half(1, Pairing::Target), change(2)],
            vec![half(2, Pairing::Exchange)],
        ];
        assert_eq!(first_alone(queues), FileId(1));
    }
}
