//! Pure: checks a user's permissions on what a request names by id instead of by path: a file that
//! is being read, or the directory of an upload.
//!
//! No index leads from a file to its name. So a renewal ticket has the file's last known path and
//! the revision at which it had that path. If the file is no longer there, a [`Trace`] follows it
//! through the change rows since then, from shard to shard.
//!
//! 1. A trace grants access only after it has found the file's id at a path and checked that path,
//!    or found the row that removed the file. If the rows that it needs are gone, it grants nothing.
//! 2. A removed file has no mode to check. It stays readable unless its attributes changed between
//!    the previous check and its removal, or the user may not read at its last path.

use crate::read::as_of::{ReadProgress, SnapshotQuery, start_reads};
use crate::read::content::seen_at;
use crate::read::decisions::{VersionAccess, path_in};
use crate::read::paths::{UserView, dir_path, inside};
use crate::read::records::{dir_record, header, parent_link};
use crate::schema::keys;
use crate::schema::records::{ChangeRow, Header, LoggedChange, ParentLink, Upload, decode};
use crate::schema::reject::corrupt_record;
use crate::schema::steps::Principal;
use crate::state::intents::has_path;
use crate::state::resolve::strip_shard_prefix;
use crate::state::versions;
use dfs_access::{Action, Subject};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{DfsPath, FileId, GroupId, Inode, Revision, Timestamp, TxnId, WallTime};
use dfs_proto::{OpenFile, Origin, SeenAt};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// Change rows that one step reads, so that it delays other reads by milliseconds only. With the
/// longest paths they take 16 MiB.
pub(super) const STEP_ROWS_MAX: u64 = 2_048;
/// How far the wall clocks of two leaders may differ for a trace to pair their rows.
const CLOCK_SKEW_MS_MAX: i64 = 10 * 60_000;

/// The state of a search for an open file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trace {
    /// Its `path` and `seen` advance with the search.
    pub file: OpenFile,
    /// The file has left a shard, and its arrival in the next one is not found yet.
    arrival: Option<Arrival>,
    /// The search has passed a change of the file's attributes.
    has_changed: bool,
}

/// A search, from the newest row back, for the row with which an entry arrived in a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Arrival {
    of: Arrived,
    /// Where to search; `None`: in the shard that owns the file's path.
    shard: Option<GroupId>,
    /// The file's path below that entry: empty, or with a leading `/`.
    rest: String,
    /// When the entry left.
    wall: Timestamp,
    /// The rows after this revision have been read; `None`: none have.
    upto: Option<Revision>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Arrived {
    /// The file or an ancestor, by a rename in this transaction. The id alone would also match the
    /// entry's creation, in a shard that had it earlier.
    Entry(FileId, Option<TxnId>),
    /// The tree of a shard that has lost its path. It was merged if it has arrived, else removed.
    Shard(GroupId),
}

/// The result of one step of a [`Trace`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Traced {
    /// The user may go on reading. This is where the next trace starts.
    Allowed(OpenFile),
    /// The search goes on in [`Trace::shard`].
    Next(Trace),
    /// The file is in a snapshot. It is `Allowed` if this read opens it again.
    InSnapshot(OpenFile, Box<ReadProgress>),
}

impl Trace {
    /// Starts where the file was last seen.
    pub fn new(file: OpenFile) -> Trace {
        Trace {
            file,
            arrival: None,
            has_changed: false,
        }
    }

    /// Returns the shard for the next step; `None`: the one that owns the file's path.
    pub fn shard(&self) -> Option<GroupId> {
        let seen = self.file.seen.map(|seen| seen.origin.shard);
        seen.or_else(|| self.arrival.as_ref()?.shard)
    }

    /// Returns whether the file was renamed to another shard, which the trace has not found yet.
    pub fn seeks_target(&self) -> bool {
        let of = self.arrival.as_ref().map(|arrival| arrival.of);
        matches!(of, Some(Arrived::Entry(_, Some(_))))
    }

    /// Starts the search for the file's arrival again, in this shard.
    pub fn in_shard(mut self, shard: GroupId) -> Trace {
        if let Some(arrival) = &mut self.arrival {
            arrival.shard = Some(shard);
            arrival.upto = None;
        }
        self
    }

