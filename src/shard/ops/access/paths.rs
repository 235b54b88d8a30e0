//! Pure: resolves paths for a caller who may look them up.

use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission::{self, require};
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::versioning::hidden_dirs;
use dfs_access::policy::Values;
use dfs_access::{Action, Details, Rule, Subject, Target};
use dfs_core::error::Reason;
use dfs_core::limits::DEPTH_MAX;
use dfs_core::types::{DfsPath, Kind};
use dfs_proto::EntryRef;

/// What an operation will do at a path whose ancestors may be missing.
#[derive(Clone, Copy)]
pub(crate) struct Goal<'a> {
    pub action: Action,
    pub path: &'a DfsPath,
    /// `Subject::Name` or `Subject::DirName`.
    pub name: Subject<'a>,
}

impl<'a> Goal<'a> {
    /// Returns the goal of taking an action on a name.
    pub fn new(action: Action, path: &'a DfsPath, name: Subject<'a>) -> Goal<'a> {
        Goal { action, path, name }
    }

    /// Returns the goal of looking a path up.
    pub fn lookup(path: &'a DfsPath) -> Goal<'a> {
        Goal::new(Action::Lookup, path, Subject::Name)
    }

    /// Decides it at the first name of its path that is missing. Returns the rule that allows it.
    pub fn require(
        self,
        batch: &WriteBatch<'_>,
        caller: &Caller<'_>,
        missing: &EntryLocation,
    ) -> StepResult<Option<Rule>> {
        let mut target = Target::new(self.path.as_str(), missing.ancestors(), self.name);
        if self.action != Action::Delete {
            target.details.values = Values::CHECKED_ELSEWHERE;
        }
        let verdict = permission::verdict_on(batch, caller, self.action, target)?;
        permission::enforce(caller, verdict)
    }
}

/// Returns the subject for the name of an entry of this kind.
pub(crate) fn name_of(kind: Kind) -> Subject<'static> {
    if kind == Kind::Dir {
        Subject::DirName
    } else {
        Subject::Name
    }
}

/// Like [`resolve::locate`], for a caller who may look the name up.
pub(crate) fn locate(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<Option<EntryLocation>> {
    let located = resolve::locate(batch, path);
    let location =
        located.map_err(|error| unless_denied(batch, caller, Goal::lookup(path), error))?;
    location
        .iter()
        .try_for_each(|at| look_up(batch, caller, at))?;
    Ok(location)
}

/// Returns the location of a path whose parent is a hidden directory, for a caller who may look it up.
pub(crate) fn locate_hidden(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<Option<EntryLocation>> {
    let Some(location) = hidden_dirs::follow(batch, path)? else {
        return Ok(None);
    };
    if location.depth() < path.depth() {
        Goal::lookup(path).require(batch, caller, &location)?;
        return Ok(None);
    }
    look_up(batch, caller, &location)?;
    Ok(Some(location))
}

/// Like [`locate`], but also passes hidden directories.
pub(crate) fn locate_history(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<Option<EntryLocation>> {
    match locate(batch, caller, path) {
        Err(OpError::Rejected(why)) => {
            let hidden = locate_hidden(batch, caller, path)?;
            hidden.map(Some).ok_or(OpError::Rejected(why))
        }
        located => located,
    }
}

/// Like [`target`], but also passes hidden directories.
pub(crate) fn target_in_history(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<EntryLocation> {
    let location = locate_history(batch, caller, path)?.ok_or(Reason::IsDir)?;
    resolve::check_name(&location.name)?;
    Ok(location)
}

/// Like [`locate`], for a name that is to be created. Rejects `/` and `.snap`.
pub(crate) fn target(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<EntryLocation> {
    let location = locate(batch, caller, path)?.ok_or(Reason::IsDir)?;
    resolve::check_name(&location.name)?;
    Ok(location)
}

/// Like [`resolve::target_entry`], for a caller who may look the name up. Unlike an open
/// directory, an inode number is no capability: it can be guessed. Rejects a name that is too deep
/// for a path.
pub(crate) fn target_entry(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    entry: &EntryRef,
) -> StepResult<EntryLocation> {
    let location = resolve::target_entry(batch, entry)?;
    checked_entry(batch, caller, location)
}

/// Like [`target_entry`], but an administrator may name a hidden directory, to restore versions there.
pub(crate) fn entry_to_restore(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    entry: &EntryRef,
) -> StepResult<EntryLocation> {
    if !caller.user.admin {
        return target_entry(batch, caller, entry);
    }
    let location = resolve::entry_in_history(batch, entry)?;
    checked_entry(batch, caller, location)
}

fn checked_entry(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: EntryLocation,
) -> StepResult<EntryLocation> {
    look_up(batch, caller, &location)?;
    if location.depth() > DEPTH_MAX {
        return reject(Reason::TooDeep);
    }
    Ok(location)
}

/// Returns the error of a walk along the path of a goal, or else the denial of that goal.
pub(crate) fn unless_denied(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    goal: Goal<'_>,
    error: OpError,
) -> OpError {
    let OpError::Rejected(rejection) = &error else {
        return error;
    };
    let (Reason::NoSuchAncestor { depth } | Reason::AncestorNotDir { depth, .. }) =
        rejection.reason
    else {
        return error;
    };
    let last = goal.path.ancestor(depth.into()).filter(|_| caller.checked);
    match last.map(|last| resolve::locate(batch, &last)) {
        Some(Ok(Some(missing))) => goal.require(batch, caller, &missing).err().unwrap_or(error),
        Some(Err(other)) => other,
        _ => error,
    }
}

/// Rejects unless the caller may learn whether a name exists.
pub(crate) fn look_up(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<()> {
    let details = Details::default();
    require(
        batch,
        caller,
        Action::Lookup,
        location,
        Subject::Name,
        details,
    )
}

/// Like [`look_up`], for the shard's root.
pub(crate) fn look_up_root(batch: &mut WriteBatch<'_>, caller: &Caller<'_>) -> StepResult<()> {
    let details = Details::default();
    require(
        batch,
        caller,
        Action::Lookup,
        None,
        Subject::DirName,
        details,
    )
}
