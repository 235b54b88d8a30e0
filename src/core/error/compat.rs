//! Hides the reasons that were added after dfs 0.21 from older clients and nodes, which would fail
//! to decode the entire response. Nodes encode their responses through [`encode_for`].
//!
//! An error loses such a reason, and keeps its code, message and hint. The rejection of an
//! operation has no text, so it gets an older reason with the same exit status. Errors are nested
//! in many responses, so this happens while they are serialized. Stored records are not affected.

use crate::error::code::Code;
use crate::error::reason::{Invalid, Reason};
use crate::values::GroupId;
use serde::{Serialize, Serializer};
use std::cell::Cell;

/// The first version that can decode all reasons.
pub const ALL_REASONS_SINCE: [u64; 3] = [0, 22, 0];

thread_local! {
    /// Whether a reason has been hidden; `None` unless this thread encodes for an older build.
    static HAS_HIDDEN: Cell<Option<bool>> = const { Cell::new(None) };
}

/// Returns the result of `encode`, with only reasons that its receiver can decode. `is_current`
/// says whether the receiver runs [`ALL_REASONS_SINCE`] or newer, and is called only if that
/// matters.
pub fn encode_for(is_current: impl FnOnce() -> bool, encode: impl Fn() -> Vec<u8>) -> Vec<u8> {
    /// Ends the hiding even if `encode` panics.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            HAS_HIDDEN.set(None);
        }
    }

    let _reset = Reset;
    HAS_HIDDEN.set(Some(false));
    let compatible = encode();
    if HAS_HIDDEN.take() == Some(true) && is_current() {
        return encode();
    }
    compatible
}

/// Serializes the reason of a rejection.
///
/// # Errors
/// Those of the serializer.
pub fn reason<S: Serializer>(reason: &Reason, to: S) -> Result<S::Ok, S::Error> {
    if hide(*reason) {
        return substitute(*reason).serialize(to);
    }
    reason.serialize(to)
}

/// Serializes the reason of an error.
pub(super) fn optional_reason<S: Serializer>(
    reason: &Option<Reason>,
    to: S,
) -> Result<S::Ok, S::Error> {
    let shown = match *reason {
        Some(reason) if !hide(reason) => Some(reason),
        // A mount answers both with `EXDEV`.
        Some(Reason::TooManyUserShards { .. }) => Some(Reason::DepthUnknown),
        _ => None,
    };
    shown.serialize(to)
}

/// Returns whether a reason must be hidden now, and notes that.
fn hide(reason: Reason) -> bool {
    let is_hidden = HAS_HIDDEN.get().is_some() && is_new(reason);
    if is_hidden {
        HAS_HIDDEN.set(Some(true));
    }
    is_hidden
}

/// Compares positions with the last variants of 0.21, so that an appended one needs no entry here.
fn is_new(reason: Reason) -> bool {
    match reason {
        Reason::Invalid(what) => what as u32 > Invalid::Part as u32,
        _ => position(reason) > position(Reason::StalePath),
    }
}

fn position(reason: Reason) -> u32 {
    let bytes = postcard::to_stdvec(&reason).expect("encoding to memory cannot fail");
    postcard::from_bytes(&bytes).expect("an enum starts with the position of its variant")
}

/// Returns the reason of 0.21 to which a client reacts in the most similar way.
fn substitute(reason: Reason) -> Reason {
    match reason.code() {
        // A file handle then repeats its write in a cheaper form.
        _ if reason == Reason::OverBudget => Reason::TooManyExtents,
        Code::Usage => Reason::Invalid(Invalid::Payload),
        Code::NotFound => Reason::NoSuchEntry,
        Code::Exists => Reason::NameTaken,
        Code::Conflict | Code::NotEmpty | Code::HistoryGone => Reason::StalePath,
        Code::Denied => Reason::NotOwner,
        Code::Locked => Reason::LockedBelow,
        Code::Corrupt => Reason::HashMismatch,
        Code::NoSpace => Reason::TooManyLeases { max: 0 },
        Code::Busy => Reason::PreparationOutdated,
        Code::Redirect => Reason::WrongShard,
        Code::Unavailable | Code::NotStored => Reason::ShardUnreachable {
            shard: GroupId::FIRST,
        },
        Code::Failed | Code::Partial | Code::Interrupted => Reason::PosixUnsupported,
    }
}
