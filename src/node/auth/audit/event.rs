//! Pure: one line of the audit log. Scripts rely on the field names.

use crate::caller::Caller;
use dfs_access::Role;
use dfs_core::error::{Code, Error, Reason};
use dfs_core::text::escape_document;
use dfs_core::types::{DfsPath, Uid, WallTime};
use dfs_net::{AdmissionError, Peer};
use serde::Serialize;
use serde_json::Value;
use std::net::{IpAddr, SocketAddr};

/// Longer texts are cut, so that a client cannot fill the log with a few requests.
const TEXT_BYTES_MAX: usize = 1_024;
/// Longer lists are cut, for the same reason.
const ITEMS_MAX: usize = 16;

/// Who sent a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Actor {
    /// The user's name, or `node ID`; `None`: the sender is not authenticated.
    pub user: Option<String>,
    pub admin: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<SocketAddr>,
    /// The id of the access key with which the user came through the gateway at `remote`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The address of the gateway's client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<IpAddr>,
    /// `None`: the user acts in no special role.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<&'static str>,
    /// The administrator who runs the shared mount, or the node that runs the lifecycle rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub via: Option<String>,
}

impl Actor {
    pub(crate) fn new(peer: &Peer, remote: Option<SocketAddr>) -> Actor {
        let (user, admin) = match peer {
            Peer::User { name, admin, .. } => (Some(name.clone()), *admin),
            Peer::Node { id, .. } => (Some(format!("node {id}")), true),
            Peer::Volume(_) => (Some(peer.to_string()), false),
            Peer::Anonymous => (None, false),
        };
        Actor {
            user,
            admin,
            remote,
            ..Actor::default()
        }
    }

    /// Describes the real caller of a request that `peer` has sent.
    pub(crate) fn of_caller(caller: &Caller, peer: &Peer, remote: SocketAddr) -> Actor {
        let sender = Actor::new(peer, Some(remote));
        let is_node = matches!(peer, Peer::Node { .. });
        let (user, role, via) = match &caller.context.role {
            Role::Node => return sender,
            Role::User => (Some(caller.user.clone()), None, None),
            Role::Anonymous => (None, Some("anonymous"), None),
            // A user must not be able to hide behind this role.
            Role::Lifecycle if !is_node => (sender.user, Some("lifecycle"), None),
            Role::Lifecycle => (Some("(lifecycle)".into()), Some("lifecycle"), sender.user),
            Role::SharedMount(local) if local.name.is_empty() => (
                Some(format!("uid {}", local.user.uid)),
                Some("mount"),
                sender.user,
            ),
            Role::SharedMount(local) => (Some(local.name.clone()), Some("mount"), sender.user),
        };
        let is_gateway = is_node && via.is_none();
        Actor {
            user,
            admin: Payer::of(caller).is_admin,
            remote: Some(remote),
            key: caller.key.as_ref().map(|key| key.id.clone()),
            client: caller.context.facts.address.filter(|_| is_gateway),
            role,
            via,
        }
    }
}

/// The user from whose share of the queues the lines of a request are taken.
#[derive(Clone, Copy)]
pub(crate) struct Payer {
    pub uid: Uid,
    /// The lines go to the files of administrators.
    pub is_admin: bool,
}

impl Payer {
    pub(crate) fn of(caller: &Caller) -> Payer {
        let (uid, is_admin) = match &caller.context.role {
            // A volume chooses its uids, and must not use up the share of others.
            _ if caller.attachment.is_some() => (caller.uid, false),
            Role::SharedMount(local) => (local.user.uid, local.user.admin),
            // The rules are a user's, also if a node runs them.
            Role::Lifecycle => (caller.uid, false),
            Role::User | Role::Anonymous | Role::Node => (caller.uid, caller.admin),
        };
        Payer { uid, is_admin }
    }
}

/// What was requested. It is built field by field and never from a whole request, so that secrets,
/// lock tokens, tickets and file contents cannot get into the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Action {
    #[serde(rename = "action")]
    pub name: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path: Option<DfsPath>,
    /// An object, or null.
    #[serde(skip_serializing_if = "Value::is_null")]
    pub(super) args: Value,
    /// An administrative act: it is recorded even if it is not denied.
    #[serde(skip)]
    pub is_act: bool,
    /// It changes a mode, an owner or an ACL, and is recorded likewise.
    #[serde(skip)]
    pub changes_permissions: bool,
    /// It reaches an audited path, and is recorded likewise.
    #[serde(skip)]
    pub is_on_audited_path: bool,
    /// What the client gave as a key's id. `Auth::name_claimed_key` decides whether it is logged.
    #[serde(skip)]
    pub claimed_key: Option<String>,
}

impl Action {
    pub(crate) fn new(name: &'static str) -> Action {
        Action {
            name,
            path: None,
            args: Value::Null,
            is_act: false,
            changes_permissions: false,
            is_on_audited_path: false,
            claimed_key: None,
        }
    }

