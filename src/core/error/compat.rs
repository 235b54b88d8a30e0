//! Keeps errors compatible with older feature levels. Nodes encode their responses through
//! [`encode_for`], which hides the reasons that would make the receiver fail to decode all of it.
//!
//! An error loses such a reason, and keeps its code, message and hint. The rejection of an
//! operation has no text, so it gets an older reason with the same exit status. Errors are nested
//! in many responses, so this happens while they are serialized. Stored records are not affected.

use crate::error::code::Code;
use crate::error::reason::{Invalid, Reason};
use crate::error::versioning::VersioningReason;
use crate::values::{FeatureLevel, GroupId};
use serde::{Serialize, Serializer};
use std::cell::Cell;

/// The last variants of `Reason` and `Invalid` that each level can decode.
const LAST_REASONS: [(FeatureLevel, Reason, Invalid); 8] = [
    (FeatureLevel::OLDEST, Reason::StalePath, Invalid::Part),
    (
        FeatureLevel::V0_22,
        Reason::TooManyUserShards { max: 0 },
        Invalid::Part,
    ),
    (FeatureLevel::V0_23, Reason::UnknownRequest, Invalid::Part),
    (
        FeatureLevel::V0_24,
        Reason::InvalidSchedule,
        Invalid::Snapshot,
    ),
    (
        FeatureLevel::V0_25,
        Reason::OnlyOwnerRewrites,
        Invalid::Snapshot,
    ),
    (FeatureLevel::V0_27, Reason::RangeInUse, Invalid::Snapshot),
    (
        FeatureLevel::V0_29,
        Reason::Versioning(VersioningReason::LegalHold),
        Invalid::Snapshot,
    ),
    (
        FeatureLevel::V0_30,
        Reason::Delegated {
            shard: GroupId::FIRST,
            fence: 0,
        },
        Invalid::Snapshot,
    ),
];

thread_local! {
    /// The level for which this thread encodes a response; `None`: it encodes none.
    static RECEIVER: Cell<Option<FeatureLevel>> = const { Cell::new(None) };
    /// Whether a reason of that response has been hidden.
    static HAS_HIDDEN: Cell<bool> = const { Cell::new(false) };
}

/// Returns the result of `encode`, with only reasons that its receiver can decode. `receiver`
/// returns the receiver's level, and is called only if that matters.
pub fn encode_for(
    receiver: impl FnOnce() -> FeatureLevel,
    encode: impl Fn() -> Vec<u8>,
) -> Vec<u8> {
    /// Ends the hiding even if `encode` panics.
    struct Reset;
    impl Drop for Reset {
        fn drop(&mut self) {
            RECEIVER.set(None);
            HAS_HIDDEN.set(false);
        }
    }

    let _reset = Reset;
    RECEIVER.set(Some(FeatureLevel::OLDEST));
    let compatible = encode();
    if !HAS_HIDDEN.get() {
        return compatible;
    }
    RECEIVER.set(Some(receiver().max(FeatureLevel::OLDEST)));
    encode()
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
        Some(reason @ (Reason::NoSuchSnapshot | Reason::SnapshotReadOnly)) => {
            Some(substitute(reason))
        }
        _ => None,
    };
    shown.serialize(to)
}

/// Returns whether a value that needs `level` must be serialized in an older form now.
pub fn is_receiver_before(level: FeatureLevel) -> bool {
    hide_if(|receiver| receiver < level)
}

/// Returns whether a reason must be hidden now.
fn hide(reason: Reason) -> bool {
    hide_if(|receiver| !can_decode(receiver, reason))
}

/// Returns whether the receiver is too old for a value, and notes that.
fn hide_if(is_too_old: impl FnOnce(FeatureLevel) -> bool) -> bool {
    let is_hidden = RECEIVER.get().is_some_and(is_too_old);
    if is_hidden {
        HAS_HIDDEN.set(true);
    }
    is_hidden
}

fn can_decode(receiver: FeatureLevel, reason: Reason) -> bool {
    let mut known = LAST_REASONS
        .into_iter()
        .filter(|(level, ..)| *level <= receiver);
    known.any(|(_, last, last_invalid)| match reason {
        Reason::Invalid(what) => what as u32 <= last_invalid as u32,
        _ => position(reason) <= position(last),
    })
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
        // A mount answers `ENOTEMPTY` and `EACCES`.
        _ if reason == Reason::HasSnapshots => Reason::NotEmpty { entries: 0 },
        _ if reason == Reason::SnapshotReadOnly => Reason::NoWritePermission,
        _ if reason == VersioningReason::HasVersions.into() => Reason::NotEmpty { entries: 0 },
        // A mount answers `EXDEV`.
        _ if reason == VersioningReason::MustCopy.into() => Reason::DepthUnknown,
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
