//! Pure: decides which shards execute each operation of a request.
//!
//! Operations are routed by their paths as they are before the request, and entries are copied to
//! other shards as they are then. An operation that relies on an earlier one in either respect
//! cannot be prepared. The shard boundary between the two is then removed by a merge.

use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::ATOMIC_BATCH_SHARDS_MAX;
use dfs_core::types::{DfsPath, GroupId, Replacement, RouteKey};
use dfs_proto::{Mutation, Op, OpResult, PathRole, Rejection};
use dfs_shard::schema::cross_shard::{Blocker, Reattachment};
use dfs_shard::schema::records::ParentLink;
use dfs_shard::txn::lookup::{self, has_at_or_below};
use std::collections::{BTreeMap, BTreeSet};

/// The operations that the root of a child shard does not permit, by their index in the request.
pub(super) type Denials = BTreeMap<usize, Rejection>;

/// Blames the first operation that affects the shard at `root` and is not yet denied. `at_target`
/// tells whether an operation affects it by its target, or with `None` not at all.
///
/// # Errors
/// `reason`, if there is no such operation.
pub(super) fn first_denial(
    ops: &[Op],
    known: &Denials,
    root: &DfsPath,
    reason: Reason,
    at_target: fn(&Op, &DfsPath) -> Option<bool>,
) -> Result<(usize, Rejection)> {
    let mut open = (ops.iter().enumerate()).filter(|(index, _)| !known.contains_key(index));
    let found = open.find_map(|(index, op)| Some((index, at_target(op, root)?)));
    let (index, at_target) = found.ok_or_else(|| reason.at(root))?;
    Ok((index, Rejection { reason, at_target }))
}

/// Why a request could not be prepared.
#[derive(Debug)]
pub(super) enum Obstacle {
    Failed(Error),
    /// It would remove or move these child shards, whose contents forbid that.
    NotEmpty(BTreeMap<GroupId, Blocker>),
    /// These operations must not be executed.
    Denied(Denials),
    /// Its operations depend on each other across the boundary of the shard at this path.
    Boundary(DfsPath),
    /// Like `NotEmpty`, but the shard at this path holds only history, which a merge would let it hide.
    History(DfsPath, BTreeMap<GroupId, Blocker>),
}

impl Obstacle {
    /// Returns the error for a split or merge, which can only start again.
    pub fn into_error(self) -> Error {
        match self {
            Obstacle::Failed(error) => error,
            Obstacle::NotEmpty(_)
            | Obstacle::Denied(_)
            | Obstacle::Boundary(_)
            | Obstacle::History(..) => Reason::PreparationOutdated.into(),
        }
    }
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Obstacle {
        Obstacle::Failed(error)
    }
}

/// A rename whose two names are in different shards.
#[derive(Clone, Debug)]
pub(super) struct CrossRename {
    /// Its index in the request.
    pub index: usize,
    pub from: DfsPath,
    pub to: DfsPath,
    pub replace: Replacement,
    pub source: GroupId,
    pub target: GroupId,
    /// The root of the deeper one of the two shards.
    boundary: DfsPath,
}

impl CrossRename {
    /// Returns the paths of the entries that leave their shards.
    fn outgoing(&self) -> impl Iterator<Item = &DfsPath> {
        let back = (self.replace == Replacement::Exchange).then_some(&self.to);
        std::iter::once(&self.from).chain(back)
    }
}

/// Where the operations of a request run.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The operations that run entirely in one shard other than the coordinator, by index.
    pub remote: BTreeMap<usize, GroupId>,
    pub renames: Vec<CrossRename>,
    /// The shards that execute operations, with the paths of their roots. Those of an ordinary
    /// request are listed only if it has a cross-shard rename.
    roots: BTreeMap<GroupId, DfsPath>,
}

impl Plan {
    /// Routes a request that `coordinator` has received. `root_of` names the root of a shard.
    ///
    /// Only an atomic batch has operations in other shards. Those of an ordinary request are
    /// redirected, as is a batch whose first operation belongs elsewhere.
    pub fn new<'m>(
        coordinator: GroupId,
        mutation: &'m Mutation,
        mut shard_of: impl FnMut(RouteKey<'m>) -> GroupId,
        root_of: impl Fn(GroupId) -> Option<DfsPath>,
    ) -> Plan {
        let mut plan = Plan::default();
        for (index, op) in mutation.ops.iter().enumerate() {
            let key = op
                .path()
                .filter(|_| mutation.atomic)
                .map(|path| op.route_key(path));
            let source = key.map_or(coordinator, &mut shard_of);
            if index == 0 && source != coordinator {
                break;
            }
            if let Some(key) = key {
                plan.add_root(source, key, &root_of);
            }
            match plan.cross_rename(index, op, source, &mut shard_of, &root_of) {
                Some(rename) => plan.renames.push(rename),
                None if source != coordinator => drop(plan.remote.insert(index, source)),
                None => {}
            }
        }
        plan
    }

