//! The kinds of failure, and the table that maps them to exit statuses and JSON names.

use serde::{Deserialize, Serialize};

/// The kind of a failure, as scripts distinguish them.
///
/// Stored in cached replies and sent over the wire by position: append only, never reorder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Code {
    /// Any failure that no other code covers.
    Failed,
    /// Bad arguments or a bad path.
    Usage,
    /// No such file, directory, version, lock, node or shard.
    NotFound,
    /// A precondition failed, for example a different version or kind.
    Conflict,
    /// The name already exists.
    Exists,
    /// The directory has entries.
    NotEmpty,
    /// Not authenticated, or not allowed.
    Denied,
    /// No quorum, no node reachable, or timed out.
    Unavailable,
    /// Another process or user holds the lock.
    Locked,
    /// No replica returned bytes that match their hash.
    Corrupt,
    /// A quota is exceeded or a disk is full.
    NoSpace,
    /// Some of several items failed; each failure was reported.
    Partial,
    /// Stopped by the user.
    Interrupted,
    /// The server's queue is full and the request was not executed. The client retries, and shows
    /// `unavailable` if the condition persists.
    Busy,
    /// The node does not lead the shard or the route is stale; the request was not executed. Never
    /// shown to the user.
    Redirect,
    /// Too few nodes store a chunk that the request refers to; the request was not executed. The
    /// client uploads the missing chunks again, and shows `unavailable` if the condition persists.
    NotStored,
    /// A watch cannot continue from its cursor without a gap. List the directory again.
    HistoryGone,
}

impl Code {
    /// The exit status and JSON name of each code. This is the only place that maps them.
    const TABLE: [(Code, u8, &'static str); 17] = [
        (Code::Failed, 1, "failed"),
        (Code::Usage, 2, "usage"),
        (Code::NotFound, 3, "not_found"),
        (Code::Conflict, 4, "conflict"),
        (Code::Exists, 4, "exists"),
        (Code::NotEmpty, 4, "not_empty"),
        (Code::Denied, 5, "denied"),
        (Code::Unavailable, 6, "unavailable"),
        (Code::Locked, 7, "locked"),
        (Code::Corrupt, 8, "corrupt"),
        (Code::NoSpace, 9, "no_space"),
        (Code::Partial, 10, "partial"),
        (Code::Interrupted, 130, "interrupted"),
        (Code::Busy, 6, "unavailable"),
        (Code::Redirect, 6, "unavailable"),
        (Code::NotStored, 6, "unavailable"),
        (Code::HistoryGone, 4, "history_gone"),
    ];

    fn row(self) -> (Code, u8, &'static str) {
        Self::TABLE[self as usize]
    }

    /// Returns the process exit status for this code.
    pub fn exit_status(self) -> u8 {
        self.row().1
    }

    /// Returns the name of this code. JSON output uses `Error::code_name`, which refines it.
    pub fn name(self) -> &'static str {
        self.row().2
    }

    /// Returns whether the request was certainly not executed and can be resent unchanged.
    pub fn is_retryable(self) -> bool {
        matches!(self, Code::Busy | Code::Redirect)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_rows_are_indexed_by_code() {
        for (index, (code, _, _)) in Code::TABLE.iter().enumerate() {
            assert_eq!(*code as usize, index);
        }
    }
}
