//! Pure: describes each operation once, for all code that routes, checks, limits or records
//! operations without executing them.
//!
//! No match in this file has a wildcard arm, so a new operation or step does not compile until it is
//! described here.
#![deny(
    clippy::wildcard_enum_match_arm,
    clippy::match_wildcard_for_single_variants
)]

use crate::change::data::Data;
use crate::change::lease::LeaseOp;
use crate::change::object::{ObjectOp, ObjectStep};
use crate::change::op::{AdminStep, EntryRef, MultipartOp, MultipartStep, Op, Target, Write};
use crate::change::path_role::PathRole;
use crate::change::snapshot::{SnapshotOp, SnapshotStep};
use crate::change::version::VersionStep;
use dfs_core::types::{
    ChunkRange, DfsPath, Extent, Precondition, Replacement, RouteKey, Uid, UploadId,
};

/// The properties of an operation that do not depend on the state of a shard.
#[derive(Clone, Copy, Debug)]
pub struct OpFacts<'a> {
    /// What it names; of two paths, the source. `None` only for [`Op::Skip`].
    pub address: Option<Address<'a>>,
    /// What it does there.
    pub role: PathRole,
    /// Its second path, which a rejection with `at_target` concerns.
    pub target: Option<(&'a DfsPath, PathRole)>,
    /// The path at which it removes a directory, provided that it holds no keys. The leader must
    /// verify that for the shards at or below it.
    pub cleared: Option<&'a DfsPath>,
    /// The shard of the directory at its path executes it, not the shard of that directory's entry.
    pub enters_dir: bool,
    /// It adds data or an entry. All other operations must work on a full disk.
    pub needs_space: bool,
    /// The audit log records it even if it is not denied.
    pub is_audited: bool,
    /// It only keeps or releases a lease or a reservation, which has a rate limit of its own.
    pub is_renewal: bool,
    /// It needs a lease's token, or an upload that `Op::Reserve` has started. The path was checked
    /// when the caller obtained that.
    pub is_continuation: bool,
    /// It is a step on an object or a multipart upload. An atomic batch has none.
    pub is_on_object: bool,
    /// The upload that it starts.
    pub new_upload: Option<UploadId>,
    /// The owner that it gives to an entry, if it names one.
    pub new_owner: Option<Uid>,
    /// Its condition on the entry. `None` for a rename and for the steps on objects.
    pub precondition: Option<&'a Precondition>,
}

/// How an operation names an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Address<'a> {
    Path(&'a DfsPath),
    Entry(&'a EntryRef),
}

/// The value of [`OpFacts::needs_space`]. It has no default, so that each operation states it.
#[derive(PartialEq)]
enum Space {
    Needed,
    NotNeeded,
}

/// The value of [`OpFacts::is_audited`], likewise.
#[derive(PartialEq)]
enum Audit {
    Always,
    IfDenied,
}

impl Space {
    /// An operation that commits an upload has its data stored already.
    fn unless_staged(is_staged: bool) -> Space {
        if is_staged {
            Space::NotNeeded
        } else {
            Space::Needed
        }
    }
}

impl<'a> OpFacts<'a> {
    /// Returns the path of the address, if it is one.
    pub fn path(self) -> Option<&'a DfsPath> {
        match self.address? {
            Address::Path(path) => Some(path),
            Address::Entry(_) => None,
        }
    }

    /// Returns the second path.
    pub fn target_path(self) -> Option<&'a DfsPath> {
        self.target.map(|(path, _)| path)
    }

    /// Returns all paths with their roles, the source first.
    pub fn roles(self) -> impl Iterator<Item = (&'a DfsPath, PathRole)> {
        let source = self.path().map(|path| (path, self.role));
        source.into_iter().chain(self.target)
    }

    /// Returns all paths, the source first.
    pub fn paths(self) -> impl Iterator<Item = &'a DfsPath> {
        self.roles().map(|(path, _)| path)
    }

    /// Returns the paths at or below which the operation may change the parent links of shards.
    pub fn reattached_paths(self) -> impl Iterator<Item = &'a DfsPath> {
        self.roles().filter_map(move |(path, role)| {
            let is_local = matches!(role, PathRole::Unchanged | PathRole::Changed);
            (!is_local || self.cleared == Some(path)).then_some(path)
        })
    }

    fn new(address: Option<Address<'a>>, role: PathRole, space: Space, audit: Audit) -> Self {
        OpFacts {
            address,
            role,
            target: None,
            cleared: None,
            enters_dir: false,
            needs_space: space == Space::Needed,
            is_audited: audit == Audit::Always,
            is_renewal: false,
            is_continuation: false,
            is_on_object: false,
            new_upload: None,
            new_owner: None,
            precondition: None,
        }
    }
}

