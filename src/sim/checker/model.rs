//! Pure: the sequential model of a directory. For a state and an operation, it defines the valid
//! responses and the next state. Called by the linearizability search.

use crate::checker::history::{
    ContentId, Entry, NAMES, NameId, ObservedFile, Operation, Outcome, PutCondition, Replace,
    Response, Tag, UNHASHED, half_of,
};
use crate::checker::search::Model;
use dfs_core::error::Code;

/// What a name refers to in the model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Item {
    Dir,
    File {
        /// Known once a response has reported it.
        id: Option<u64>,
        /// Contents of all versions, starting with version 1.
        versions: Vec<ContentId>,
    },
}

/// The state of a directory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Directory {
    items: [Option<Item>; NAMES.len()],
}

impl Model for Directory {
    type Op = Operation;
    type Response = Response;

    fn after(&self, op: Operation, outcome: &Outcome) -> Option<Directory> {
        self.step(op, outcome)
    }

    fn changes_nothing(op: Operation, outcome: &Outcome) -> bool {
        op.is_read() || matches!(outcome, Outcome::Responded(Response::Rejected(_)))
    }
}

impl Directory {
    fn item(&self, name: NameId) -> Option<&Item> {
        self.items[usize::from(name)].as_ref()
    }

    fn with(&self, name: NameId, item: Option<Item>) -> Directory {
        let mut next = self.clone();
        next.items[usize::from(name)] = item;
        next
    }

    /// Returns whether a name may be this version of this file. The id of a file is unknown if the
    /// response to its creation was lost.
    fn may_match(&self, name: NameId, tag: Tag) -> bool {
        matches!(self.item(name), Some(Item::File { id, versions })
            if id.is_none_or(|id| id == tag.id) && versions.len() as u64 == tag.version)
    }

    /// Returns whether a name exists and may be anything but this version of this file.
    fn may_differ(&self, name: NameId, tag: Tag) -> bool {
        match self.item(name) {
            Some(Item::File { id: Some(_), .. }) => !self.may_match(name, tag),
            other => other.is_some(),
        }
    }

    /// Returns the state after an operation, or `None` if the operation cannot have this outcome
    /// here. An operation of unknown outcome takes effect, unless it would be rejected.
    pub fn step(&self, op: Operation, outcome: &Outcome) -> Option<Directory> {
        match outcome {
            Outcome::Responded(Response::Rejected(code)) => {
                self.justifies_rejection(op, *code).then(|| self.clone())
            }
            Outcome::Responded(response) if op.is_read() => {
                self.matches_read(op, response).then(|| self.clone())
            }
            Outcome::Responded(response) => self.apply(op, Some(response)),
            Outcome::Unknown => self.apply(op, None),
            Outcome::NotDone => None,
        }
    }

    /// Applies a mutation that got this response, or no response.
    fn apply(&self, op: Operation, response: Option<&Response>) -> Option<Directory> {
        match op {
            Operation::Put {
                name,
                content,
                condition,
            } => self.put(name, content, condition, response),
            Operation::Remove { name, tag } => {
                let is_file = matches!(self.item(name)?, Item::File { .. });
                (is_file && tag.is_none_or(|tag| self.may_match(name, tag)))
                    .then(|| self.with(name, None))
            }
            Operation::Rename { from, to, replace } => {
                let moved = self.item(from)?;
                let there = self.item(to);
                let same_kind = |there| (there == &Item::Dir) == (moved == &Item::Dir);
                let (allowed, left) = match replace {
                    Replace::Never => (there.is_none(), None),
                    Replace::Posix => (there.is_none_or(same_kind), None),
                    Replace::Matching(tag) => (same_kind(there?) && self.may_match(to, tag), None),
                    Replace::Exchange => (true, Some(there?.clone())),
                };
                allowed.then(|| self.with(from, left).with(to, Some(moved.clone())))
            }
            Operation::Restore { name, version } => match self.item(name)?.clone() {
                // That version is already the newest.
                Item::File { versions, .. } if version == versions.len() as u64 => {
                    Some(self.clone())
                }
                Item::File { id, mut versions } => {
                    let old = usize::try_from(version.checked_sub(1)?).ok()?;
                    versions.push(*versions.get(old)?);
                    Some(self.with(name, Some(Item::File { id, versions })))
                }
                Item::Dir => None,
            },
            Operation::Mkdir { name } => {
                (self.item(name).is_none()).then(|| self.with(name, Some(Item::Dir)))
            }
            Operation::Rmdir { name } => {
                (self.item(name) == Some(&Item::Dir)).then(|| self.with(name, None))
            }
            Operation::Get { .. }
            | Operation::Stat { .. }
            | Operation::Versions { .. }
            | Operation::List { .. } => None,
        }
    }

