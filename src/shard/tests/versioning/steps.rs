//! The steps of a random history. A key is a path relative to `/b`.

use super::support::{PERIOD, retaining};
use dfs_core::types::{RetentionMode, Versioning};
use proptest::prelude::*;
use proptest::sample::select;

pub type Key = &'static str;
/// The mode and the duration of a retention.
pub type Term = (RetentionMode, u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum User {
    /// The owner of the tree.
    Ann,
    Bob,
    Admin,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Change(User, Key, Change),
    /// Removes all files below a directory, and then the directories.
    RemoveTree(User, Key),
    SetState(Versioning),
    /// Renames the entire tree or, with `true`, removes it. Then brings it back.
    DisplaceTree(bool),
    Wait(u64),
    SetClockError(i64),
    /// With `true`, `gc --now`.
    Maintenance(bool),
    Split(Key),
    /// With `true`, the leader dies before the commit.
    Merge(Key, bool),
    /// Splits a name range off or, in the other kind of history, takes a snapshot.
    Divide(Key),
    /// Merges a name range, or removes a snapshot.
    Undivide(Key),
}

#[derive(Clone, Copy, Debug)]
pub enum Change {
    /// Through S3, with a retention and a legal hold.
    Put(Option<Term>, bool),
    Delete,
    Mkdir,
    Write {
        appends: bool,
        is_posix: bool,
    },
    Remove {
        is_posix: bool,
    },
    Purge,
    Undelete,
    Rename(Key),
    Exchange(Key),
    Rewrite,
    /// The position counts from the latest version, and wraps.
    Version(usize, VersionChange),
}

#[derive(Clone, Copy, Debug)]
pub enum VersionChange {
    Erase {
        bypass: bool,
    },
    /// With `true`, the rule has seen other attributes.
    Expire(Place, bool),
    Retain {
        term: Option<Term>,
        bypass: bool,
    },
    Hold(bool),
    Tag(Option<&'static str>),
}

/// Where a lifecycle rule claims to have found a version.
#[derive(Clone, Copy, Debug)]
pub enum Place {
    Current,
    /// Behind the version at a position, and behind this many noncurrent ones.
    Behind(usize, u32),
    LoneMarker,
}

/// The prefix, the delimiter and the page size of a listing.
pub type Listing = (&'static str, &'static str, u32);

pub fn any_listing() -> impl Strategy<Value = Listing> {
    (
        select(&["", "", "d", "d/", "e/a"][..]),
        select(&["", "/", "-", "a"][..]),
        1..4_u32,
    )
}

pub fn any_state() -> impl Strategy<Value = Versioning> {
    prop_oneof![
        3 => Just(Versioning::Enabled),
        3 => Just(Versioning::Suspended),
        2 => Just(Versioning::Locked(None)),
        1 => any_term().prop_map(|(mode, _)| retaining(mode)),
    ]
}

/// `d-` sorts between the file `d` and the keys in the directory `d`.
fn any_key() -> impl Strategy<Value = Key> {
    select(&["a", "a", "d", "d-", "d/a", "d/a", "d/a", "d/e", "e", "e/a"][..])
}

fn any_term() -> impl Strategy<Value = Term> {
    (
        select(&[RetentionMode::Governance, RetentionMode::Compliance][..]),
        select(&[PERIOD / 2, PERIOD, 2 * PERIOD][..]),
    )
}

fn any_version_change() -> impl Strategy<Value = VersionChange> {
    use VersionChange as C;
    let place = prop_oneof![
        Just(Place::Current),
        Just(Place::LoneMarker),
        (0..2_usize, 0..2_u32).prop_map(|(newer, count)| Place::Behind(newer, count)),
    ];
    let term = prop::option::weighted(0.8, any_term());
    prop_oneof![
        4 => any::<bool>().prop_map(|bypass| C::Erase { bypass }),
        3 => (place, prop::bool::weighted(0.2)).prop_map(|(at, stale)| C::Expire(at, stale)),
        2 => (term, any::<bool>()).prop_map(|(term, bypass)| C::Retain { term, bypass }),
        2 => prop::bool::weighted(0.3).prop_map(C::Hold),
        2 => select(&[None, Some("x"), Some("y")][..]).prop_map(C::Tag),
    ]
}

fn any_change() -> impl Strategy<Value = Change> {
    use Change as C;
    let lock = (
        prop::option::weighted(0.3, any_term()),
        prop::bool::weighted(0.1),
    );
    prop_oneof![
        6 => lock.prop_map(|(term, is_held)| C::Put(term, is_held)),
        5 => any::<[bool; 2]>().prop_map(|[appends, is_posix]| C::Write { appends, is_posix }),
        3 => Just(C::Delete),
        3 => any::<bool>().prop_map(|is_posix| C::Remove { is_posix }),
        6 => select(&[C::Mkdir, C::Purge, C::Undelete, C::Rewrite][..]),
        4 => any_key().prop_map(C::Rename),
        1 => any_key().prop_map(C::Exchange),
        13 => (0..4_usize, any_version_change()).prop_map(|(at, change)| C::Version(at, change)),
    ]
}

pub fn any_step() -> impl Strategy<Value = Step> {
    let user = || select(&[User::Ann, User::Bob, User::Admin][..]);
    let dir = || select(&["", "d", "d", "e"][..]);
    prop_oneof![
        4 => (user(), select(&["d", "d", "e"][..])).prop_map(|(by, key)| Step::RemoveTree(by, key)),
        40 => (user(), any_key(), any_change()).prop_map(|(by, key, it)| Step::Change(by, key, it)),
        2 => any_state().prop_map(Step::SetState),
        1 => any::<bool>().prop_map(Step::DisplaceTree),
        3 => select(&[1, PERIOD / 2, PERIOD, 1_000 * PERIOD][..]).prop_map(Step::Wait),
        2 => select(&[0, -1_000, 1 << 20][..]).prop_map(Step::SetClockError),
        2 => any::<bool>().prop_map(Step::Maintenance),
        2 => dir().prop_map(Step::Split),
        2 => (dir(), prop::bool::weighted(0.2)).prop_map(|(at, dies)| Step::Merge(at, dies)),
        1 => any_key().prop_map(Step::Divide),
        1 => any_key().prop_map(Step::Undivide),
    ]
}