    /// Goes on after [`Trace::shard`] was destroyed: it may have been merged into its parent.
    pub fn without_shard(mut self) -> Trace {
        if let Some(arrival) = &mut self.arrival {
            arrival.shard = None;
            arrival.upto = None;
            return self;
        }
        self.arrival = Some(Arrival {
            of: Arrived::Entry(self.file.id, None),
            shard: None,
            rest: String::new(),
            wall: Timestamp::default(),
            upto: Some(Revision(0)),
        });
        self.file.seen = None;
        self
    }

    fn removed(mut self) -> Result<Traced> {
        self.file.seen = None;
        self.arrival = None;
        if self.has_changed {
            Err(Reason::ReadRevoked.into())
        } else {
            Ok(Traced::Next(self))
        }
    }

    fn departed(mut self, of: Arrived, to: &str, rest: &str, wall: Timestamp) -> Result<Trace> {
        self.file.path = joined(to, rest)?;
        self.file.seen = None;
        let rest = rest.to_owned();
        let upto = None;
        self.arrival = Some(Arrival {
            of,
            shard: None,
            rest,
            wall,
            upto,
        });
        Ok(self)
    }
}

/// Starts to open a file again. Within a snapshot, its path never changes.
fn reopen_in_snapshot(view: &dyn KeyspaceRead, user: &Principal, file: OpenFile) -> Result<Traced> {
    let query = SnapshotQuery::Resolve {
        version: Some(file.content.version),
        as_owner: false,
    };
    let read = match start_reads(view, user, &[(file.path.clone(), query)])?.remove(0) {
        // The home shard has lost its path, which it cannot while it has snapshots.
        ReadProgress::Done(Err(error)) if error.code == Code::Redirect => {
            ReadProgress::Done(Err(Reason::NoSuchSnapshot.into()))
        }
        read => read,
    };
    Ok(Traced::InSnapshot(file, Box::new(read)))
}

/// Runs one step of a trace.
///
/// # Errors
/// `Reason::ReadRevoked`, `Reason::OpenFileLost`; `busy` while a transaction or a stale route is in
/// the way; `unavailable` if the view is older than the trace.
pub fn trace(view: &dyn KeyspaceRead, user: &Principal, mut trace: Trace) -> Result<Traced> {
    let header = header(view)?;
    let link = parent_link(view)?;
    let prefix = link.as_ref().map_or(String::new(), ParentLink::prefix);
    let origin = Origin {
        shard: header.group,
        revision: header.revision,
    };
    let now = seen_at(view, origin)?;
    if let Some(seen) = &mut trace.file.seen {
        if header.revision < seen.origin.revision {
            return Err(Error::unavailable("this node's replica is behind"));
        }
        // An ancestor in another shard may have been renamed.
        let below = trace.file.path.names().skip(seen.root_depth.into());
        let below: String = below.map(|name| format!("/{name}")).collect();
        trace.file.path = joined(&prefix, &below)?;
        seen.root_depth = now.root_depth;
    }
    if trace.file.path.is_snapshot_path() {
        return reopen_in_snapshot(view, user, trace.file);
    }
    let reader = UserView::new(view, user);
    match may_still_read(&reader, &trace.file) {
        Ok(Some(is_readable)) => {
            trace.file.seen = Some(now);
            return if is_readable {
                Ok(Traced::Allowed(trace.file))
            } else {
                Err(Reason::ReadRevoked.into())
            };
        }
        Err(error) if matches!(error.code, Code::Corrupt | Code::Busy) => return Err(error),
        Err(error) if error.code == Code::Redirect && trace.shard().is_none() => {
            return Err(Reason::PreparationOutdated.into());
        }
        Ok(_) | Err(_) => {}
    }
    match (trace.file.seen, trace.arrival.take()) {
        (Some(seen), _) => follow(view, &header, &prefix, seen, trace),
        (None, Some(arrival)) => find_arrival(view, &header, &prefix, now, arrival, trace),
        (None, None) => {
            let path = &trace.file.path;
            let (walk, _) = reader.walk(path)?;
            if !reader
                .after(path, &walk)
                .may(action_of(&trace.file), Subject::Name)?
            {
                return Err(Reason::ReadRevoked.into());
            }
            Ok(Traced::Allowed(trace.file))
        }
    }
}

