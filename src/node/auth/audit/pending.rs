//! What is remembered of a request until its response decides what the audit log records.

use crate::auth::audit::event::Action;
use crate::auth::audit::log::Reservation;
use crate::auth::audit::request::{FORCED_UNLOCK, actions, may_be_act, token_id};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason};
use dfs_core::types::DfsPath;
use dfs_identity::JoinToken;
use dfs_proto::{AdminResponse, ClientRequest, ClientResponse, FindItem, key_id};

/// A frame of up to this size is kept while its request is served.
const KEPT_FRAME_BYTES_MAX: usize = 64 << 10;

/// A request that is being served.
pub(crate) enum Audited {
    /// Most requests leave no record, so they are described only if they are denied.
    Frame(Bytes),
    Described(Box<Described>),
}

/// A request that may leave a record if it succeeds.
pub(crate) struct Described {
    /// One for each result of the response.
    pub actions: Vec<Action>,
    /// `None` until the request is admitted.
    pub reservation: Option<Reservation>,
}

impl Audited {
    pub(crate) fn new(frame: Bytes, request: &ClientRequest) -> Audited {
        if frame.len() > KEPT_FRAME_BYTES_MAX || may_be_act(request) {
            Audited::described(actions(request))
        } else {
            debug_assert!(!actions(request).iter().any(Action::is_always_recorded));
            Audited::Frame(frame)
        }
    }

    /// Describes a request that names a key although its sender is no node.
    pub(crate) fn key_use(reference: &str) -> Audited {
        let id = key_id::of_reference(reference);
        Audited::described(vec![Action::new("key use").claiming(id)])
    }

    fn described(actions: Vec<Action>) -> Audited {
        Audited::Described(Box::new(Described {
            actions,
            reservation: None,
        }))
    }

    /// Describes the request now, unless that has been done.
    pub(crate) fn describe(&mut self, request: &ClientRequest) {
        if let Audited::Frame(_) = self {
            *self = Audited::described(actions(request));
        }
    }

    pub(crate) fn take_reservation(&mut self) -> Option<Reservation> {
        match self {
            Audited::Frame(_) => None,
            Audited::Described(described) => described.reservation.take(),
        }
    }

    /// Returns the actions to record, each with its error if it failed.
    pub(crate) fn records(self, response: &ClientResponse) -> Vec<(Action, Option<Error>)> {
        let actions = match self {
            Audited::Described(described) => described.actions,
            Audited::Frame(_) if !has_denial(response) => Vec::new(),
            Audited::Frame(frame) => match ClientRequest::decode(&frame) {
                Ok((_, request)) => actions(&request),
                Err(_) => vec![Action::new("request")],
            },
        };
        let record = |(index, mut action): (usize, Action)| {
            if let ClientResponse::Admin(AdminResponse::Token { token, .. }) = response {
                let id = JoinToken::parse(token).ok().map(|it| token_id(it.id()));
                action.args["token_id"] = id.into();
            }
            let error = error_at(response, index, action.path.as_ref());
            let is_recorded = match &error {
                Some(error) if is_denial(error.code, error.reason) => true,
                // It was not executed, and the client sends it again.
                Some(error) if error.code.is_retryable() && !error.may_have_happened => false,
                // `dfs unlock --force` tries both the name and the entries of its path.
                Some(error) if action.name == FORCED_UNLOCK && has_no_such_lock(error) => false,
                _ => action.is_always_recorded(),
            };
            is_recorded.then_some((action, error))
        };
        let mut records = Vec::from_iter(actions.into_iter().enumerate().filter_map(record));
        if let ClientResponse::Find(page) = response {
            records.extend(page.items.iter().filter_map(denied_dir));
        }
        records
    }
}

/// Two reasons are part of normal operation: a client renews its ticket, and removes a tree entry
/// by entry.
fn is_denial(code: Code, reason: Option<Reason>) -> bool {
    code == Code::Denied && !matches!(reason, Some(Reason::TicketExpired | Reason::NotOwnerOfTree))
}

/// Returns the record of a directory that a search was not allowed to list.
fn denied_dir(item: &FindItem) -> Option<(Action, Option<Error>)> {
    match item {
        FindItem::Failed(error) if error.code == Code::Denied => {
            let path = DfsPath::parse(error.path.as_ref()?).ok()?;
            Some((Action::new("find").at(&path), Some(Error::clone(error))))
        }
        _ => None,
    }
}

fn has_no_such_lock(error: &Error) -> bool {
    matches!(error.code, Code::NotFound | Code::Conflict)
}

fn has_denial(response: &ClientResponse) -> bool {
    let is_denied = |error: &Error| error.code == Code::Denied;
    match response {
        ClientResponse::Failed(error) => is_denied(error),
        ClientResponse::Mutated { results, .. } => {
            let mut rejections = results.iter().filter_map(|result| result.err());
            rejections.any(|rejection| rejection.reason.code() == Code::Denied)
        }
        ClientResponse::StatMany(all) => all.iter().any(|it| it.as_ref().is_err_and(is_denied)),
        ClientResponse::Resolved(all) => all.iter().any(|it| it.as_ref().is_err_and(is_denied)),
        _ => false,
    }
}

/// Returns the error of one operation or path of a request.
fn error_at(response: &ClientResponse, index: usize, path: Option<&DfsPath>) -> Option<Error> {
    match response {
        ClientResponse::Failed(error) => Some(error.clone()),
        ClientResponse::Mutated { results, .. } => {
            let rejection = results.get(index)?.err()?;
            // The wording may name an ancestor of the path.
            let path = path.filter(|_| !rejection.at_target);
            Some(path.map_or_else(|| rejection.reason.into(), |it| rejection.reason.at(it)))
        }
        ClientResponse::StatMany(results) => results.get(index)?.as_ref().err().cloned(),
        ClientResponse::Resolved(results) => results.get(index)?.as_ref().err().cloned(),
        _ => None,
    }
}
