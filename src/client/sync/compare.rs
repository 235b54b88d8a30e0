//! Pure: pairs the names of two sorted listings, and decides what to do about each pair.

use crate::local::SELINUX_LABEL;
use crate::local::names::listing_order;
use dfs_core::types::{
    Gid, Kind, MODE_BITS, SET_ID_BITS, Special, Timestamp, Uid, WallTime, Xattrs,
};
use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ffi::OsString;
use std::time::Duration;

/// A name of one listing or of both.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Paired<R> {
    pub(super) name: OsString,
    pub(super) is_local: bool,
    pub(super) remote: Option<R>,
}

/// Merges a page of the remote listing with the local names that it covers, and takes those from
/// `local`. Only the last page shows that the remaining local names have no remote entry. The
/// result is lazy: it may be dropped and made again with what is left.
pub(super) fn merge<'a, R>(
    local: &'a mut VecDeque<OsString>,
    page: &'a mut VecDeque<(OsString, R)>,
    is_last_page: bool,
) -> impl Iterator<Item = Paired<R>> + 'a {
    std::iter::from_fn(move || {
        let order = match (local.front(), page.front()) {
            (Some(local), Some((remote, _))) => listing_order(local, remote),
            (None, Some(_)) => Ordering::Greater,
            (Some(_), None) if is_last_page => Ordering::Less,
            (_, None) => return None,
        };
        let local = order.is_le().then(|| local.pop_front()).flatten();
        let (name, remote) = order.is_ge().then(|| page.pop_front()).flatten().unzip();
        Some(Paired {
            is_local: local.is_some(),
            name: local.or(name)?,
            remote,
        })
    })
}

/// The time since the sync began, by the clock of one side. Only durations are compared between
/// machines, so their clocks need not agree.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Period {
    start: WallTime,
    end: WallTime,
}

impl Period {
    /// `elapsed` must have been measured before the clock showed `now`.
    pub(super) fn until(now: WallTime, elapsed: Duration) -> Period {
        let start = WallTime(now.0.saturating_sub(elapsed.as_millis() as i64));
        Period { start, end: now }
    }

    pub(super) fn contains(self, time: Timestamp) -> bool {
        let millis = time.wall_time().0;
        self.start.0 < millis && millis <= self.end.0
    }
}

/// An entry of either side.
#[derive(Clone, Debug)]
pub(super) struct State {
    pub(super) kind: Kind,
    pub(super) special: Option<Special>,
    /// Bytes; matters only for a regular file.
    pub(super) size: u64,
    pub(super) mtime: Timestamp,
    pub(super) mode: u16,
    /// The mode of a copy without its ACL.
    pub(super) plain_mode: u16,
    pub(super) owner: (Uid, Gid),
    /// With the ACLs. They are compared, and complete, only with `archive`.
    pub(super) xattrs: Xattrs,
    /// The hash of its content is known without a download.
    pub(super) has_hash: bool,
    /// It has hard links, whose attributes would change with its own.
    pub(super) has_other_names: bool,
}

/// What to do about one name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// The target is like the source.
    Skip,
    /// Only the target has it, and it stays.
    Keep,
    /// Only one side is a directory, and the target may not be removed.
    Refuse,
    /// The source is a special file that is not copied.
    LeaveOut,
    Copy,
    /// Compare the contents, and then copy or go on with [`Rules::for_equal_content`].
    Verify,
    SetAttrs,
    Remove,
    /// One side or both have a directory, whose entries must be visited.
    Enter,
}

/// What decides an [`Action`], apart from the two entries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub(super) archive: bool,
    pub(super) delete: bool,
    pub(super) checksum: bool,
    /// The caller's user and group at the target.
    pub(super) user: (Uid, Gid),
    /// The caller is root or an administrator at the target.
    pub(super) is_privileged: bool,
    /// The precision of the local file system's times, in nanoseconds.
    pub(super) time_step_ns: u32,
}

impl Rules {
    pub(super) fn decide(&self, source: Option<&State>, target: Option<&State>) -> Action {
        let is_dir = |state: &State| state.kind == Kind::Dir;
        match (source, target) {
            (None, Some(target)) if self.delete && is_dir(target) => Action::Enter,
            (None, Some(_)) if self.delete => Action::Remove,
            (None, _) => Action::Keep,
            (Some(source), _) if !self.keeps(source.kind) => Action::LeaveOut,
            (Some(source), Some(target)) if !self.delete && is_dir(source) != is_dir(target) => {
                Action::Refuse
            }
            (Some(source), _) if is_dir(source) || target.is_some_and(is_dir) => Action::Enter,
            (Some(source), Some(target)) => self.for_files(source, target),
            (Some(_), None) => Action::Copy,
        }
    }

