//! Pure: the subject of a certificate and its text form in the common name. The CA writes it, and
//! `net` trusts it once the chain is verified.

use crate::error::{Error, Result};
use crate::limits::USER_NAME_BYTES_MAX;
use crate::values::{NodeId, Uid};
use std::fmt;

/// The node, user or volume that a certificate identifies.
///
/// The text form is `node:17`, `volume:UID`, `user:NAME:GROUP` or `admin:NAME:GROUP`. Names consist
/// of 1 to 32 ASCII letters, digits, `_`, `.`, `-` and `@`, and start with a letter, a digit or `_`, which
/// makes the text unambiguous.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Subject {
    Node(NodeId),
    User {
        name: String,
        /// Primary group, which owns the files that the user creates.
        group: String,
        /// Whether the user may run commands that change the cluster.
        admin: bool,
    },
    /// The mount of a volume on one host. The uid is that of its attachment in the cluster view.
    Volume(Uid),
}

/// The kind of subject that a certificate is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum SubjectKind {
    Node,
    /// A client: a user or a volume.
    User,
}

impl Subject {
    /// Returns whether this is a node or a client.
    pub fn kind(&self) -> SubjectKind {
        match self {
            Subject::Node(_) => SubjectKind::Node,
            Subject::User { .. } | Subject::Volume(_) => SubjectKind::User,
        }
    }

    /// Creates a user subject, validating the names.
    ///
    /// # Errors
    /// `usage` if a name is invalid.
    pub fn user(name: &str, group: &str, admin: bool) -> Result<Subject> {
        check_name("user", name)?;
        check_name("group", group)?;
        Ok(Subject::User {
            name: name.to_owned(),
            group: group.to_owned(),
            admin,
        })
    }

    /// Parses the text that `Display` writes.
    ///
    /// # Errors
    /// `usage` for any other text.
    pub fn parse(text: &str) -> Result<Subject> {
        let reject = || Error::usage("bad certificate subject (neither a node nor a user)");
        let (kind, rest) = text.split_once(':').ok_or_else(reject)?;
        if kind == "node" {
            let id = rest.parse::<u64>().map_err(|_| reject())?;
            // Accept only the canonical form: no sign and no leading zeros. Ids start at 1.
            if id == 0 || id.to_string() != rest {
                return Err(reject());
            }
            return Ok(Subject::Node(NodeId(id)));
        }
        if kind == "volume" {
            let uid = rest.parse().map(Uid).ok();
            let uid = uid.filter(|uid| uid.is_attachment() && uid.to_string() == rest);
            return uid.map(Subject::Volume).ok_or_else(reject);
        }
        let admin = match kind {
            "admin" => true,
            "user" => false,
            _ => return Err(reject()),
        };
        let (name, group) = rest.split_once(':').ok_or_else(reject)?;
        Subject::user(name, group, admin)
    }

    /// Validates a value that was constructed directly. Values from `parse` and `user` always pass.
    pub fn check(&self) -> Result<()> {
        Subject::parse(&self.to_string()).map(drop)
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Node(id) => write!(f, "node:{id}"),
            Subject::Volume(uid) => write!(f, "volume:{uid}"),
            Subject::User { name, group, admin } => {
                let kind = if *admin { "admin" } else { "user" };
                write!(f, "{kind}:{name}:{group}")
            }
        }
    }
}

fn check_name(what: &str, name: &str) -> Result<()> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-@".contains(&byte);
    let why = match name.as_bytes() {
        [] => "it is empty",
        bytes if bytes.len() > USER_NAME_BYTES_MAX => "it is longer than 32 bytes",
        [first, ..] if !first.is_ascii_alphanumeric() && *first != b'_' => {
            "it must begin with a letter, a digit or `_`"
        }
        bytes if !bytes.iter().all(|&byte| allowed(byte)) => {
            "only ASCII letters, digits, `_`, `.`, `-` and `@` are allowed"
        }
        _ => return Ok(()),
    };
    Err(Error::usage(format!("bad {what} name ({why})")).hint(format!("use another {what} name")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn rejects_malformed_subjects() {
        let long = format!("user:{}:g", "x".repeat(33));
        for bad in [
            "",
            "node",
            "node:",
            "node:0",
            "node:+1",
            "node:01",
            "node:x",
            "nodes:1",
            "user:a",
            "user::g",
            "user:a:",
            "user:a:b:c",
            "user:-a:g",
            "user:a b:g",
            "user:é:g",
            "root:a:b",
            &long,
        ] {
            assert!(Subject::parse(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn directly_constructed_subject_with_a_colon_fails_check() {
        let invalid = Subject::User {
            name: "eve:admin".into(),
            group: "g".into(),
            admin: false,
        };
        assert!(invalid.check().is_err());
    }

    proptest! {
        #[test]
        fn text_round_trips(name in "[a-z0-9_][a-zA-Z0-9_.@-]{0,31}", group in "[a-z]{1,32}",
                               admin: bool, id in 1u64..) {
            for subject in [Subject::user(&name, &group, admin).unwrap(), Subject::Node(NodeId(id))] {
                prop_assert_eq!(Subject::parse(&subject.to_string()).unwrap(), subject);
            }
        }

        #[test]
        fn arbitrary_text_does_not_panic(text in ".*") {
            if let Ok(subject) = Subject::parse(&text) {
                prop_assert_eq!(subject.to_string(), text);
            }
        }
    }
}
