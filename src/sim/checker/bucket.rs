//! Pure: the operations on the keys of a bucket, and their sequential model. The object workload
//! records them. A bucket has one history, because renames and conflicts connect its keys.
//!
//! The model has no directories. So whatever the cluster does with implicit ones, such as pruning or
//! replacing them, must not show in any key.

use crate::checker::history::{ContentId, Event, Outcome};
use crate::checker::search::Model;
use std::collections::BTreeMap;

/// A key; that of a marker ends in `/`.
pub type Key = &'static str;
/// One operation in the history of a bucket.
pub type KeyEvent = Event<KeyOp, Reply>;
/// The content of every marker.
pub const MARKER: ContentId = ContentId::MAX;

/// What must hold for the current version of a key. Each write has a content of its own, which
/// stands for both of its ETags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Any,
    Absent,
    Exists,
    Is(ContentId),
    IsNot(ContentId),
}

/// An operation on a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOp {
    /// A put, a copy, or the completion of a multipart upload.
    Put(Key, ContentId, Condition),
    Delete(Key, Condition),
    DeleteVersion(Key, ContentId),
    /// Succeeds whether or not there is one.
    DeleteMarker(Key),
    /// The source and the target, each with its condition.
    Rename((Key, Condition), (Key, Condition)),
    /// Also what a scan shows of one key.
    Get(Key),
    Versions(Key),
    /// A scan shows this common prefix.
    CommonPrefix(Key),
}

/// The response to a [`KeyOp`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The change was made.
    Done,
    /// There is no such key or version.
    Missing,
    ConditionFailed,
    /// A tree cannot hold the key beside another one.
    Conflict,
    Current(ContentId),
    /// Oldest first.
    Versions(Vec<ContentId>),
    /// A key starts with the common prefix.
    Found,
}

/// The state of a bucket: the versions of each key, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Bucket(BTreeMap<Key, Vec<ContentId>>);

/// Returns whether `key` needs a directory where `object` needs a file.
pub fn is_below(key: &str, object: &str) -> bool {
    (key.strip_prefix(object)).is_some_and(|rest| rest.starts_with('/'))
}

impl Bucket {
    fn versions(&self, key: Key) -> &[ContentId] {
        self.0.get(key).map_or(&[], Vec::as_slice)
    }

    fn holds(&self, key: Key, condition: Condition) -> bool {
        let current = self.versions(key).last().copied();
        match condition {
            Condition::Any => true,
            Condition::Absent => current.is_none(),
            Condition::Exists => current.is_some(),
            Condition::Is(content) => current == Some(content),
            Condition::IsNot(content) => current != Some(content),
        }
    }

    fn conflicts(&self, key: Key) -> bool {
        (self.0.keys()).any(|other| is_below(key, other) || is_below(other, key))
    }

    fn with(&self, key: Key, versions: Vec<ContentId>) -> Bucket {
        let mut next = self.clone();
        if versions.is_empty() {
            next.0.remove(key)
        } else {
            next.0.insert(key, versions)
        };
        next
    }

    /// Returns the state after a change, unless it is rejected.
    fn apply(&self, op: KeyOp) -> Option<Bucket> {
        let rejections = [Reply::Missing, Reply::ConditionFailed, Reply::Conflict];
        if rejections.iter().any(|reply| self.justifies(op, reply)) {
            return None;
        }
        Some(match op {
            KeyOp::Put(key, MARKER, _) => self.with(key, vec![MARKER]),
            KeyOp::Put(key, content, _) => {
                self.with(key, [self.versions(key), &[content]].concat())
            }
            KeyOp::Delete(key, _) | KeyOp::DeleteMarker(key) => self.with(key, Vec::new()),
            KeyOp::DeleteVersion(key, content) => {
                let others = self.versions(key).iter().filter(|it| **it != content);
                self.with(key, others.copied().collect())
            }
            KeyOp::Rename((from, _), (to, _)) => {
                let moved = self.versions(from).to_vec();
                self.with(from, Vec::new()).with(to, moved)
            }
            KeyOp::Get(_) | KeyOp::Versions(_) | KeyOp::CommonPrefix(_) => return None,
        })
    }