    fn for_files(&self, source: &State, target: &State) -> Action {
        if source.special != target.special || source.size != target.size {
            return Action::Copy;
        }
        let has_bytes = source.kind == Kind::File && source.size > 0;
        if !has_bytes || !self.checksum && self.has_same_time(source, target) {
            return self.for_equal_content(source, target);
        }
        // A file that was only touched needs no new version, if finding that out is cheap.
        if self.checksum || source.has_hash && target.has_hash {
            Action::Verify
        } else {
            Action::Copy
        }
    }

    pub(super) fn for_equal_content(&self, source: &State, target: &State) -> Action {
        match (self.has_same_attrs(source, target), target.has_other_names) {
            (true, _) => Action::Skip,
            (false, false) => Action::SetAttrs,
            (false, true) => Action::Copy,
        }
    }

    /// Compares only what the target can get, so that a second sync finds nothing to do.
    pub(super) fn has_same_attrs(&self, source: &State, target: &State) -> bool {
        let keeps_owner = self.archive && (self.is_privileged || source.owner == self.user);
        let mode_bits = match (source.kind, keeps_owner) {
            (Kind::Symlink, _) => 0,
            (_, true) => MODE_BITS,
            (_, false) => MODE_BITS & !SET_ID_BITS,
        };
        let mut xattrs = source
            .xattrs
            .0
            .iter()
            .filter(|(name, _)| self.may_set(name));
        let is_same = |one: u16, other: u16| (one ^ other) & mode_bits == 0;
        let has_same_rest = if self.archive {
            is_same(source.mode, target.mode)
                && xattrs.all(|(name, value)| target.xattrs.0.get(name) == Some(value))
                && self.stale_xattrs(source, target).is_empty()
        } else {
            // The target may have the ACL from an earlier copy.
            is_same(source.plain_mode, target.mode)
                || is_same(source.plain_mode, target.plain_mode)
                    && is_same(source.mode, target.mode)
        };
        self.has_same_time(source, target)
            && (!keeps_owner || source.owner == target.owner)
            && has_same_rest
    }

    /// Returns the extended attributes that the target must lose.
    fn stale_xattrs(&self, source: &State, target: &State) -> Vec<String> {
        let is_stale = |name: &&String| {
            !source.xattrs.0.contains_key(*name) && self.may_set(name) && *name != SELINUX_LABEL
        };
        target.xattrs.0.keys().filter(is_stale).cloned().collect()
    }

    fn has_same_time(&self, source: &State, target: &State) -> bool {
        let steps = |time: Timestamp| {
            let nanos = i128::from(time.seconds()) * 1_000_000_000 + i128::from(time.nanos());
            nanos.div_euclid(self.time_step_ns.into())
        };
        steps(source.mtime) == steps(target.mtime)
    }

    fn may_set(&self, xattr: &str) -> bool {
        self.is_privileged || !Xattrs::is_privileged(xattr)
    }