    fn put(
        &self,
        name: NameId,
        content: ContentId,
        condition: PutCondition,
        response: Option<&Response>,
    ) -> Option<Directory> {
        let response = match response {
            None => None,
            Some(Response::Wrote { id, version }) => Some((*id, *version)),
            Some(_) => return None,
        };
        let (id, mut versions) = match (self.item(name), condition) {
            (None, PutCondition::Absent | PutCondition::Current) => (None, Vec::new()),
            (Some(Item::File { id, versions }), PutCondition::Current) => (*id, versions.clone()),
            (Some(Item::File { id, versions }), PutCondition::Matches(tag))
                if self.may_match(name, tag) =>
            {
                (id.or(Some(tag.id)), versions.clone())
            }
            _ => return None,
        };
        versions.push(content);
        let id = match (response, id) {
            (Some((reported, version)), known) => {
                let fits = known.is_none_or(|known| known == reported);
                if version != versions.len() as u64 || !fits {
                    return None;
                }
                Some(reported)
            }
            (None, known) => known,
        };
        Some(self.with(name, Some(Item::File { id, versions })))
    }

    /// Returns whether a read's response matches this state.
    fn matches_read(&self, op: Operation, response: &Response) -> bool {
        match (op, response) {
            (Operation::Get { name }, Response::Entry(Entry::File(seen))) => {
                self.matches_file(name, seen)
            }
            (Operation::Stat { name }, Response::Entry(entry)) => self.matches_entry(name, entry),
            (Operation::Versions { name }, Response::Versions(seen)) => match self.item(name) {
                Some(Item::File { versions, .. }) => {
                    let mut pairs = (1u64..).zip(versions).zip(seen.iter().rev());
                    seen.len() == versions.len()
                        && pairs.all(|((number, content), seen)| {
                            seen.0 == number && [*content, UNHASHED].contains(&seen.1)
                        })
                }
                _ => false,
            },
            (Operation::List { half }, Response::Listing(seen)) => (0..)
                .zip(&self.items)
                .filter(|(name, _)| half_of(*name) == half)
                .all(|(name, item)| match (item, seen.get(&name)) {
                    (None, None) => true,
                    (Some(_), Some(entry)) => self.matches_entry(name, entry),
                    _ => false,
                }),
            _ => false,
        }
    }

    fn matches_entry(&self, name: NameId, entry: &Entry) -> bool {
        match entry {
            Entry::Dir => self.item(name) == Some(&Item::Dir),
            Entry::File(seen) => self.matches_file(name, seen),
        }
    }

    fn matches_file(&self, name: NameId, seen: &ObservedFile) -> bool {
        let ObservedFile {
            id,
            version,
            content,
        } = *seen;
        self.may_match(name, Tag { id, version })
            && matches!(self.item(name), Some(Item::File { versions, .. })
                if content == UNHASHED || versions.last() == Some(&content))
    }

    /// Returns whether this state justifies a rejection with this code.
    fn justifies_rejection(&self, op: Operation, code: Code) -> bool {
        let is_dir = |name| self.item(name) == Some(&Item::Dir);
        let absent = |name| self.item(name).is_none();
        match op {
            Operation::Put {
                name, condition, ..
            } => match (condition, code) {
                (PutCondition::Absent, Code::Exists) => !absent(name) && !is_dir(name),
                (PutCondition::Absent, Code::Conflict) => is_dir(name),
                (PutCondition::Matches(_), Code::NotFound) => absent(name),
                (PutCondition::Matches(tag), Code::Conflict) => self.may_differ(name, tag),
                // The client read the version at an earlier moment, and it has changed since.
                (PutCondition::Current, Code::Conflict | Code::NotFound | Code::Exists) => true,
                _ => false,
            },
            Operation::Get { name } | Operation::Versions { name } => match code {
                Code::NotFound => absent(name),
                Code::Conflict => is_dir(name),
                _ => false,
            },
            Operation::Stat { name } => code == Code::NotFound && absent(name),
            Operation::Remove { name, tag } => match code {
                Code::NotFound => absent(name),
                Code::Conflict => is_dir(name) || tag.is_some_and(|tag| self.may_differ(name, tag)),
                _ => false,
            },
            Operation::Rename { from, .. } if absent(from) => code == Code::NotFound,
            Operation::Rename { from, to, replace } => match (replace, code) {
                (Replace::Matching(_) | Replace::Exchange, Code::NotFound) => absent(to),
                _ if absent(to) => false,
                (Replace::Never, Code::Exists) => true,
                (Replace::Posix, Code::Conflict) => is_dir(from) != is_dir(to),
                (Replace::Matching(tag), Code::Conflict) => {
                    is_dir(from) || self.may_differ(to, tag)
                }
                _ => false,
            },
            Operation::Restore { name, version } => match (code, self.item(name)) {
                (Code::NotFound, Some(Item::File { versions, .. })) => {
                    version > versions.len() as u64
                }
                (Code::NotFound, None) => true,
                // Like a put, it reads the current version first.
                (Code::Conflict, _) => true,
                _ => false,
            },
            Operation::Mkdir { name } => code == Code::Exists && !absent(name),
            Operation::Rmdir { name } => match code {
                Code::NotFound => absent(name),
                Code::Conflict => !absent(name) && !is_dir(name),
                _ => false,
            },
            Operation::List { .. } => false,
        }
    }
}
