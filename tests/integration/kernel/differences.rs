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
        what: "A chown of a file clears setgid even without group execute. On Linux that \
               combination used to select mandatory locking, which dfs does not have.",
        applies: |case| {
            matches!(case.call, Call::Chown(..))
                && differs_only_in(case, SET_GID)
                && case.dfs.after[0]
                    .is_some_and(|it| it.kind == Kind::File && it.mode & SET_ID == 0)
        },
    },
    Difference {
        what: "A new directory gets the set-id bits of the requested mode, as from mkdir(1), which \
               adds them with a chmod. mkdir(2) ignores them.",
        applies: |case| matches!(case.call, Call::Mkdir(mode) if differs_only_in(case, mode & SET_ID)),
    },
    Difference {
        what: "The extended attributes of an entry are one record, which is read as a whole with \
               read permission. Linux hides `trusted.*` from ordinary users.",
        applies: |case| {
            case.call == Call::GetXattr("trusted.a")
                && case.before[0].is_some()
                && case.is_reachable
                && case.linux.verdict == Err(Failure::NotFound)
                && !case.user.is_root()
        },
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
        what: "A rename of a directory to a path below it is rejected by the two paths alone, \
               before the target is looked up. That reveals nothing about the target.",
        applies: |case| {
            let inside = format!("{}/", case.path);
            matches!(&case.call, Call::Rename(to, _) if to.starts_with(&inside))
                && case.before[0].is_some_and(|it| it.kind == Kind::Dir)
                && matches!(errors(case), Some((_, Failure::Invalid)))
        },
    },
    Difference {
        what: "A rename that fails for several reasons may report another of them, as POSIX \
               allows: its source and target may be in two shards, and the source's decides first.",
        applies: |case| {
            matches!(case.call, Call::Rename(..)) && case.is_reachable && errors(case).is_some()
        },
    },
    Difference {
        what: "The rmdir of a shard's root that is not empty says so before the sticky bit is \
               checked, because only that shard knows the root's owner.",
        applies: |case| {
            case.call == Call::Rmdir
                && case.is_reachable
                && errors(case) == Some((Failure::Denied, Failure::NotEmpty))
        },
    },
    Difference {
        what: "Creating or reading a file at the name of a directory says that it is a directory, \
               which tells the user more. `stat` would tell the same.",
        applies: |case| {
            matches!(case.call, Call::Create(_) | Call::Symlink | Call::Read)
                && case.is_reachable
                && case.before[0].is_some_and(|it| it.kind == Kind::Dir)
                && matches!(errors(case), Some((_, Failure::WrongKind)))
        },
    },
    Difference {
        what: "Removing an absent attribute says that it is absent, even if the user could not \
               have set it. The rules for names apply to what would change.",
        applies: |case| {
            let is_link = case.before[0].is_some_and(|it| it.kind == Kind::Symlink);
            matches!(case.call, Call::RemoveXattr(name) if is_link || name == "trusted.a")
                && case.is_reachable
                && errors(case) == Some((Failure::Denied, Failure::NotFound))
        },
    },
];

/// Returns the errors of Linux and of dfs, if both failed.
fn errors(case: &Case) -> Option<(Failure, Failure)> {
    let (linux, dfs) = (&case.linux.verdict, &case.dfs.verdict);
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
