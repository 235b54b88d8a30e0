//! Pure: converts openraft's errors to ours.

use crate::types::Types;
use dfs_core::error::{Code, Error};
use openraft::errors::{
    ChangeMembershipError, ClientWriteError, Fatal, ForwardReason, ForwardToLeader,
    QuorumNotEnough, RaftError,
};

/// Returns the error for a replica that is not the leader or whose lease has expired. Nothing was
/// executed.
pub(crate) fn not_leader(forward: &ForwardToLeader<Types>) -> Error {
    match (forward.reason, forward.leader_id, forward.leader_node) {
        (ForwardReason::LeaseExpired, ..) => {
            let why = "the leader has not heard from a majority of the group for a while";
            Error::unavailable(format!("no quorum ({why})"))
        }
        (_, Some(replica), Some(host)) => Error::new(
            Code::Redirect,
            format!("not the leader (replica {replica} on node {} is)", host.0),
        ),
        (_, Some(replica), None) => Error::new(
            Code::Redirect,
            format!("not the leader (replica {replica} is)"),
        ),
        (_, None, _) => Error::new(Code::Redirect, "not the leader (none is known)"),
    }
}

/// Returns the error for a read that no quorum confirmed. The read was not served.
pub(crate) fn no_quorum(found: &QuorumNotEnough<Types>) -> Error {
    let responded = match found.got.len() {
        0 => "no voter of the group responds".to_owned(),
        1 => "only 1 voter of the group responds".to_owned(),
        n => format!("only {n} voters of the group respond"),
    };
    Error::unavailable(format!("no quorum ({responded})"))
}

/// Returns the leader named in a rejection from a replica that does not lead, or does not lead in
/// the requested term. Nothing was executed.
pub(crate) fn leader_hint(error: &RaftError<Types, ClientWriteError<Types>>) -> Option<u64> {
    let RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) = error else {
        return None;
    };
    forward
        .leader_id
        .filter(|_| forward.reason != ForwardReason::LeaseExpired)
}

/// Returns whether a leader rejected the write for lack of a recent quorum acknowledgement. Nothing
/// was executed.
pub(crate) fn is_lease_expired(error: &RaftError<Types, ClientWriteError<Types>>) -> bool {
    let RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) = error else {
        return false;
    };
    forward.reason == ForwardReason::LeaseExpired
}

/// Returns whether a leader rejected a membership change because it has committed no entry of its
/// own term yet. Nothing was executed.
pub(crate) fn is_leader_too_new(error: &RaftError<Types, ClientWriteError<Types>>) -> bool {
    let RaftError::APIError(ClientWriteError::ChangeMembershipError(change)) = error else {
        return false;
    };
    matches!(change, ChangeMembershipError::UncommittedLeaderLog(_))
}

/// Converts the error of a proposal that was not applied here.
pub(crate) fn from_write_error(error: &RaftError<Types, ClientWriteError<Types>>) -> Error {
    match error {
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => not_leader(forward),
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => {
            Error::unavailable("the leader changed before the entry was applied").unknown_outcome()
        }
        RaftError::APIError(ClientWriteError::ChangeMembershipError(change)) => match change {
            ChangeMembershipError::InProgress(_) => in_progress(),
            ChangeMembershipError::UncommittedLeaderLog(_) => {
                Error::new(Code::Busy, "the group's leader has just been elected").hint("try again")
            }
            ChangeMembershipError::LearnerNotFound(unknown) => Error::not_found(format!(
                "replica {} is not a member of the group",
                unknown.node_id
            )),
            e => Error::failed(format!("the membership change was rejected ({e})")),
        },
        RaftError::APIError(e @ ClientWriteError::PreconditionFailed(_)) => {
            Error::failed(format!("the proposal was rejected ({e})"))
        }
        RaftError::Fatal(error) => fatal(error).unknown_outcome(),
    }
}

/// Returns the error for a stopped replica, with the cause.
pub(crate) fn fatal(error: &Fatal<Types>) -> Error {
    match error {
        Fatal::Stopped => stopped(),
        Fatal::StorageError(e) => Error::unavailable(format!("the replica has stopped ({e})")),
        Fatal::Panicked => Error::unavailable("the replica has stopped (its task panicked)"),
    }
}

pub(crate) fn in_progress() -> Error {
    Error::new(Code::Busy, "another membership change is in progress")
}

pub(crate) fn stopped() -> Error {
    Error::unavailable("the replica has stopped")
}