/// Returns whether the user may read the open version; `None` unless its file is still at its path, or
/// behind a delete marker there. A version that is no longer kept has the mode of the latest.
fn may_still_read(seen: &UserView<'_>, open: &OpenFile) -> Result<Option<bool>> {
    let (walk, Ok(chain)) = UserView::unchecked(seen.view).chain(&open.path, true)? else {
        return Ok(None);
    };
    let old = versions::find(seen.view, chain.inode, open.content.version)?;
    let file = old.as_ref().map_or(&chain.latest, |old| &old.file);
    if file.attrs.id != open.id {
        return Ok(None);
    }
    let access = seen.after(&open.path, &walk);
    let mut versions = VersionAccess::new(access, &chain);
    let (_, subject) = versions.read_of(file)?;
    let may_read = |file| access.may(Action::Read, Subject::File(file));
    // A new version does not end the read of a user who has no right to old ones.
    let goes_on = match subject {
        _ if !open.was_current => false,
        Subject::OldVersion { file, guard } => may_read(file)? && may_read(guard)?,
        _ => may_read(file)?,
    };
    Ok(Some(goes_on || access.may(Action::ReadVersion, subject)?))
}

/// Returns the action with which a file was opened.
fn action_of(open: &OpenFile) -> Action {
    if open.was_current {
        Action::Read
    } else {
        Action::ReadVersion
    }
}

/// Applies the rows after `seen` to the file's path.
fn follow(
    view: &dyn KeyspaceRead,
    header: &Header,
    prefix: &str,
    mut seen: SeenAt,
    mut trace: Trace,
) -> Result<Traced> {
    if seen.origin.revision < header.changes_trimmed {
        return Err(Reason::OpenFileLost.into());
    }
    let rows = rows_after(view, seen.origin.revision, header.revision)?;
    if rows.is_empty() {
        if has_path(view)? {
            return Err(Reason::OpenFileLost.into());
        }
        let last = view.get(&keys::change(header.revision))?;
        let last = ChangeRow::decode(&last.ok_or(Reason::OpenFileLost)?)?;
        let rest = trace.file.path.as_str()[prefix.len()..].to_owned();
        let trace = trace.departed(Arrived::Shard(header.group), prefix, &rest, last.wall)?;
        // The parent may no longer own that path.
        let parent = parent_link(view)?.ok_or(Reason::OpenFileLost)?.parent;
        return Ok(Traced::Next(trace.in_shard(parent)));
    }
    let absolute = |path: &str| format!("{prefix}/{path}");
    for (revision, row) in rows {
        seen.origin.revision = revision;
        let at = trace.file.path.clone();
        // The file's path below an entry of this shard, if it is that entry or below it.
        let below = |path: &str| {
            let rest = at.as_str().get(prefix.len() + 1..)?;
            strip_shard_prefix(rest, path).filter(|_| !path.is_empty())
        };
        match (&row.change, below(&row.path)) {
            (LoggedChange::Attributes, _) => trace.has_changed |= row.id == trace.file.id,
            // Another entry has taken the name.
            (
                LoggedChange::Removed | LoggedChange::Created(_) | LoggedChange::Renamed { .. },
                Some(_),
            ) => {
                return trace.removed();
            }
            (LoggedChange::MovedOut { to }, Some(rest)) => {
                let of = Arrived::Entry(row.id, row.txn);
                return trace.departed(of, to, rest, row.wall).map(Traced::Next);
            }
            (LoggedChange::Exchanged { with, other }, Some(rest)) if with.starts_with('/') => {
                let of = Arrived::Entry(*other, row.txn);
                return trace.departed(of, with, rest, row.wall).map(Traced::Next);
            }
            (LoggedChange::Exchanged { with, .. }, Some(rest)) => {
                trace.file.path = joined(&absolute(with), rest)?;
            }
            (
                LoggedChange::Renamed { from, .. } | LoggedChange::Exchanged { with: from, .. },
                None,
            ) => {
                if let Some(rest) = below(from) {
                    trace.file.path = joined(&absolute(&row.path), rest)?;
                }
            }
            (LoggedChange::RangeSplit(shard, names), _)
                if names.is_on_path(prefix, at.as_str()) =>
            {
                seen.origin.shard = *shard;
                break;
            }
            (LoggedChange::Split(shard), Some(_)) => {
                seen.origin.shard = *shard;
                seen.root_depth += row.path.split('/').count() as u16;
                break;
            }
            _ => {}
        }
    }
    trace.file.seen = Some(seen);
    Ok(Traced::Next(trace))
}

