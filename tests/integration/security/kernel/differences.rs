//! Where dfs differs from Linux on purpose. Any other difference fails the test, and so does an
//! entry of this list that no longer occurs.

use super::model::{Call, Case, Entry, Failure, Kind, SET_GID, SET_ID};
use dfs_client::types::Replacement;

pub struct Difference {
    /// What dfs does, and why.
    pub what: &'static str,
    pub applies: fn(&Case) -> bool,
}

pub const INTENDED: &[Difference] = &[
    Difference {
        what: "A write clears both set-id bits, whichever user makes it: the bits were granted to \
               the old content. Linux keeps them for root, and keeps setgid without group execute.",
        applies: |case| {
            matches!(case.call, Call::Overwrite(_) | Call::Append(_))
                && differs_only_in(case, SET_ID)
                && case.dfs.after[0].is_some_and(|file| file.mode & SET_ID == 0)
        },
    },
    Difference {
        what: "A chown of a file, or its creation in a group that is not the user's, clears setgid \
               even without group execute. On Linux that combination used to select mandatory \
               locking, which dfs does not have.",
        applies: |case| {
            let is_cleared = |it: Entry| it.kind == Kind::File && it.mode & (SET_GID | 0o010) == 0;
            matches!(case.call, Call::Chown(..) | Call::Create(_))
                && differs_only_in(case, SET_GID)
                && case.dfs.after[0].is_some_and(is_cleared)
        },
    },
    Difference {
        what: "A new directory gets the set-id bits of the requested mode, as from mkdir(1), which \
               adds them with a chmod. mkdir(2) ignores them.",
        applies: |case| matches!(case.call, Call::Mkdir(mode) if differs_only_in(case, mode & SET_ID)),
    },
    Difference {
        what: "Renaming an entry to its own name succeeds even if nothing may be replaced, as \
               rename(2) without flags does. Nothing changes.",
        applies: |case| {
            case.call == Call::Rename(case.path.clone(), Replacement::Never)
                && case.linux.verdict == Err(Failure::Exists)
                && case.dfs.verdict.is_ok()
                && case.dfs.after == case.before
        },
    },
    // In the rest both sides fail, with different errors.
    Difference {
        what: "No user can rename a directory to a path below it, or the reverse. dfs sees the \
               first by the two paths alone, and Linux the second.",
        applies: |case| {
            let Call::Rename(to, replace) = &case.call else {
                return false;
            };
            let is_below = |path: &str, dir: &str| path.starts_with(&format!("{dir}/"));
            let is_upward = is_below(&case.path, to);
            match errors(case) {
                Some((_, Failure::Invalid)) => {
                    is_below(to, &case.path) || is_upward && *replace == Replacement::Exchange
                }
                Some((Failure::NotEmpty, Failure::Denied | Failure::WrongKind)) => is_upward,
                _ => false,
            }
        },
    },
    Difference {
        what: "A source that cannot move to any other directory is reported before a fault of the \
               target, which may be in another shard. POSIX allows either error.",
        applies: |case| errors(case).is_some_and(|(_, dfs)| case.source_alone == Some(dfs)),
    },
    Difference {
        what: "The owner and mode of a shard's root are checked last, because only that shard has \
               them. A wrong kind or a target that is not empty is reported first.",
        applies: |case| {
            let [source, target] = case.before.map(|it| it.map(|it| it.kind == Kind::Dir));
            let is_true = match (&case.call, errors(case)) {
                (Call::Unlink, Some((Failure::Denied, Failure::WrongKind))) => source == Some(true),
                (Call::Rename(_, Replacement::Posix), Some((Failure::Denied, dfs))) => {
                    dfs == Failure::WrongKind && source.zip(target).is_some_and(|(a, b)| a != b)
                        || dfs == Failure::NotEmpty && (source, target) == (Some(true), Some(true))
                }
                _ => false,
            };
            is_true && case.is_reachable && case.has_shard_root
        },
    },
    Difference {
        what: "Creating or reading a file at the name of a directory says that it is a directory, \
               which tells the user more. `stat` would tell the same.",
        applies: |case| {
            let linux = match case.call {
                Call::Create(_) | Call::Symlink => Failure::Exists,
                Call::Read => Failure::Denied,
                _ => return false,
            };
            case.is_reachable
                && case.before[0].is_some_and(|it| it.kind == Kind::Dir)
                && errors(case) == Some((linux, Failure::WrongKind))
        },
    },
    Difference {
        what: "The extended attributes of an entry are read as a whole, with read permission. \
               Linux tells even a user without it that a hidden one is absent.",
        applies: |case| {
            case.call == Call::GetXattr("trusted.a")
                && case.is_reachable
                && errors(case) == Some((Failure::NotFound, Failure::Denied))
        },
    },
];

/// Returns the entry that covers a difference. None covers an operation that one side allows and
/// the other denies or hides.
pub fn find(case: &Case) -> Option<&'static Difference> {
    match (&case.linux.verdict, &case.dfs.verdict) {
        (Ok(_), Ok(_)) | (Err(_), Err(_)) | (Err(Failure::Exists), Ok(_)) => {
            INTENDED.iter().find(|it| (it.applies)(case))
        }
        (Ok(_), Err(_)) | (Err(_), Ok(_)) => None,
    }
}

/// Returns the errors of Linux and of dfs, if both failed.
fn errors(case: &Case) -> Option<(Failure, Failure)> {
    let linux = &case.linux.verdict;
    let dfs = &case.dfs.verdict;
    Some((*linux.as_ref().err()?, *dfs.as_ref().err()?))
}

/// Returns whether both sides succeeded, and the entries differ only in these mode bits.
fn differs_only_in(case: &Case, bits: u16) -> bool {
    let masked = |entry: Option<Entry>| {
        entry.map(|entry| Entry {
            mode: entry.mode & !bits,
            ..entry
        })
    };
    case.linux.verdict.is_ok()
        && case.dfs.verdict.is_ok()
        && case.linux.after.map(masked) == case.dfs.after.map(masked)
}