    /// Notes that a shard executes an operation in a directory, and returns the shard's root.
    fn add_root(
        &mut self,
        shard: GroupId,
        key: RouteKey<'_>,
        root_of: impl Fn(GroupId) -> Option<DfsPath>,
    ) -> DfsPath {
        let root = || root_of(shard).unwrap_or_else(|| key.path());
        self.roots.entry(shard).or_insert_with(root).clone()
    }

    fn cross_rename<'m>(
        &mut self,
        index: usize,
        op: &'m Op,
        source: GroupId,
        shard_of: &mut impl FnMut(RouteKey<'m>) -> GroupId,
        root_of: &impl Fn(GroupId) -> Option<DfsPath>,
    ) -> Option<CrossRename> {
        let Op::Rename {
            from, to, replace, ..
        } = op
        else {
            return None;
        };
        if from.is_root() || to.is_root() {
            return None;
        }
        let [from_key, to_key] = [from, to].map(RouteKey::entry);
        let target = shard_of(to_key);
        // The source rejects these by their paths alone.
        let contains_other =
            to.is_at_or_below(from) || *replace == Replacement::Exchange && from.is_at_or_below(to);
        if target == source || contains_other || shard_of(from_key) != source {
            return None;
        }
        let source_root = self.add_root(source, from_key, root_of);
        let target_root = self.add_root(target, to_key, root_of);
        Some(CrossRename {
            index,
            from: from.clone(),
            to: to.clone(),
            replace: *replace,
            source,
            target,
            boundary: std::cmp::max_by_key(source_root, target_root, DfsPath::depth),
        })
    }

    /// Leaves out the operations that are denied.
    pub fn without(mut self, denials: &Denials) -> Plan {
        self.remote.retain(|index, _| !denials.contains_key(index));
        self.renames.retain(|it| !denials.contains_key(&it.index));
        self
    }

    /// Returns whether the coordinator executes all operations alone.
    pub fn is_local(&self) -> bool {
        self.remote.is_empty() && self.renames.is_empty()
    }

    /// Rejects a batch that spans too many shards.
    pub fn ensure_within_limit(&self, mutation: &Mutation) -> Result<()> {
        let shards = self.roots.len() as u32;
        if mutation.atomic && shards as usize > ATOMIC_BATCH_SHARDS_MAX {
            Err(Reason::TooManyShards { shards }.into())
        } else {
            Ok(())
        }
    }

    /// Fails if an operation changes an entry that a later one renames to another shard.
    pub fn ensure_independent(&self, ops: &[Op]) -> Result<(), Obstacle> {
        // The paths that earlier operations have changed, and those whose subtrees they have moved.
        let mut changed = BTreeSet::new();
        let mut moved = BTreeSet::new();
        let mut seen = 0;
        for rename in &self.renames {
            let earlier = &ops[seen..rename.index];
            for (path, role) in earlier.iter().flat_map(|op| op.facts().roles()) {
                if role != PathRole::Unchanged {
                    changed.insert(path.as_str());
                }
                if role.moves_subtree() {
                    moved.insert(path.as_str());
                }
            }
            seen = rename.index;
            let is_affected = |path: &DfsPath| {
                let path = path.as_str();
                let mut ancestors = lookup::ancestry(path);
                has_at_or_below(&changed, path) || ancestors.any(|above| moved.contains(above))
            };
            if rename.outgoing().any(is_affected) {
                return Err(Obstacle::Boundary(rename.boundary.clone()));
            }
        }
        Ok(())
    }

    /// Fails if a shard that executes operations is reattached by another operation.
    pub fn ensure_not_reattached(&self, reattachments: &[Reattachment]) -> Result<(), Obstacle> {
        let reattached = reattachments
            .iter()
            .filter_map(|it| root_path(it.from.as_ref()?));
        let reattached: BTreeSet<DfsPath> = reattached.collect();
        let is_reattached = |root: &&DfsPath| ancestry(root).any(|up| reattached.contains(&up));
        // Only a shard without children can be merged.
        let deepest = self
            .roots
            .values()
            .filter(is_reattached)
            .max_by_key(|it| it.depth());
        deepest.map_or(Ok(()), |root| Err(self.boundary_at(root.clone())))
    }

