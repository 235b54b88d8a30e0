//! Pure: classifies errors for retries, and converts them into the errors that callers see.

use dfs_core::error::{AccessReason, Code, Error, Reason, Result, VersioningReason};
use dfs_core::types::{DfsPath, GroupId, NodeId, ReadLevel};

/// Returns true for failures that a retry may resolve, and that other files would meet too.
pub(crate) fn is_transient(error: &Error) -> bool {
    is_transient_or_offline(error) && !error.is_unreadable_chunk()
}

/// Like [`is_transient`], and also true for an offline chunk. A handle keeps its changes then.
pub(crate) fn is_transient_or_offline(error: &Error) -> bool {
    error.code == Code::Unavailable || error.code.is_retryable()
}

/// Returns whether the failure of one entry ends the copy of a tree, because each further entry would
/// fail too, or wait for the same timeout.
pub fn ends_tree(error: &Error) -> bool {
    is_transient(error)
        || error.is(Reason::NoSuchSnapshot)
        || error.code == Code::NoSpace && !error.exceeds_quota()
}

/// Like [`ends_tree`]. Stale reads rescue what is left, so they go on after a lost shard.
pub(crate) fn ends_tree_at(error: &Error, level: ReadLevel) -> bool {
    ends_tree(error) && (level != ReadLevel::Stale || error.group_without_quorum().is_none())
}

/// Returns whether a conditional change has failed because of another writer.
pub(crate) fn is_concurrent_change(error: &Error) -> bool {
    matches!(error.code, Code::Exists | Code::NotEmpty)
        || error.current_etag().is_some()
        || error.is(Reason::ExpectedFileGone)
        || error.is(Reason::DirReplaced)
        || error.is(Reason::IsDir)
}

/// Returns the conflict of an entry that another writer has changed.
pub(crate) fn left_alone() -> Error {
    Error::new(
        Code::Conflict,
        "it changed while the command ran, and was left alone",
    )
    .hint("running the command again would discard that change")
}

/// Words a condition that has failed as a conflict, without the hints that suit `put` and `get`.
#[doc(hidden)]
pub fn as_conflict(error: Error) -> Error {
    if is_concurrent_change(&error) {
        return left_alone().at(error.path.unwrap_or_default());
    }
    error
}

/// Converts the last error of a failed request into the user-facing error. `busy` and `redirect`
/// are internal and become `unavailable`.
pub(crate) fn user_error(error: Error) -> Error {
    match error.code {
        Code::Busy | Code::Redirect => Error {
            code: Code::Unavailable,
            ..error
        }
        .hint("try again later, or with a longer --timeout"),
        _ => error,
    }
}

/// Returns the error for owners that are down. It is final if all `owners` are.
pub(crate) fn owners_down(mut down: Vec<NodeId>, owners: usize) -> Error {
    down.sort_unstable();
    let error = Error::chunk_offline(&down);
    if down.len() < owners {
        return Error::unavailable(error.message);
    }
    error
}

/// Returns true if the node's copy is corrupt or missing; another node may have an intact one. A
/// missing chunk counts because the version refers to it.
pub(crate) fn is_bad_copy(error: &Error) -> bool {
    matches!(error.code, Code::Corrupt | Code::NotFound)
}

/// Converts the last node's error about its copy into an error about the file.
pub(crate) fn no_intact_copy(error: &Error) -> Error {
    let place = match &error.path {
        Some(path) => format!("{path}: "),
        None => String::new(),
    };
    let mut lost = Error::from(Reason::ChunkLost);
    lost.message = format!("{} ({place}{})", lost.message, error.message);
    lost
}

/// Returns the error for a response that does not fit its request; `what` describes the expected one.
pub(crate) fn invalid_response(what: &str) -> Error {
    Error::failed(format!(
        "unexpected response from the node (expected {what})"
    ))
    .hint("the node may be running a different version of dfs")
}

/// Checks that a response has one result for each of the `count` items of its request.
pub(crate) fn exactly<T>(count: usize, results: Vec<T>) -> Result<Vec<T>> {
    if results.len() != count {
        return Err(invalid_response("one result per item"));
    }
    Ok(results)
}

/// Returns whether a listing of a tree leaves out the directory that has this error.
pub(crate) fn is_gone_or_hidden(error: &Error) -> bool {
    error.code == Code::NotFound || lacks_permission(error)
}

/// Returns whether a read failed because of the mode of a file or directory, so that other paths may
/// still be readable. Other `denied` errors, as for a removed user, concern every path.
pub fn lacks_permission(error: &Error) -> bool {
    matches!(
        error.reason,
        Some(
            Reason::NoReadPermission
                | Reason::NoSearchPermission { .. }
                | Reason::Access(AccessReason::PolicyDenies { .. } | AccessReason::PolicyTooCostly)
        )
    )
}

/// Returns whether a directory was not removed because of the versions or delete markers below it.
pub(crate) fn has_versions(error: &Error) -> bool {
    error.is(VersioningReason::HasVersions.into()) || error.is(VersioningReason::CannotHide.into())
}

/// Returns whether a tree that was not removed in one step can be removed entry by entry.
#[doc(hidden)]
pub fn needs_walk(error: &Error) -> bool {
    error.is(Reason::NotOwnerOfTree) || has_versions(error)
}

/// Returns the error for a file that cannot replace a directory in a versioned tree.
pub(crate) fn markers_in_the_way() -> Error {
    Error::new(
        Code::Conflict,
        "a directory with delete markers has the name of this file, and cannot be hidden",
    )
    .hint("rename the directory, or erase its history with `dfs rm -r --purge`")
}

/// Adds the unresponsive shard to an `unavailable` error if there are several shards, since the
/// others may still work. Keeps the message if it already names a shard, such as a transaction
/// participant.
pub(crate) fn name_shard(
    known: &[(DfsPath, GroupId)],
    shard: Option<GroupId>,
    error: Error,
) -> Error {
    let route = known.iter().find(|(_, one)| Some(*one) == shard);
    let is_named = matches!(
        error.reason,
        Some(Reason::ShardUnreachable { .. } | Reason::NoQuorum { .. })
    );
    match route {
        Some((at, shard)) if known.len() > 1 && error.code == Code::Unavailable => {
            let message = if is_named {
                error.message.clone()
            } else {
                format!("shard {shard} ({at}) is not responding: {}", error.message)
            };
            Error { message, ..error }.hint("run `dfs status` for details")
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unresponsive_shard_is_named_if_there_are_several() {
        let at = |path, shard| (DfsPath::parse(path).unwrap(), GroupId(shard));
        let known = [at("/a", 4), at("/", 1)];
        let message = |known: &[_], shard, error| name_shard(known, shard, error).message;
        let unresponsive = || Error::unavailable("no answer");
        assert_eq!(
            message(&known, Some(GroupId(4)), unresponsive()),
            "shard 4 (/a) is not responding: no answer"
        );
        assert_eq!(message(&known, None, unresponsive()), "no answer");
        let of_another = Reason::ShardUnreachable { shard: GroupId(4) }.into();
        assert_eq!(
            message(&known, Some(GroupId(1)), of_another),
            "shard 4 cannot be reached"
        );
        assert_eq!(
            message(&known[1..], Some(GroupId(1)), unresponsive()),
            "no answer"
        );
        let rejected = Error::not_found("no such file");
        assert_eq!(message(&known, Some(GroupId(4)), rejected), "no such file");
    }
}