    pub(crate) fn act(name: &'static str, args: Value) -> Action {
        Action {
            is_act: true,
            ..Action::new(name).with(args)
        }
    }

    /// Returns whether it is recorded even if it is not denied.
    pub(crate) fn is_always_recorded(&self) -> bool {
        self.is_act || self.changes_permissions || self.is_on_audited_path
    }

    /// Adds one short argument.
    pub(crate) fn set_arg(&mut self, name: &str, value: impl Into<Value>) {
        self.args[name] = value.into();
    }

    pub(crate) fn at(mut self, path: &DfsPath) -> Action {
        self.path = Some(path.clone());
        self
    }

    pub(crate) fn claiming(mut self, key: &str) -> Action {
        self.claimed_key = Some(key.chars().take(TEXT_BYTES_MAX).collect());
        self
    }

    pub(crate) fn with(mut self, args: Value) -> Action {
        self.args = args;
        shorten(&mut self.args);
        self
    }
}

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Outcome {
    Ok,
    Denied,
    Failed,
    /// The request failed, but may have been executed.
    Unknown,
}

/// Something to record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Event {
    #[serde(flatten)]
    pub actor: Actor,
    #[serde(flatten)]
    pub action: Action,
    pub outcome: Outcome,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Event {
    /// Describes a request that ended with this error, or else succeeded.
    pub(crate) fn new(actor: Actor, action: Action, error: Option<&Error>) -> Event {
        let outcome = match error {
            None => Outcome::Ok,
            Some(error) if error.code == Code::Denied => Outcome::Denied,
            Some(error) if error.may_have_happened => Outcome::Unknown,
            Some(_) => Outcome::Failed,
        };
        let mut error = error.map(|error| error.message.clone());
        error.iter_mut().for_each(shorten_text);
        Event {
            actor,
            action,
            outcome,
            error,
        }
    }

    /// Describes a connection that the admission check rejected. `None`: the peer may try again.
    pub(crate) fn rejected_connection(peer: &Peer, rejection: &AdmissionError) -> Option<Event> {
        let error = match rejection {
            AdmissionError::Denied(why) => Error::new(Code::Denied, why),
            AdmissionError::NodeRemoved => Reason::NodeRemoved.into(),
            AdmissionError::NodeLost => Reason::NodeLost.into(),
            AdmissionError::Unavailable(_) => return None,
        };
        let actor = Actor::new(peer, None);
        let action = Action::new("connect");
        Some(Event::new(actor, action, Some(&error)))
    }
}

/// Returns the line for `fields`, with the time before them and a line feed at the end.
pub(super) fn line(time: WallTime, fields: &impl Serialize) -> String {
    #[derive(Serialize)]
    struct Line<'a, T> {
        time: String,
        #[serde(flatten)]
        fields: &'a T,
    }
    let time = time_text(time);
    let line = serde_json::to_string(&Line { time, fields });
    let line = line.expect("the fields are an object with text keys");
    format!("{}\n", escape_document(&line))
}

/// Formats a time as RFC 3339 with milliseconds.
pub(super) fn time_text(time: WallTime) -> String {
    let time = jiff::Timestamp::from_millisecond(time.0).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
    format!("{time:.3}")
}

fn shorten(value: &mut Value) {
    match value {
        Value::String(text) => shorten_text(text),
        Value::Array(items) => {
            if items.len() > ITEMS_MAX {
                items.truncate(ITEMS_MAX);
                items.push("…".into());
            }
            items.iter_mut().for_each(shorten);
        }
        Value::Object(fields) => fields.values_mut().for_each(shorten),
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

fn shorten_text(text: &mut String) {
    if text.len() > TEXT_BYTES_MAX {
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        text.push('…');
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_event_is_one_line_of_the_documented_json() {
        let actor = Actor {
            key: None,
            user: Some("bob".into()),
            remote: "10.0.0.7:4000".parse().ok(),
            ..Actor::default()
        };
        let action = Action::new("read").with(json!({"to": "/a\nb"}));
        let event = Event::new(actor, action, Some(&Error::new(Code::Denied, "no")));
        assert_eq!(
            line(WallTime(1_700_000_000_500), &event),
            "{\"time\":\"2023-11-14T22:13:20.500Z\",\"user\":\"bob\",\"admin\":false,\
             \"remote\":\"10.0.0.7:4000\",\"action\":\"read\",\"args\":{\"to\":\"/a\\nb\"},\
             \"outcome\":\"denied\",\"error\":\"no\"}\n"
        );
    }

    #[test]
    fn long_texts_and_lists_are_cut() {
        let long = "€".repeat(5_000);
        let action = Action::act("user add", json!({"groups": vec![&long; 100]}));
        let event = Event::new(Actor::default(), action, Some(&Error::failed(long)));
        assert!(line(WallTime(0), &event).len() < (ITEMS_MAX + 2) * TEXT_BYTES_MAX);
    }
}