    /// Returns the obstacle for a request that both reattaches the shard at `root` and enters it.
    fn boundary_at(&self, root: DfsPath) -> Obstacle {
        // Merging a directory that moves to another shard is futile: it would be split off again.
        let mut renames = self.renames.iter();
        let moving = renames.find(|it| it.outgoing().any(|path| root.is_at_or_below(path)));
        Obstacle::Boundary(moving.map_or(root, |rename| rename.boundary.clone()))
    }

    /// Fails unless the result of a trial run is final. It is not if the operation must wait, if the
    /// routes were outdated, or if earlier operations have reattached a shard onto its path.
    pub fn ensure_final(
        &self,
        op: &Op,
        result: &OpResult,
        reattachments: &[Reattachment],
    ) -> Result<(), Obstacle> {
        let reason = result.err().map(|rejection| rejection.reason);
        if !matches!(
            reason,
            Some(Reason::WrongShard | Reason::PreparationOutdated)
        ) {
            let busy = result.err().filter(|why| why.reason.code() == Code::Busy);
            return busy.map_or(Ok(()), |why| Err(why.to_error(op, None).into()));
        }
        // Only a change of attributes enters a shard at its root, and it is redirected there.
        let enters = |path: &DfsPath, root: &DfsPath| {
            path.is_at_or_below(root) && (path != root || reason == Some(Reason::WrongShard))
        };
        let is_on_path = |reattachment: &&Reattachment| {
            let root = reattachment.to.as_ref().and_then(root_path);
            root.is_some_and(|root| op.facts().paths().any(|path| enters(path, &root)))
        };
        Err(match reattachments.iter().find(is_on_path) {
            Some(reattachment) => match reattachment.from.as_ref().and_then(root_path) {
                Some(root) => self.boundary_at(root),
                // The batch undeletes the shard, and a removed shard cannot be merged.
                None => Obstacle::Failed(Reason::DependsAcrossShards.into()),
            },
            None => Obstacle::Failed(Reason::PreparationOutdated.into()),
        })
    }
}

/// Fails if a request undeletes a shard and then renames or removes it. The shard could not check
/// the permission for that, because it has no path until the commit, and it cannot be merged.
pub(super) fn ensure_undeleted_stay(ops: &[Op], reattachments: &[Reattachment]) -> Result<()> {
    if reattachments.iter().all(|it| it.from.is_some()) {
        return Ok(());
    }
    let mut undeleted = BTreeSet::new();
    for facts in ops.iter().map(Op::facts) {
        for (path, role) in facts.roles() {
            if role == PathRole::Restored {
                undeleted.insert(path.as_str());
            } else if (role.detaches() || facts.cleared == Some(path)) && overlaps(&undeleted, path)
            {
                return Err(Reason::DependsAcrossShards.at(path));
            }
        }
    }
    Ok(())
}

/// Returns whether one of `paths` is at, above or below `path`.
fn overlaps(paths: &BTreeSet<&str>, path: &DfsPath) -> bool {
    let path = path.as_str();
    has_at_or_below(paths, path) || lookup::ancestry(path).any(|above| paths.contains(above))
}

/// Combines the reattachments that several shards have reported. The source of a junction knows only
/// its old link, and the target only its new one.
pub(super) fn combine(reported: impl IntoIterator<Item = Reattachment>) -> Vec<Reattachment> {
    let mut by_shard: BTreeMap<GroupId, Reattachment> = BTreeMap::new();
    for mut reattachment in reported {
        if let Some(other) = by_shard.remove(&reattachment.shard) {
            reattachment.from = reattachment.from.or(other.from);
            reattachment.to = reattachment.to.or(other.to);
            reattachment.require_empty |= other.require_empty;
        }
        by_shard.insert(reattachment.shard, reattachment);
    }
    by_shard.into_values().collect()
}

/// Returns a path and all its ancestors.
fn ancestry(path: &DfsPath) -> impl Iterator<Item = DfsPath> + use<> {
    std::iter::successors(Some(path.clone()), DfsPath::parent)
}

fn root_path(link: &ParentLink) -> Option<DfsPath> {
    DfsPath::of_prefix(&link.prefix())
}
