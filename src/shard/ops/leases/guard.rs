//! Pure: checks an operation against the shard's locks and the request's tokens, just before it
//! runs or is prepared. A prepared operation is not checked again when it is finished.
//!
//! 1. A change of a locked name needs the token of that lock. A change of a file changes all its
//!    names.
//! 2. A token that covers a changed name must name an unexpired lease of the caller.
//! 3. A directory with a lock in or below it keeps its path. A request with the token of such a lock
//!    fails even after the lease has ended.

use crate::ops::leases::subject::{Subject, entry_at};
use crate::ops::objects;
use crate::schema::cross_shard::{Blocker, Move};
use crate::schema::leases::Lease;
use crate::schema::records::Entry;
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::intents::ensure_attached;
use crate::state::junctions;
use crate::state::leases::{locks, ranges};
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::versioning::hidden_dirs;
use dfs_core::error::{Code, Invalid, Reason, Result};
use dfs_core::limits::REQUEST_TOKENS_MAX;
use dfs_core::types::{DfsPath, Replacement};
use dfs_proto::{
    LeaseTarget, LockScope, LockToken, LockTokens, MultipartStep, Mutation, ObjectStep, Op,
    OpResult, Target,
};

/// Returns the tokens of a request.
///
/// # Errors
/// The rejection for tokens that cannot be decoded or are too many. Ignoring them would let a
/// former holder commit.
pub(crate) fn tokens_of(mutation: &Mutation) -> Result<Vec<LockToken>, Reason> {
    if !mutation.extensions.contains::<LockTokens>() {
        return Ok(Vec::new());
    }
    match mutation.extensions.get() {
        Some(LockTokens(tokens)) if tokens.len() <= REQUEST_TOKENS_MAX => Ok(tokens),
        _ => Err(Reason::Invalid(Invalid::Tokens)),
    }
}