impl Op {
    /// Describes the operation. Does not allocate.
    pub fn facts(&self) -> OpFacts<'_> {
        use PathRole as R;
        match self {
            Op::Mkdir { path, attrs, .. } => OpFacts {
                new_owner: attrs.uid,
                ..at(path, R::Changed, Space::Needed, Audit::IfDenied)
            },
            Op::Write(write) => of_write(write),
            Op::Reserve {
                path,
                upload,
                precondition,
                ..
            } => OpFacts {
                new_upload: Some(*upload),
                precondition: Some(precondition),
                ..at(path, R::Changed, Space::Needed, Audit::IfDenied)
            },
            Op::Stage {
                upload, extents, ..
            } => OpFacts {
                is_renewal: extents.is_empty(),
                ..of_upload(&upload.entry, Space::Needed)
            },
            Op::Abort(upload) => of_upload(&upload.entry, Space::NotNeeded),
            Op::Remove {
                path,
                precondition,
                purge,
                ..
            } => of_removal(path, precondition, *purge),
            Op::Rename {
                from, to, replace, ..
            } => of_rename(from, to, replace),
            Op::Link { from, to, .. } => OpFacts {
                target: Some((to, R::Changed)),
                ..at(from, R::Changed, Space::Needed, Audit::IfDenied)
            },
            Op::SetAttrs {
                path,
                precondition,
                attrs,
                ..
            } => OpFacts {
                enters_dir: true,
                new_owner: attrs.uid,
                precondition: Some(precondition),
                ..at(path, R::Attributes, Space::NotNeeded, Audit::IfDenied)
            },
            Op::Administer { path, step } => match **step {
                AdminStep::RestoreHiddenDir { .. } => {
                    at(path, R::Changed, Space::Needed, Audit::IfDenied)
                }
                AdminStep::RecordRun { .. } | AdminStep::RecordConversion { .. } => {
                    of_settings(path, Audit::IfDenied)
                }
                AdminStep::SetCeilings { .. }
                | AdminStep::NarrowAuthor(_)
                | AdminStep::CopyDocument { .. }
                | AdminStep::ReleaseFields(_) => of_settings(path, Audit::Always),
            },
            Op::SetPolicy { path, .. }
            | Op::SetDocument { path, .. }
            | Op::SetQuota { path, .. } => of_settings(path, Audit::Always),
            Op::Undelete { path } => at(path, R::Restored, Space::NotNeeded, Audit::IfDenied),
            Op::Check {
                path, precondition, ..
            } => OpFacts {
                precondition: Some(precondition),
                ..at(path, R::Unchanged, Space::NotNeeded, Audit::IfDenied)
            },
            Op::Skip => OpFacts::new(None, R::Unchanged, Space::NotNeeded, Audit::IfDenied),
            Op::Lease(op) => of_lease(op),
            Op::Multipart(op) => of_multipart(op),
            Op::Object(op) => of_object(op),
            Op::Snapshot(op) => of_snapshot(op),
        }
    }

    /// Returns the path that routes the operation; of two paths, the source. `None`: the operation
    /// names its directory by inode.
    pub fn path(&self) -> Option<&DfsPath> {
        self.facts().path()
    }

    /// Returns what the operation is routed by, given its path.
    pub fn route_key<'p>(&self, path: &'p DfsPath) -> RouteKey<'p> {
        if self.facts().enters_dir {
            path.into()
        } else {
            RouteKey::entry(path)
        }
    }

    /// Returns whether the operation or its precondition is one that only S3 uses.
    pub fn is_for_objects(&self) -> bool {
        let facts = self.facts();
        facts.is_on_object
            || facts.cleared.is_some()
            || facts.precondition.is_some_and(|it| it.is_for_objects())
    }

    /// Returns every extent that the operation names.
    ///
    /// Chunk proofs, the confirmation before a commit, and GC all rely on this function. It must
    /// never have a wildcard arm, or the chunks of a new operation could be collected.
    pub fn extents(&self) -> Vec<&Extent> {
        match self {
            Op::Write(write) => {
                let data = write.body.data();
                data.flat_map(|data| &data.extents).collect()
            }
            Op::Stage { extents, .. } => extents.iter().collect(),
            Op::Object(op) => match &op.step {
                ObjectStep::Put(put) => put.data.extents.iter().collect(),
                ObjectStep::Reserve { .. }
                | ObjectStep::Delete { .. }
                | ObjectStep::Version(..)
                | ObjectStep::PutDirMarker { .. }
                | ObjectStep::DeleteDirMarker
                | ObjectStep::MakeImplicit(_)
                | ObjectStep::DeleteBucket => Vec::new(),
            },
            Op::Multipart(op) => match &op.step {
                MultipartStep::PutPart { data, .. } => data.extents.iter().collect(),
                MultipartStep::Create { .. }
                | MultipartStep::ReservePart { .. }
                | MultipartStep::Complete(..)
                | MultipartStep::Abort => Vec::new(),
            },
            Op::Mkdir { .. }
            | Op::Reserve { .. }
            | Op::Abort(_)
            | Op::Remove { .. }
            | Op::Rename { .. }
            | Op::SetAttrs { .. }
            | Op::SetPolicy { .. }
            | Op::SetDocument { .. }
            | Op::SetQuota { .. }
            | Op::Link { .. }
            | Op::Undelete { .. }
            | Op::Administer { .. }
            | Op::Check { .. }
            | Op::Lease(_)
            | Op::Snapshot(_)
            | Op::Skip => Vec::new(),
        }
    }

    /// Returns the ranges of chunks that the operation refers to, in order.
    pub fn chunks(&self) -> impl Iterator<Item = &ChunkRange> {
        self.extents().into_iter().filter_map(Extent::chunk)
    }
}