/// Reads some more rows, from the newest back, for the arrival of an entry.
fn find_arrival(
    view: &dyn KeyspaceRead,
    header: &Header,
    prefix: &str,
    mut seen: SeenAt,
    mut arrival: Arrival,
    mut trace: Trace,
) -> Result<Traced> {
    let upto = arrival.upto.unwrap_or(header.revision);
    let after = Revision(upto.0.saturating_sub(STEP_ROWS_MAX)).max(header.changes_trimmed);
    let earliest = WallTime(arrival.wall.wall_time().0.saturating_sub(CLOCK_SKEW_MS_MAX));
    let mut has_ended = after == header.changes_trimmed;
    for (revision, row) in rows_after(view, after, upto)?.into_iter().rev() {
        let has_arrived = match (&row.change, arrival.of) {
            (
                LoggedChange::Created(_) | LoggedChange::Exchanged { .. },
                Arrived::Entry(id, txn),
            ) => row.id == id && txn.is_some() && row.txn == txn,
            (
                LoggedChange::Merged { shard, .. } | LoggedChange::RangeMerged { shard, .. },
                Arrived::Shard(left),
            ) => *shard == left,
            _ => false,
        };
        if has_arrived {
            seen.origin.revision = revision;
            // The row of a range has the empty path.
            let top = format!("{prefix}/{}", row.path);
            trace.file.path = joined(top.trim_end_matches('/'), &arrival.rest)?;
            trace.file.seen = Some(seen);
            return Ok(Traced::Next(trace));
        }
        has_ended |= row.wall.wall_time().0 < earliest.0;
    }
    match (has_ended, arrival.of) {
        (true, Arrived::Entry(..)) => Err(Reason::OpenFileLost.into()),
        (true, Arrived::Shard(_)) => trace.removed(),
        (false, _) => {
            arrival.upto = Some(after);
            trace.arrival = Some(arrival);
            Ok(Traced::Next(trace))
        }
    }
}

/// Returns up to `STEP_ROWS_MAX` of the rows with `after < revision <= upto`, oldest first.
pub(super) fn rows_after(
    view: &dyn KeyspaceRead,
    after: Revision,
    upto: Revision,
) -> Result<Vec<(Revision, ChangeRow)>> {
    let from = keys::change(after.next());
    let to = keys::change(upto.next());
    let mut rows = Vec::new();
    if after < upto {
        view.scan(&from, Some(&to), &mut |key, row| {
            let revision = keys::number_at(key, 1).map(Revision);
            let revision = revision.ok_or_else(|| corrupt_record("a key is too short"))?;
            rows.push((revision, ChangeRow::decode(row)?));
            Ok((rows.len() as u64) < STEP_ROWS_MAX)
        })?;
    }
    Ok(rows)
}

fn joined(ancestor: &str, rest: &str) -> Result<DfsPath> {
    DfsPath::parse(&[ancestor, rest].concat()).map_err(|_| Reason::OpenFileLost.into())
}

/// Returns whether a user may learn the path of a directory: the user has an upload in it, or could
/// find it by listing its ancestors. Inode numbers are easy to guess.
///
/// # Errors
/// `denied` if the user has an upload but may no longer reach it; `busy` if the directory has left
/// this shard.
pub fn may_find_dir(view: &dyn KeyspaceRead, user: &Principal, dir: Inode) -> Result<bool> {
    let path = dir_path(view, dir)?.ok_or(Reason::PreparationOutdated)?;
    let uploads = keys::rows_of(keys::UPLOADS, dir);
    let mut own_upload = None;
    view.scan(
        &uploads,
        keys::after(&uploads).as_deref(),
        &mut |key, row| {
            if decode::<Upload>(row)?.user == user.uid {
                own_upload = Some(keys::name_of(key)?);
            }
            Ok(own_upload.is_none())
        },
    )?;
    let seen = UserView::new(view, user);
    let (walk, _) = seen.walk(&path)?;
    if let Some(name) = own_upload {
        let target = path_in(path.as_str(), name.as_str());
        let ancestors = inside(&walk.ancestors, &dir_record(view, dir)?);
        if !seen
            .at(&target, &ancestors)
            .may(Action::Lookup, Subject::Name)?
        {
            return Err(Reason::NoParentWritePermission.into());
        }
        return Ok(true);
    }
    let top = user
        .scope
        .as_ref()
        .map_or_else(DfsPath::root, |scope| scope.prefix.clone());
    Ok(seen
        .after(&path, &walk)
        .may(Action::Lookup, Subject::DirName)?
        && seen.may_list_from(&top, &path, &walk.ancestors)?)
}
