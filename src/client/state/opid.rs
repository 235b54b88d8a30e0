//! Pure: operation ids, which identify changes for deduplication, in binary and text form.
//!
//! An automatic id is `SESSION-SLOT-SEQ`. A caller-supplied id (`--op-id`) is hashed into a
//! separate session for each step of the command, with slot 0 and sequence number 1, so that any
//! client that sends the same request with that id gets the stored reply. An automatic id may also
//! be supplied, to send its request again.

use crate::api::options::OpIds;
use dfs_core::error::{Error, Result};
use dfs_core::types::{OpSeq, SessionId, SessionSlot};
use std::fmt;

/// The identity under which a shard stores the reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct OpId {
    pub(crate) session: SessionId,
    pub(crate) slot: SessionSlot,
    pub(crate) seq: OpSeq,
}

/// Step name of the marker that a multi-request command records before its first request. It cannot
/// collide with a path. It is hashed into ids, so the text must not change.
pub(crate) const START_STEP: &str = "#begun";
/// Step name of the marker that says that a reply may be on none of the command's paths.
pub(crate) const MOVED_STEP: &str = "#moved";

impl OpId {
    /// Stands for the id of an operation that no shard has executed.
    pub(crate) const UNSENT: OpId = OpId {
        session: SessionId([0; 16]),
        slot: SessionSlot(0),
        seq: OpSeq(0),
    };

    /// Derives the id of one step from a caller-supplied id. The empty step is a command's only
    /// change, or the end marker of a multi-request command.
    pub(crate) fn given(id: &str, step: &str) -> OpId {
        OpId {
            session: SessionId(derive(id, step)),
            slot: SessionSlot(0),
            seq: OpSeq(1),
        }
    }

    /// Parses `SESSION-SLOT-SEQ`.
    pub(crate) fn parse(text: &str) -> Option<OpId> {
        let mut parts = text.splitn(3, '-');
        Some(OpId {
            session: SessionId::parse(parts.next()?)?,
            slot: SessionSlot(parts.next()?.parse().ok()?),
            seq: OpSeq(parts.next()?.parse().ok()?),
        })
    }

    /// Returns the id of one step under the supplied `text`. An automatic id is used as it is.
    ///
    /// # Errors
    /// `usage` for a step or a numbered part of an automatic id, which identifies a single request.
    pub(crate) fn for_step(text: &str, step: &str) -> Result<OpId> {
        // The items of one command are distinguished by a suffix `.NUMBER`.
        let (stem, part) = match text.rsplit_once('.') {
            Some((stem, number)) if number.bytes().all(|b| b.is_ascii_digit()) => (stem, true),
            _ => (text, false),
        };
        match Self::parse(stem) {
            None => Ok(Self::given(text, step)),
            Some(id) if step.is_empty() && !part => Ok(id),
            Some(_) => Err(Error::usage(format!(
                "the operation id {stem} identifies a single request, but this command needs \
                 several"
            ))
            .hint("choose an id of your own")),
        }
    }

    /// Converts user input: either an automatic id or any caller-supplied text.
    pub(crate) fn from_user(text: &str) -> OpId {
        Self::parse(text).unwrap_or_else(|| Self::given(text, ""))
    }
}

impl OpIds {
    /// Returns whether a command can have several requests under this id.
    pub(crate) fn has_steps(&self) -> bool {
        let has_steps = |text| OpId::for_step(text, START_STEP).is_ok();
        self.text().is_some_and(has_steps)
    }
}

impl fmt::Display for OpId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.session, self.slot, self.seq)
    }
}

fn derive(id: &str, step: &str) -> [u8; 16] {
    let mut hasher = blake3::Hasher::new();
    for part in ["op-id", id, step] {
        // The length prefix makes the encoding of the triple unambiguous.
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part.as_bytes());
    }
    let mut out = [0; 16];
    out.copy_from_slice(&hasher.finalize().as_bytes()[..16]);
    out
}

/// Returns the id by which the user can look up a request: the supplied or generated text if the
/// request was sent under it, otherwise `SESSION-SLOT-SEQ`, as for one step of several.
pub(crate) fn display_id(ids: &OpIds, step: &str, sent: OpId) -> String {
    let is_sent_under = |id: &str| OpId::for_step(id, "").is_ok_and(|named| named == sent);
    match ids.text() {
        Some(id) if step.is_empty() && is_sent_under(id) => id.to_owned(),
        _ => sent.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    #[test]
    fn text_form_round_trips() {
        let id = OpId {
            session: SessionId([0xab; 16]),
            slot: SessionSlot(63),
            seq: OpSeq(1_000),
        };
        assert_eq!(OpId::parse(&id.to_string()), Some(id));
        assert_eq!(OpId::from_user(&id.to_string()), id);
        for bad in ["", "x", "ab-1-2", &format!("{}-1", id.session), "a-b-c"] {
            assert_eq!(OpId::parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn supplied_ids_are_deterministic_and_differ_by_step() {
        assert_eq!(OpId::given("x", ""), OpId::from_user("x"));
        assert_ne!(OpId::given("x", ""), OpId::given("x", "/a"));
        assert_ne!(OpId::given("xy", ""), OpId::given("x", "y"));
    }

    #[test]
    fn automatic_id_is_used_as_is_and_has_no_steps() {
        let id = OpId {
            session: SessionId([0xab; 16]),
            slot: SessionSlot(6),
            seq: OpSeq(9),
        };
        assert_eq!(OpId::for_step(&id.to_string(), "").unwrap(), id);
        assert_eq!(
            OpId::for_step("x.1", "/a").unwrap(),
            OpId::given("x.1", "/a")
        );
        for (text, step) in [(id.to_string(), "/a"), (format!("{id}.0"), "")] {
            assert_eq!(OpId::for_step(&text, step).unwrap_err().code, Code::Usage);
        }
    }
}