/// Calls `run`, which executes `op` or this shard's half of it, unless a lock forbids that. Reads
/// no record if the shard has no lock and the request no token.
pub(crate) fn guarded(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &Op,
    half: Option<&Move>,
    run: impl FnOnce(&mut WriteBatch<'_>) -> Result<OpResult>,
) -> Result<OpResult> {
    let root = batch.header().root;
    if caller.tokens.is_empty()
        && batch.reattachment_log.not_empty.is_empty()
        && batch.dir(root)?.stats.leases == 0
    {
        return run(batch);
    }
    let locked = match check(batch, caller, op, half) {
        Err(OpError::Corrupt(error)) => return Err(error),
        Err(OpError::Rejected(why)) if why.reason.code() == Code::Locked => why,
        // Run the operation, which itself reports what else is wrong with its path.
        Ok(()) | Err(OpError::Rejected(_)) => return run(batch),
    };
    let reattachment_log = batch.reattachment_log.clone();
    let unlocked = batch.keep_if(run, |_| false)?;
    batch.reattachment_log = reattachment_log;
    let own = unlocked.err().filter(|why| precedes_locks(why.reason));
    Ok(Err(own.unwrap_or(locked)))
}

/// Returns whether a rejection is reported rather than a lock. A user without permission must not
/// learn of the lock, a client that has hit a directory may go on to a name in it, and one with a
/// stale path to the right one.
fn precedes_locks(reason: Reason) -> bool {
    use Reason as R;
    reason.code() == Code::Denied
        || matches!(
            reason,
            R::IsDir | R::NotDir { .. } | R::DirExists | R::BelowItself | R::StalePath
        )
}

/// Rejects with a reason of code `locked` if a rule is broken. Any other rejection means that the
/// operation cannot resolve that path either.
#[deny(clippy::wildcard_enum_match_arm)]
fn check(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &Op,
    half: Option<&Move>,
) -> StepResult<()> {
    ensure_attached(batch)?;
    match op {
        Op::Mkdir {
            path,
            parents: true,
            ..
        } => check_mkdir_all(batch, caller, path),
        Op::Mkdir { path, .. } | Op::Reserve { path, .. } => {
            check_path(batch, caller, path).map(drop)
        }
        Op::Write(write) => match &write.target {
            Target::Path(path) => check_path(batch, caller, path).map(drop),
            Target::Entry(entry) => {
                let location = resolve::target_entry(batch, entry)?;
                check_entry(batch, caller, &location)
            }
        },
        Op::Remove { path, .. } => check_tree(batch, caller, path),
        Op::Undelete { path } => {
            check_hidden_ancestors(batch, caller, path)?;
            check_tree(batch, caller, path)
        }
        Op::Link { from, to, .. } => {
            check_path(batch, caller, from)?;
            let checked = check_path(batch, caller, to);
            checked.map(drop).map_err(OpError::at_target)
        }
        Op::Rename { from, to, .. } if from == to => check_path(batch, caller, from).map(drop),
        Op::Rename {
            from, to, replace, ..
        } => {
            if half.is_none_or(|half| !half.is_target) {
                check_tree(batch, caller, from)?;
            }
            if half.is_none_or(|half| half.is_target) {
                let checked = if matches!(replace, Replacement::Object { .. }) {
                    check_object(batch, caller, to)
                } else {
                    check_tree(batch, caller, to)
                };
                checked.map_err(OpError::at_target)?;
            }
            Ok(())
        }
        Op::SetAttrs { path, .. }
        | Op::SetPolicy { path, .. }
        | Op::SetDocument { path, .. }
        | Op::SetQuota { path, .. } => check_attrs(batch, caller, path),
        // A user's lock must not hold off a ceiling, or the loss of a group.
        Op::Administer { .. } => Ok(()),
        Op::Object(op) => match op.step {
            ObjectStep::Reserve { .. } | ObjectStep::Put(_) => {
                check_object(batch, caller, &op.path)
            }
            // The charged walk comes first, because it would cost less after the other. A marker
            // may need new ancestors.
            ObjectStep::Delete { .. } => match check_path(batch, caller, &op.path) {
                Err(OpError::Rejected(_)) if objects::is_versioned(batch, &op.path)? => {
                    check_object(batch, caller, &op.path)
                }
                checked => checked.map(drop),
            },
            ObjectStep::Version(..) => {
                check_hidden_ancestors(batch, caller, &op.path)?;
                check_path(batch, caller, &op.path).map(drop)
            }
            ObjectStep::PutDirMarker { .. } => match check_attrs(batch, caller, &op.path) {
                Err(OpError::Rejected(why)) if why.reason.code() == Code::NotFound => {
                    check_mkdir_all(batch, caller, &op.path)
                }
                checked => checked,
            },
            ObjectStep::DeleteDirMarker | ObjectStep::MakeImplicit(_) => {
                check_attrs(batch, caller, &op.path)
            }
            ObjectStep::DeleteBucket => check_tree(batch, caller, &op.path),
        },
        Op::Multipart(op) => match op.step {
            MultipartStep::Create { .. } | MultipartStep::Complete(..) => {
                check_object(batch, caller, &op.path)
            }
            MultipartStep::ReservePart { .. }
            | MultipartStep::PutPart { .. }
            | MultipartStep::Abort => Ok(()),
        },
        // An upload is invisible until its write.
        Op::Stage { .. }
        | Op::Abort(_)
        | Op::Check { .. }
        | Op::Lease(_)
        | Op::Snapshot(_)
        | Op::Skip => Ok(()),
    }
}

/// Checks a change of the name at a path, and returns its location.
fn check_path(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<EntryLocation> {
    let location = resolve::locate(batch, path)?.ok_or(Reason::IsRoot)?;
    check_name(batch, caller, &location, |token| token.covers(path))?;
    Ok(location)
}

/// Checks a write that also creates the missing ancestors of its path. A directory with a lock in it
/// is not replaced anyway.
fn check_object(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, path: &DfsPath) -> StepResult<()> {
    match check_path(batch, caller, path) {
        Err(OpError::Rejected(why)) if matches!(why.reason, Reason::NoSuchAncestor { .. }) => {
            check_mkdir_all(batch, caller, path)
        }
        checked => checked.map(drop),
    }
}

/// Checks a change that may reveal the hidden directories above its path.
fn check_hidden_ancestors(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<()> {
    match hidden_dirs::follow(batch, path)? {
        Some(_) => check_mkdir_all(batch, caller, path),
        None => Ok(()),
    }
}

/// Checks a write that names its directory by inode. If the lease has ended, that directory may
/// have another path than the token says, so the token is recognised by the directory's id too.
fn check_entry(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<()> {
    let path = DfsPath::parse(&format!("{}/{}", batch.prefix()?, location.path())).ok();
    let own_dir = batch.dir(location.parent)?.attrs.id;
    let covers = |token: &LockToken| {
        let is_same_name = || token.path.name().as_ref() == Some(&location.name);
        path.as_ref().is_some_and(|path| token.covers(path))
            || matches!(token.target, LeaseTarget::Lock { scope, dir }
                if dir == own_dir && (scope == LockScope::Entries || is_same_name()))
    };
    check_name(batch, caller, location, covers)
}

/// Checks rules 1 and 2 for one name. The token of advisory locks also covers their file under any
/// other name.
fn check_name(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    covers: impl Fn(&LockToken) -> bool,
) -> StepResult<()> {
    let lock = locks::covering(batch, location.parent, &location.name)?.map(|(lease, _)| lease);
    let mut has_token = false;
    for token in caller.tokens {
        let is_named = |lease: &Lease| lease.is_named_by(caller.user.uid, token);
        let is_lost = match token.target {
            LeaseTarget::Lock { .. } if !covers(token) => false,
            LeaseTarget::Lock { .. } => {
                let is_held = lock.as_ref().is_some_and(is_named);
                has_token |= is_held;
                !is_held
            }
            LeaseTarget::Ranges(file) => match entry_at(batch, location)? {
                Some(entry) if entry.id() == file => {
                    let holders = ranges::holders(batch, &entry)?;
                    !holders.iter().any(|holder| is_named(&holder.lease))
                }
                _ => covers(token),
            },
        };
        if is_lost {
            return reject(Reason::LeaseLost);
        }
    }
    ensure_unlocked(batch, lock.filter(|_| !has_token))?;
    check_other_names(batch, caller, location)
}

/// Checks rule 1 for the other names of a file with hard links.
fn check_other_names(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
) -> StepResult<()> {
    if let Some(entry) = entry_at(batch, location)? {
        let has_token = |lease: &Lease| {
            let mut tokens = caller.tokens.iter();
            tokens.any(|token| lease.is_named_by(caller.user.uid, token))
        };
        for name in entry.other_names(batch, location.parent)? {
            let lock = locks::find(batch, location.parent, Some(&name))?;
            ensure_unlocked(batch, lock.filter(|lease| !has_token(lease)))?;
        }
    }
    Ok(())
}

fn ensure_unlocked(batch: &WriteBatch<'_>, lock: Option<Lease>) -> StepResult<()> {
    match lock {
        None => Ok(()),
        Some(lease) => reject(Reason::Locked {
            holder: lease.user,
            remaining_ms: lease.expires.since(batch.header().time),
        }),
    }
}

/// Checks `mkdir -p`, which changes only the first name that is missing.
fn check_mkdir_all(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<()> {
    let depth = match resolve::locate(batch, path) {
        Ok(Some(location)) if entry_at(batch, &location)?.is_none() => path.depth(),
        Err(OpError::Rejected(why)) => match why.reason {
            Reason::NoSuchAncestor { depth } => depth.into(),
            _ => return Ok(()),
        },
        located => return located.map(drop),
    };
    let ancestry = std::iter::successors(Some(path.clone()), DfsPath::parent);
    let created: Vec<DfsPath> = ancestry.take(path.depth() + 1 - depth).collect();
    let Some((first, below)) = created.split_last() else {
        return Ok(());
    };
    // No lease is held in a directory that does not exist.
    if below
        .iter()
        .any(|path| caller.tokens.iter().any(|token| token.covers(path)))
    {
        return reject(Reason::LeaseLost);
    }
    check_path(batch, caller, first).map(drop)
}

/// Checks a change of the name at a path that also changes all names below it.
fn check_tree(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, path: &DfsPath) -> StepResult<()> {
    check_unlink(batch, caller, path)?;
    // Reject a request with a token for a lock below the path, so that a former holder cannot do
    // what a holder cannot. The lease may be in another shard.
    let is_below = |token: &LockToken| {
        let dir = token.scope().map(|scope| scope.dir_of(&token.path));
        dir.is_some_and(|dir| dir.is_at_or_below(path))
    };
    if caller.tokens.iter().any(is_below) {
        reject(Reason::TokenBelow)
    } else {
        Ok(())
    }
}

/// Checks that the entry at a path, if any, may lose that path.
fn check_unlink(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, path: &DfsPath) -> StepResult<()> {
    let location = check_path(batch, caller, path)?;
    let children = match entry_at(batch, &location)? {
        Some(Entry::Dir { inode, .. }) => {
            locks::ensure_none_below(batch, inode)?;
            if batch.reattachment_log.not_empty.is_empty() {
                return Ok(());
            }
            let children = junctions::children_under(batch, inode)?.into_iter();
            children.map(|child| child.shard).collect()
        }
        Some(Entry::Junction { shard, .. }) => vec![shard],
        Some(Entry::File { .. }) | None => Vec::new(),
    };
    // A child shard checks its own locks when it is frozen. The leader passes its rejection on.
    let found = &batch.reattachment_log.not_empty;
    if children
        .iter()
        .any(|shard| found.get(shard) == Some(&Blocker::Locks))
    {
        reject(Reason::LockedBelow)
    } else {
        Ok(())
    }
}

/// Checks a change of attributes. Those of a directory are stored with its entries, perhaps in
/// another shard than its name, so only the lock on its entries covers them.
fn check_attrs(batch: &mut WriteBatch<'_>, caller: &Caller<'_>, path: &DfsPath) -> StepResult<()> {
    let dir = match Subject::resolve(batch, caller, path, LockScope::Entries) {
        Ok(Subject::Entries(dir)) => dir,
        Err(OpError::Rejected(why)) if matches!(why.reason, Reason::NotDir { .. }) => {
            return check_path(batch, caller, path).map(drop);
        }
        resolved => return resolved.map(drop),
    };
    let lock = locks::find(batch, dir, None)?;
    let mut has_token = false;
    for token in caller.tokens {
        if token.scope() == Some(LockScope::Entries) && token.path == *path {
            has_token = lock.is_some_and(|lease| lease.is_named_by(caller.user.uid, token));
            if !has_token {
                return reject(Reason::LeaseLost);
            }
        }
    }
    ensure_unlocked(batch, lock.filter(|_| !has_token))
}
