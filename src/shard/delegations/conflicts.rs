//! Pure: finds the delegations that overlap a path, and recalls them.
//!
//! A search makes one seek for each component of the path, and stops where no delegation is below. So
//! the delegations of other directories cost nothing.

use crate::schema::delegations::{
    DELEGATED_PATH_BYTES_MAX, Delegation, Depth, ROWS, ancestry, dir_key,
};
use crate::schema::keys;
use crate::schema::records::{Header, decode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::steps::{Access, AccessKind, Principal};
use crate::state::permission;
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::delegation_log::Contention;
use dfs_access::{Action, Role, Subject, Target, decide};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, Inode};
use dfs_proto::delegation::DelegationMode;
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BTreeSet};

/// Searches for the paths of one request.
pub(super) struct Search {
    modes: Vec<DelegationMode>,
    /// The keys of the ancestors that were read, each with whether rows are below it.
    visited: BTreeMap<Vec<u8>, bool>,
}

impl Search {
    /// Starts a search for the delegations of this mode or a stronger one.
    pub fn new(header: &Header, weakest: DelegationMode) -> Search {
        let mut counts = header.delegation_counts();
        let modes = [DelegationMode::Read, DelegationMode::Write].into_iter();
        Search {
            modes: modes
                .filter(|mode| *mode >= weakest && *counts.of_mut(*mode) > 0)
                .collect(),
            visited: BTreeMap::new(),
        }
    }

    /// Returns the delegations in force above a path, at it, and down to `depth` below it. Those above
    /// it are left out if they were above an earlier path too.
    pub fn overlapping(
        &mut self,
        batch: &WriteBatch<'_>,
        path: &str,
        depth: Depth,
    ) -> Result<Vec<Delegation>> {
        let path = path.trim_end_matches('/');
        let mut found = Vec::new();
        for &mode in &self.modes {
            for dir in ancestry(path) {
                let key = dir_key(ROWS, mode, dir);
                if dir.len() == path.len() {
                    read_rows(batch, &key, depth, &mut found)?;
                    break;
                }
                let has_deeper = match self.visited.get(&key) {
                    Some(known) => *known,
                    None => read_rows(batch, &key, Depth::Entry, &mut found)?,
                };
                self.visited.insert(key, has_deeper);
                if !has_deeper {
                    break;
                }
            }
        }
        found.retain(|row| row.is_in_force(batch.header().time));
        Ok(found)
    }
}

/// Adds the rows of a directory, down to `depth`. Returns whether any row is below that directory.
fn read_rows(
    view: &dyn KeyspaceRead,
    dir: &[u8],
    depth: Depth,
    found: &mut Vec<Delegation>,
) -> Result<bool> {
    let mut has_deeper = false;
    view.scan(dir, keys::after(dir).as_deref(), &mut |key, row| {
        let rest = key[dir.len()..].iter().take_while(|byte| **byte != 0);
        let levels = rest.filter(|byte| **byte == b'/').count();
        has_deeper |= levels > 0;
        match (depth, levels) {
            (Depth::Entry, 1..) => return Ok(false),
            (Depth::Children, 2..) => {}
            _ => found.push(decode(row)?),
        }
        Ok(true)
    })?;
    Ok(has_deeper)
}

/// Returns whether a directory below this one has a write delegation.
pub(crate) fn has_writer_below(
    view: &dyn KeyspaceRead,
    header: &Header,
    path: &DfsPath,
) -> Result<bool> {
    if header.delegation_counts().write == 0 || path.as_str().len() > DELEGATED_PATH_BYTES_MAX {
        return Ok(false);
    }
    let key = dir_key(ROWS, DelegationMode::Write, path.as_str());
    read_rows(view, &key, Depth::Entry, &mut Vec::new())
}

/// Returns whether a user can reach a delegated directory. No queued change can alter that.
pub(super) fn can_reach(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    row: &Delegation,
) -> Result<bool> {
    // An S3 ACL may open an object behind a closed directory.
    if user.role != Role::User {
        return Ok(true);
    }
    // A key's prefix may be below the directory.
    let user = &Principal::from(user.user.clone());
    Ok(may(batch, user, Action::Lookup, &row.path, row.dir)?.unwrap_or(true))
}

