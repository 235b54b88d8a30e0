//! Pure: the history of client operations and their results, in the order in which they happened.
//! The file workload records it, and the linearizability checker validates it.
//!
//! All operations run in directories with a few names, and none touches two directories. So each
//! directory's history is checked separately. The cluster stores a directory as two halves, which
//! may be in different shards. Only a listing is limited to one half.

use dfs_core::error::Code;
use std::collections::BTreeMap;

/// Index of a name in a directory.
pub type NameId = u8;
/// Names that a directory may have.
pub const NAMES: [&str; 4] = ["a", "b", "c", "d"];
/// Identifies a content. Each put gets a new id.
pub type ContentId = u32;
/// Stands for the content of a version that has no hash, in a response without its bytes.
pub const UNHASHED: ContentId = ContentId::MAX - 1;

/// Returns the half of its directory that a name is in: 0 or 1.
pub fn half_of(name: NameId) -> u8 {
    name / 2
}

/// An ETag.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tag {
    pub id: u64,
    pub version: u64,
}

/// What a rename does if its target exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replace {
    Never,
    /// It replaces an entry of the same kind.
    Posix,
    Matching(Tag),
    Exchange,
}

/// The precondition of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutCondition {
    Absent,
    Matches(Tag),
    /// The version that the client reads first must still be current.
    Current,
}

/// An operation on a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    Put {
        name: NameId,
        content: ContentId,
        condition: PutCondition,
    },
    /// Reads the bytes of the current version.
    Get {
        name: NameId,
    },
    Stat {
        name: NameId,
    },
    Versions {
        name: NameId,
    },
    /// Removes a file, only at this version if one is given.
    Remove {
        name: NameId,
        tag: Option<Tag>,
    },
    Rename {
        from: NameId,
        to: NameId,
        replace: Replace,
    },
    /// Creates a new version with the content of an old one.
    Restore {
        name: NameId,
        version: u64,
    },
    Mkdir {
        name: NameId,
    },
    Rmdir {
        name: NameId,
    },
    List {
        half: u8,
    },
}

impl Operation {
    /// Returns whether the operation is read-only.
    pub fn is_read(self) -> bool {
        matches!(
            self,
            Operation::Get { .. }
                | Operation::Stat { .. }
                | Operation::Versions { .. }
                | Operation::List { .. }
        )
    }
}

/// A file as a client observed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ObservedFile {
    pub id: u64,
    pub version: u64,
    pub content: ContentId,
}

/// What a name refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    File(ObservedFile),
    Dir,
}

/// The response to an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The file that a put wrote.
    Wrote {
        id: u64,
        version: u64,
    },
    /// Success without further details.
    Done,
    /// The result of a get or stat.
    Entry(Entry),
    /// Newest first.
    Versions(Vec<(u64, ContentId)>),
    Listing(BTreeMap<NameId, Entry>),
    /// The shard evaluated the operation and rejected it.
    Rejected(Code),
}

/// How an operation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<R = Response> {
    Responded(R),
    /// The operation had no effect and reveals nothing about the state.
    NotDone,
    /// No response came. The operation may have happened, may happen later, or may never happen.
    Unknown,
}

/// One operation in a history. Times are logical: they number the events in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event<O = Operation, R = Response> {
    pub client: usize,
    pub op: O,
    pub invoked: u64,
    /// Time of the response; meaningless for [`Outcome::Unknown`].
    pub returned: u64,
    pub outcome: Outcome<R>,
}

impl<O, R> Event<O, R> {
    /// Returns the time by which the operation has taken effect, if it got a response.
    pub fn completed_at(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Responded(_) => Some(self.returned),
            Outcome::NotDone | Outcome::Unknown => None,
        }
    }
}