    /// Returns whether this state justifies a rejection, or the result of a read.
    fn justifies(&self, op: KeyOp, reply: &Reply) -> bool {
        use KeyOp as O;
        match (op, reply) {
            (
                O::Get(key) | O::Versions(key) | O::Delete(key, _) | O::Rename((key, _), _),
                Reply::Missing,
            ) => self.holds(key, Condition::Absent),
            (O::DeleteVersion(key, content), Reply::Missing) => {
                !self.versions(key).contains(&content)
            }
            (O::Put(key, _, condition) | O::Delete(key, condition), Reply::ConditionFailed) => {
                !self.holds(key, condition)
            }
            (O::Rename((from, source), (to, target)), Reply::ConditionFailed) => {
                !self.holds(from, source) || !self.holds(to, target)
            }
            (O::Put(key, ..) | O::Rename(_, (key, _)), Reply::Conflict) => self.conflicts(key),
            (O::Get(key), Reply::Current(content)) => self.holds(key, Condition::Is(*content)),
            (O::Versions(key), Reply::Versions(seen)) => self.versions(key) == seen.as_slice(),
            (O::CommonPrefix(prefix), Reply::Found) => {
                self.0.keys().any(|key| key.starts_with(prefix))
            }
            _ => false,
        }
    }
}

impl Model for Bucket {
    type Op = KeyOp;
    type Response = Reply;

    fn after(&self, op: KeyOp, outcome: &Outcome<Reply>) -> Option<Bucket> {
        match outcome {
            Outcome::Responded(Reply::Done) | Outcome::Unknown => self.apply(op),
            Outcome::Responded(reply) => self.justifies(op, reply).then(|| self.clone()),
            Outcome::NotDone => None,
        }
    }

    /// A read is recorded only with its response.
    fn changes_nothing(_: KeyOp, outcome: &Outcome<Reply>) -> bool {
        matches!(outcome, Outcome::Responded(reply) if *reply != Reply::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{Absent, Any, Is};
    use super::KeyOp::{CommonPrefix, DeleteMarker, DeleteVersion, Get, Put, Rename};
    use super::Reply::{ConditionFailed, Conflict, Current, Done, Found, Missing};
    use super::*;
    use crate::checker::search::{Verdict, search_with};

    /// Checks phases that follow each other. The operations of a phase are concurrent.
    fn is_valid(phases: &[&[(KeyOp, Reply)]]) -> bool {
        let mut events = Vec::new();
        for (at, phase) in (0..).zip(phases) {
            events.extend(phase.iter().map(|(op, reply)| KeyEvent {
                client: 0,
                op: *op,
                invoked: 2 * at,
                returned: 2 * at + 1,
                outcome: Outcome::Responded(reply.clone()),
            }));
        }
        search_with::<Bucket>(&events) == Verdict::Linearizable
    }

    #[test]
    fn exactly_one_writer_wins_a_condition() {
        let race = |first, second| {
            is_valid(&[&[(Put("a", 1, Absent), first), (Put("a", 2, Absent), second)]])
        };
        assert!(race(Done, ConditionFailed) && race(ConditionFailed, Done));
        assert!(!race(Done, Done) && !race(ConditionFailed, ConditionFailed));
    }

    #[test]
    fn a_key_outlasts_changes_to_its_directory() {
        let put = [(Put("a/b", 1, Any), Done)];
        let unmark = [(DeleteMarker("a/"), Done)];
        assert!(is_valid(&[&put, &unmark, &[(Get("a/b"), Current(1))]]));
        assert!(!is_valid(&[&put, &unmark, &[(Get("a/b"), Missing)]]));
        assert!(is_valid(&[&put, &[(Put("a", 2, Any), Conflict)]]));
        assert!(!is_valid(&[&put, &[(Put("a", 2, Any), Done)]]));
        assert!(!is_valid(&[&put, &[(Put("a-b", 2, Any), Conflict)]]));
    }

    #[test]
    fn a_rename_takes_all_versions_along() {
        let puts = [(Put("a/b", 1, Any), Done), (Put("a/b", 2, Is(1)), Done)];
        let rename = [(Rename(("a/b", Is(2)), ("c", Absent)), Done)];
        let erase = [(DeleteVersion("c", 2), Done)];
        let then = |op, reply| is_valid(&[&puts, &rename, &erase, &[(op, reply)]]);
        assert!(then(Get("c"), Current(1)) && !then(Get("c"), Current(2)));
        assert!(!then(CommonPrefix("a/"), Found));
    }
}