/// Decides an action on the directory `dir`, which is at `path`. `None`: it is gone, or under a policy.
pub(super) fn may(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    action: Action,
    path: &DfsPath,
    dir: Inode,
) -> Result<Option<bool>> {
    if resolve::live_dir(batch, dir)?.is_none() {
        return Ok(None);
    }
    let record = batch.dir(dir)?;
    let own = record.inherited();
    let parent = record.parent;
    let ancestors = if dir == batch.header().root {
        permission::ancestors_of_root(batch.parent_link()?.as_ref())
    } else if let Some(parent) = resolve::live_dir(batch, parent)? {
        parent.ancestors.clone()
    } else {
        return Ok(None);
    };
    let subject = Subject::Dir(&own.permissions, &own.settings);
    let target = Target::new(path.as_str(), &ancestors, subject);
    // No policy is evaluated, so there is no work to charge.
    Ok((!target.is_under_policy()).then(|| decide(user, action, &target).is_allowed()))
}

/// The delegations that block one request, with the causes of their recalls.
#[derive(Default)]
pub(super) struct Blockers(BTreeMap<u64, Option<Contention>>);

impl Blockers {
    /// Adds a delegation that conflicts with an access to `path`.
    pub fn add(&mut self, row: &Delegation, path: &str, mode: DelegationMode, may_recur: bool) {
        self.0.entry(row.lease.fence).or_insert_with(|| {
            let path = ancestry(path).last().unwrap_or_default().to_owned();
            Some(Contention {
                path,
                mode,
                may_recur,
            })
        });
    }

    /// Adds a delegation that blocks its own holder.
    pub fn add_own(&mut self, row: &Delegation) {
        self.0.insert(row.lease.fence, None);
    }

    /// Recalls them all, and rejects the request if there is any.
    pub fn recall(self, batch: &mut WriteBatch<'_>) -> StepResult<()> {
        let Some(&fence) = self.0.keys().next_back() else {
            return Ok(());
        };
        batch.delegation_log.recalls.extend(self.0);
        let shard = batch.header().group;
        reject(Reason::Delegated { shard, fence })
    }
}

/// Recalls the delegations that conflict with an access, and rejects it if there is any.
pub(crate) fn ensure_free(batch: &mut WriteBatch<'_>, access: &Access) -> StepResult<()> {
    let mode = match access.kind {
        AccessKind::Change | AccessKind::ExpandedLock(_) => DelegationMode::Read,
        AccessKind::ClientRead(..) | AccessKind::ReadFor(_) | AccessKind::Read => {
            DelegationMode::Write
        }
    };
    let mut search = Search::new(batch.header(), mode);
    let mut blockers = Blockers::default();
    for path in BTreeSet::from_iter(access.paths.iter().map(DfsPath::as_str)) {
        for row in search.overlapping(batch, path, access.depth)? {
            let is_conflict = match &access.kind {
                AccessKind::ClientRead(user, holder) if row.is_held_by(user.uid, *holder) => false,
                AccessKind::ClientRead(user, _) | AccessKind::ReadFor(user) => {
                    can_reach(batch, user, &row)?
                }
                AccessKind::Read | AccessKind::Change => true,
                AccessKind::ExpandedLock(holder) => row.lease.user == *holder,
            };
            if is_conflict {
                blockers.add(
                    &row,
                    path,
                    mode,
                    matches!(
                        access.kind,
                        AccessKind::ClientRead(..) | AccessKind::ExpandedLock(_)
                    ),
                );
            }
        }
    }
    blockers.recall(batch)
}

/// Like [`ensure_free`], for the entire shard.
pub(crate) fn ensure_shard_free(batch: &mut WriteBatch<'_>, kind: AccessKind) -> StepResult<()> {
    ensure_free(batch, &Access::tree(DfsPath::root(), kind))
}

/// Returns whether a delegation conflicts with an access.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn is_blocked(view: &dyn KeyspaceRead, access: &Access) -> Result<bool> {
    Ok(WriteBatch::new(view)?
        .attempt(|batch| ensure_free(batch, access))?
        .is_err())
}
