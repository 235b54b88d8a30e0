//! Pure: one line of the audit log. Scripts rely on the field names.

use crate::caller::Caller;
use dfs_core::error::{Code, Error, Reason};
use dfs_core::text::escape_document;
use dfs_core::types::{DfsPath, WallTime};
use dfs_net::{AdmissionError, Peer};
use serde::Serialize;
use serde_json::Value;
use std::net::SocketAddr;

/// Longer texts are cut, so that a client cannot fill the log with a few requests.
const TEXT_BYTES_MAX: usize = 1_024;
/// Longer lists are cut, for the same reason.
const ITEMS_MAX: usize = 16;

/// Who sent a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Actor {
    /// The user's name, or `node ID`; `None`: a peer without a certificate.
    pub user: Option<String>,
    pub admin: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remote: Option<SocketAddr>,
    /// The id of the access key with which the user came through the gateway at `remote`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
}

impl Actor {
    pub(crate) fn new(peer: &Peer, remote: Option<SocketAddr>) -> Actor {
        let (user, admin) = match peer {
            Peer::User { name, admin, .. } => (Some(name.clone()), *admin),
            Peer::Node { id, .. } => (Some(format!("node {id}")), true),
            Peer::Anonymous => (None, false),
        };
        Actor {
            user,
            admin,
            remote,
            key: None,
        }
    }

    /// Describes a caller whose access key the gateway at `remote` has verified; `None` if the
    /// caller has a certificate.
    pub(crate) fn of_key(caller: &Caller, remote: SocketAddr) -> Option<Actor> {
        // The id is empty if a bucket policy has admitted an anonymous caller.
        let id = Some(&caller.key.as_ref()?.id).filter(|id| !id.is_empty());
        Some(Actor {
            key: id.cloned(),
            user: id.map(|_| caller.user.clone()),
            admin: caller.admin,
            remote: Some(remote),
        })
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
            claimed_key: None,
        }
    }

    pub(crate) fn act(name: &'static str, args: Value) -> Action {
        Action {
            is_act: true,
            ..Action::new(name).with(args)
        }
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