fn at(path: &DfsPath, role: PathRole, space: Space, audit: Audit) -> OpFacts<'_> {
    OpFacts::new(Some(Address::Path(path)), role, space, audit)
}

fn is_staged(data: &Data) -> bool {
    data.staged.is_some()
}

fn of_write(write: &Write) -> OpFacts<'_> {
    let address = match &write.target {
        Target::Path(path) => Address::Path(path),
        Target::Entry(entry) => Address::Entry(entry),
    };
    let commits_upload = write.body.data().any(is_staged);
    let space = Space::unless_staged(commits_upload);
    OpFacts {
        is_continuation: commits_upload,
        new_owner: write.attrs.uid,
        precondition: Some(&write.precondition),
        ..OpFacts::new(Some(address), PathRole::Changed, space, Audit::IfDenied)
    }
}

fn of_upload(entry: &EntryRef, space: Space) -> OpFacts<'_> {
    let address = Some(Address::Entry(entry));
    OpFacts {
        is_continuation: true,
        ..OpFacts::new(address, PathRole::Unchanged, space, Audit::IfDenied)
    }
}

fn of_removal<'a>(path: &'a DfsPath, precondition: &'a Precondition, purge: bool) -> OpFacts<'a> {
    let mut facts = if purge {
        at(path, PathRole::Purged, Space::NotNeeded, Audit::Always)
    } else {
        at(path, PathRole::Removed, Space::NotNeeded, Audit::IfDenied)
    };
    facts.precondition = Some(precondition);
    facts
}