    fn keeps(&self, kind: Kind) -> bool {
        match kind {
            Kind::File | Kind::Dir | Kind::Symlink => true,
            Kind::Fifo | Kind::Socket => self.archive,
            Kind::CharDevice | Kind::BlockDevice => self.archive && self.is_privileged,
            Kind::DeleteMarker => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Copy, Enter, Keep, LeaveOut, Refuse, Remove, SetAttrs, Skip, Verify};
    use super::*;

    /// Returns the rules of a user with these flags.
    fn rules(flags: &str) -> Rules {
        Rules {
            archive: flags.contains("archive"),
            delete: flags.contains("delete"),
            checksum: flags.contains("checksum"),
            user: (Uid(1), Gid(1)),
            is_privileged: flags.contains("root"),
            time_step_ns: if flags.contains("fat") {
                2_000_000_000
            } else {
                1
            },
        }
    }

    /// Returns a file that differs from the plain one as the words say; none for `-`.
    fn state(words: &str) -> Option<State> {
        let mut state = State {
            kind: Kind::File,
            special: None,
            size: 5,
            mtime: Timestamp::new(-10, 0)?,
            mode: 0o644,
            plain_mode: 0,
            owner: (Uid(1), Gid(1)),
            xattrs: Xattrs::default(),
            has_hash: true,
            has_other_names: false,
        };
        for word in words.split_whitespace() {
            match word {
                "-" => return None,
                "dir" => state.kind = Kind::Dir,
                "link" => state.special = Some(Special::Symlink("a".into())),
                "relinked" => state.special = Some(Special::Symlink("b".into())),
                "fifo" => state.special = Some(Special::Fifo),
                "empty" => state.size = 0,
                "+1ns" => state.mtime = Timestamp::new(-10, 1)?,
                "+1s" => state.mtime = Timestamp::new(-9, 0)?,
                "+2s" => state.mtime = Timestamp::new(-8, 0)?,
                "chmod" => state.mode = 0o600,
                "setuid" => state.mode |= 0o4000,
                "chown" => state.owner = (Uid(2), Gid(2)),
                "unhashed" => state.has_hash = false,
                "linked" => state.has_other_names = true,
                xattr => drop(state.xattrs.0.insert(xattr.into(), "value".into())),
            }
        }
        state.plain_mode = state.mode;
        state.kind = state.special.as_ref().map_or(state.kind, Special::kind);
        Some(state)
    }

    #[test]
    fn each_pair_of_entries_gets_its_action() {
        let table = [
            ("", "", "", Skip),
            ("", "", "-", Copy),
            ("", "", "empty", Copy),
            ("", "+1ns", "", Verify),
            ("", "+1ns", "unhashed", Copy),
            ("", "empty +1s", "empty", SetAttrs),
            ("checksum", "", "unhashed", Verify),
            ("checksum", "", "empty", Copy),
            ("fat", "+1s", "", Skip),
            ("fat", "+2s", "", Verify),
            ("", "chmod", "", SetAttrs),
            ("", "chmod", "linked", Copy),
            ("", "chmod linked", "", SetAttrs),
            ("", "setuid chown", "", Skip),
            ("archive", "setuid", "", SetAttrs),
            ("archive", "setuid chown", "", Skip),
            ("archive root", "chown", "", SetAttrs),
            ("archive", "user.a", "user.a", Skip),
            ("archive", "user.a", "", SetAttrs),
            ("archive", "", "user.a", SetAttrs),
            ("archive", "trusted.a", "trusted.b", Skip),
            ("archive root", "", "security.capability", SetAttrs),
            ("archive root", "", "security.selinux", Skip),
            ("checksum", "link chmod", "link", Skip),
            ("", "link +1s", "link", SetAttrs),
            ("", "link", "relinked", Copy),
            ("", "link", "", Copy),
            ("", "", "link", Copy),
            ("delete", "fifo", "dir", LeaveOut),
            ("archive", "fifo", "-", Copy),
            ("", "dir", "link", Refuse),
            ("", "", "dir", Refuse),
            ("delete", "dir", "link", Enter),
            ("delete", "", "dir", Enter),
            ("", "-", "", Keep),
            ("", "-", "dir", Keep),
            ("delete", "-", "fifo", Remove),
            ("delete", "-", "dir", Enter),
        ];
        for (flags, source, target, expected) in table {
            let action = rules(flags).decide(state(source).as_ref(), state(target).as_ref());
            assert_eq!(action, expected, "[{flags}] [{source}] to [{target}]");
        }
    }

    #[test]
    fn a_page_decides_only_about_the_names_that_it_covers() {
        // Local names, remote names, whether the page is the last, the pairs.
        let table = [
            ("", "", true, ""),
            ("a c", "b c d", true, "a< b> c<> d>"),
            ("a c e", "b", true, "a< b> c< e<"),
            ("a c e", "b c", false, "a< b> c<>"),
            ("a", "", false, ""),
            ("B a-b a.b ä", "a a.b", true, "B< a> a-b< a.b<> ä<"),
        ];
        for (local, remote, is_last, expected) in table {
            let mut local = local.split_whitespace().map(OsString::from).collect();
            let mut page = remote.split_whitespace().map(|n| (n.into(), ">")).collect();
            let show = |pair: Paired<&str>| {
                let local = if pair.is_local { "<" } else { "" };
                format!(
                    "{}{local}{}",
                    pair.name.display(),
                    pair.remote.unwrap_or("")
                )
            };
            let pairs: Vec<_> = merge(&mut local, &mut page, is_last).map(show).collect();
            assert_eq!(pairs.join(" "), expected);
        }
    }
}
