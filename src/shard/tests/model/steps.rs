//! Generates the steps of a history. There are few distinct paths, so that steps collide.

use super::tree::CHUNK;
use crate::testing::path;
use bytes::Bytes;
use dfs_core::types::{
    ChunkHash, ChunkRange, DfsPath, ETag, Extent, FileId, Policy, Precondition, Quota, Replacement,
    Special,
};
use dfs_proto::{
    AttrChanges, Body, Data, Edit, ModeChange, Op, Removal, Target, Write, XattrChange,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};

#[derive(Clone, Debug)]
pub enum Step {
    /// One request, which is atomic if the flag is set.
    Request(Vec<PlannedOp>, bool),
    /// Reserves an upload and stages these extents. Commits it if the flag is set.
    Upload(DfsPath, Vec<Extent>, bool),
    /// Purges this many records of what is due.
    Purge(u32),
    /// Purges everything, in tasks of this many records.
    PurgeNow(u32),
    Expire,
    AdvanceTime(u64),
    /// Retries the last request.
    Retry,
    /// Sets the quota of a directory, which is created if possible, or else that of the user.
    SetQuota(Option<DfsPath>, Quota),
}

/// An operation whose condition still lacks the ETag or id. That is the current one of its path, or
/// else one of those that the history has shown anywhere.
#[derive(Clone, Debug)]
pub struct PlannedOp {
    pub op: Op,
    pub stale: Option<Index>,
}

fn any_path() -> impl Strategy<Value = DfsPath> {
    let depth = select(vec![1, 1, 1, 2, 2, 3]);
    let names = depth.prop_flat_map(|depth: usize| vec("/[ab]", depth));
    names.prop_map(|names| path(&names.concat()))
}

fn any_precondition(usual: Precondition) -> impl Strategy<Value = Precondition> {
    prop_oneof![
        5 => Just(usual),
        4 => Just(Precondition::Matches(ETag::default())),
        1 => Just(Precondition::Is(FileId(0))),
        2 => select(vec![Precondition::Any, Precondition::Absent, Precondition::Supersede]),
    ]
}

fn any_extents() -> impl Strategy<Value = Vec<Extent>> {
    let chunk = ChunkRange::entire(ChunkHash::of(CHUNK), 2);
    let extent = prop_oneof![
        3 => "[xy]{1,2}".prop_map(|text| Extent::Inline(text.into())),
        1 => (1..3u64).prop_map(Extent::Hole),
        1 => Just(Extent::Chunk(chunk)),
    ];
    vec(extent, 1..3)
}

fn any_data() -> impl Strategy<Value = Data> {
    any_extents().prop_map(|extents| Data {
        staged: None,
        extents,
    })
}

fn any_body() -> impl Strategy<Value = Body> {
    let edit = prop_oneof![
        3 => any_data().prop_map(Edit::Append),
        1 => (0..6u64, any_data()).prop_map(|(offset, data)| Edit::Write { offset, data }),
        1 => (0..6u64).prop_map(Edit::Truncate),
    ];
    prop_oneof![
        4 => any_data().prop_map(|data| Body::Replace { data, hash: None, checksum: None }),
        4 => vec(edit, 1..3).prop_map(Body::Edit),
        1 => "[xy]".prop_map(|target| Body::Special(Special::Symlink(target.into()))),
    ]
}

fn any_attrs() -> impl Strategy<Value = AttrChanges> {
    let set = |(name, value): (String, String)| XattrChange::Set {
        name,
        value: Bytes::from(value),
    };
    let xattrs = prop_oneof![
        4 => Just(None),
        3 => ("[mn]", "[xy]").prop_map(set).prop_map(Some),
        1 => "[mn]".prop_map(XattrChange::Remove).prop_map(Some),
    ];
    (0..4u16, 0..4u16, xattrs).prop_map(|(clear, set, xattrs)| AttrChanges {
        mode: ModeChange { clear, set },
        xattrs: xattrs.map(Box::new),
        ..AttrChanges::default()
    })
}

fn any_write() -> impl Strategy<Value = Op> {
    let parts = (
        any_path(),
        any_precondition(Precondition::Absent),
        any_attrs(),
        any_body(),
    );
    (parts, any::<bool>()).prop_map(|((path, precondition, attrs, body), skip)| {
        Op::Write(Box::new(Write {
            target: Target::Path(path),
            precondition,
            attrs,
            // Regular files count as equal by hash or by extents, and the model knows neither.
            skip_if_equal: skip && matches!(body, Body::Special(_)),
            body,
            posix: None,
        }))
    })
}

fn any_op() -> impl Strategy<Value = PlannedOp> {
    use Removal::{EmptyDir, File, FileOrEmptyDir, Tree};
    use Replacement::{Exchange, Matching, Never, Posix};
    let conditional = || (any_path(), any_precondition(Precondition::Any));
    let removal = select(vec![File, FileOrEmptyDir, EmptyDir, Tree, Tree]);
    let replacement = select(vec![
        Never,
        Posix,
        Posix,
        Exchange,
        Matching(ETag::default()),
    ]);
    let policy = (prop::option::of(0..90_000u64), prop::option::of(0..3u32));
    let policy = policy.prop_map(|(trash_ms, versions_max)| Policy {
        trash_ms,
        versions_max,
        ..Policy::default()
    });
    let op = prop_oneof![
        5 => (any_path(), any::<bool>(), any_attrs())
            .prop_map(|(path, parents, attrs)| Op::Mkdir { path, parents, attrs, posix: None }),
        10 => any_write(),
        5 => (conditional(), removal, prop::bool::weighted(0.2)).prop_map(
            |((path, precondition), what, purge)| Op::Remove { path, what, precondition, purge, posix: None }),
        6 => (any_path(), any_path(), replacement)
            .prop_map(|(from, to, replace)| Op::Rename { from, to, replace, posix: None }),
        3 => any_path().prop_map(|path| Op::Undelete { path }),
        3 => (conditional(), any_attrs())
            .prop_map(|((path, precondition), attrs)| Op::SetAttrs { path, precondition, attrs, posix: None }),
        2 => (any_path(), policy.prop_map(Box::new), any::<bool>())
            .prop_map(|(path, set, reset)| Op::SetPolicy { path, set, reset }),
        1 => conditional().prop_map(|(path, precondition)| Op::Check { path, precondition, posix: None }),
    ];
    let stale = prop::option::weighted(0.25, any::<Index>());
    (op, stale).prop_map(|(op, stale)| PlannedOp { op, stale })
}

fn any_quota() -> impl Strategy<Value = Quota> {
    let limits = (prop::option::of(0..8u64), prop::option::of(0..4u64));
    limits.prop_map(|(bytes, entries)| Quota { bytes, entries })
}

pub fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        20 => (vec(any_op(), 1..4), prop::bool::weighted(0.3))
            .prop_map(|(ops, atomic)| Step::Request(ops, atomic)),
        3 => (any_path(), any_extents(), prop::bool::weighted(0.7))
            .prop_map(|(at, extents, commit)| Step::Upload(at, extents, commit)),
        2 => (1..6u32).prop_map(Step::Purge),
        1 => (1..6u32).prop_map(Step::PurgeNow),
        2 => Just(Step::Expire),
        2 => (0..40_000u64).prop_map(Step::AdvanceTime),
        3 => (prop::option::weighted(0.8, any_path()), any_quota())
            .prop_map(|(at, quota)| Step::SetQuota(at, quota)),
        1 => Just(Step::Retry),
    ]
}