fn of_rename<'a>(from: &'a DfsPath, to: &'a DfsPath, replace: &Replacement) -> OpFacts<'a> {
    let mut facts = at(from, PathRole::Moved, Space::NotNeeded, Audit::IfDenied);
    facts.target = Some((to, PathRole::Replaced));
    match replace {
        Replacement::Never | Replacement::Posix | Replacement::Matching(_) => {}
        Replacement::Exchange => facts.role = PathRole::Exchanged,
        Replacement::Object { .. } => facts.cleared = Some(to),
    }
    facts
}

fn of_settings(dir: &DfsPath, audit: Audit) -> OpFacts<'_> {
    OpFacts {
        enters_dir: true,
        ..at(dir, PathRole::Settings, Space::NotNeeded, audit)
    }
}

fn of_lease(op: &LeaseOp) -> OpFacts<'_> {
    let step = |role, audit| OpFacts {
        enters_dir: op.enters_dir(),
        ..at(op.path(), role, Space::NotNeeded, audit)
    };
    match op {
        LeaseOp::Acquire { .. } => step(PathRole::Changed, Audit::IfDenied),
        LeaseOp::SetRange { mode, .. } => OpFacts {
            is_renewal: mode.is_none(),
            ..step(PathRole::Changed, Audit::IfDenied)
        },
        LeaseOp::Renew { .. } | LeaseOp::Release(_) | LeaseOp::Shrink { .. } => OpFacts {
            is_renewal: true,
            is_continuation: true,
            ..step(PathRole::Changed, Audit::IfDenied)
        },
        LeaseOp::ForceRelease { .. } => step(PathRole::Changed, Audit::Always),
        LeaseOp::Check(_) => OpFacts {
            is_continuation: true,
            ..step(PathRole::Unchanged, Audit::IfDenied)
        },
    }
}

fn on_object(path: &DfsPath, space: Space, audit: Audit) -> OpFacts<'_> {
    OpFacts {
        is_on_object: true,
        ..at(path, PathRole::Changed, space, audit)
    }
}

/// Describes a step that removes a directory without keys at its path.
fn clearing(path: &DfsPath, space: Space, audit: Audit) -> OpFacts<'_> {
    OpFacts {
        cleared: Some(path),
        ..on_object(path, space, audit)
    }
}

fn of_multipart(MultipartOp { path, step, .. }: &MultipartOp) -> OpFacts<'_> {
    match step {
        MultipartStep::Create { .. } => clearing(path, Space::Needed, Audit::IfDenied),
        MultipartStep::ReservePart { reservation } => OpFacts {
            new_upload: Some(*reservation),
            ..on_object(path, Space::Needed, Audit::IfDenied)
        },
        MultipartStep::PutPart { data, .. } => {
            on_object(path, Space::unless_staged(is_staged(data)), Audit::IfDenied)
        }
        MultipartStep::Complete(..) => clearing(path, Space::NotNeeded, Audit::IfDenied),
        MultipartStep::Abort => on_object(path, Space::NotNeeded, Audit::IfDenied),
    }
}

fn of_object(ObjectOp { path, step, .. }: &ObjectOp) -> OpFacts<'_> {
    let on_marker = |space| OpFacts {
        enters_dir: true,
        ..on_object(path, space, Audit::IfDenied)
    };
    match step {
        ObjectStep::Reserve { upload, .. } => OpFacts {
            new_upload: Some(*upload),
            ..clearing(path, Space::Needed, Audit::IfDenied)
        },
        ObjectStep::Put(put) => {
            let space = Space::unless_staged(is_staged(&put.data));
            clearing(path, space, Audit::IfDenied)
        }
        ObjectStep::Delete { version, .. } => {
            let audit = version.map_or(Audit::IfDenied, |_| Audit::Always);
            on_object(path, Space::NotNeeded, audit)
        }
        ObjectStep::PutDirMarker { .. } => on_marker(Space::Needed),
        ObjectStep::DeleteDirMarker | ObjectStep::MakeImplicit(_) => on_marker(Space::NotNeeded),
        ObjectStep::DeleteBucket => clearing(path, Space::NotNeeded, Audit::IfDenied),
        ObjectStep::Version(_, step) => match step {
            VersionStep::SetAcl(_) | VersionStep::CopyAcl(..) => {
                on_object(path, Space::NotNeeded, Audit::Always)
            }
            VersionStep::SetXattr { .. } => on_object(path, Space::NotNeeded, Audit::IfDenied),
            VersionStep::Erase { .. }
            | VersionStep::Expire { .. }
            | VersionStep::SetRetention { .. }
            | VersionStep::SetLegalHold(_) => on_object(path, Space::NotNeeded, Audit::Always),
        },
    }
}

fn of_snapshot(SnapshotOp { path, step }: &SnapshotOp) -> OpFacts<'_> {
    let audit = match step {
        SnapshotStep::Renew { .. } | SnapshotStep::Hold { .. } | SnapshotStep::Release { .. } => {
            Audit::IfDenied
        }
        SnapshotStep::Create { .. }
        | SnapshotStep::Remove { .. }
        | SnapshotStep::SetSchedule { .. }
        | SnapshotStep::SetScheduleFor { .. }
        | SnapshotStep::RemoveSchedule { .. }
        | SnapshotStep::Retire { .. }
        | SnapshotStep::RecordFailure { .. }
        | SnapshotStep::RecordCopy { .. } => Audit::Always,
    };
    OpFacts {
        enters_dir: true,
        ..at(path, PathRole::Changed, Space::NotNeeded, audit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> DfsPath {
        DfsPath::parse(text).unwrap()
    }

    fn rename(replace: Replacement) -> Op {
        Op::Rename {
            from: path("/a"),
            to: path("/b"),
            replace,
            posix: None,
        }
    }

    fn paths_with(op: &Op, has: fn(PathRole) -> bool) -> Vec<&str> {
        let roles = op.facts().roles().filter(|(_, role)| has(*role));
        roles.map(|(path, _)| path.as_str()).collect()
    }

    #[test]
    fn a_link_has_two_paths_needs_space_and_moves_nothing() {
        let link = Op::Link {
            from: path("/a"),
            to: path("/b"),
            posix: None,
        };
        assert_eq!(paths_with(&link, |_| true), ["/a", "/b"]);
        assert!(link.facts().needs_space);
        assert_eq!(link.facts().reattached_paths().count(), 0);
    }

    #[test]
    fn only_an_exchange_attaches_a_subtree_at_its_source() {
        let exchange = rename(Replacement::Exchange);
        assert_eq!(paths_with(&exchange, PathRole::attaches), ["/a", "/b"]);
        let plain = rename(Replacement::Posix);
        assert_eq!(paths_with(&plain, PathRole::attaches), ["/b"]);
        assert_eq!(paths_with(&plain, PathRole::detaches), ["/a", "/b"]);
    }

    #[test]
    fn a_step_on_an_object_reattaches_only_what_it_clears() {
        let reattached = |step| {
            let op = Op::from(ObjectOp::new(&path("/"), &path("/a"), step));
            op.facts().reattached_paths().count()
        };
        assert_eq!(reattached(ObjectStep::DeleteBucket), 1);
        assert_eq!(reattached(ObjectStep::DeleteDirMarker), 0);
    }
}
