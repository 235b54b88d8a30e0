//! Pure: finds the replies to earlier requests, wherever the shards that executed them are by now.
//!
//! A lookup starts at the first shard. Each shard returns its own replies, and the shards that are
//! or were its children on the way to a path. Those are asked next, whether attached or removed.
//!
//! 1. Before a child shard loses its path, its parent records that path as a [`FormerChild`] for
//!    the session horizon. So the chain of shards that led to a path at any time within the horizon
//!    can still be followed. A split only adds a link to that chain.
//! 2. Before a shard is destroyed, the first shard adopts its session slots and former children.
//!    Its parent would not do: the chain may lead through an earlier parent, which could not tell
//!    where they have gone.

use crate::read;
use crate::schema::keys;
use crate::schema::payload::SessionSlots;
use crate::schema::records::{FormerChild, decode};
use crate::schema::reject::corrupt_record;
use crate::sessions::evicted;
use crate::state::junctions;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{MOVED_BYTES_MAX, MOVED_NAMES_MAX, SESSION_HORIZON_MS};
use dfs_core::types::{GroupId, NameRange, ShardTime, Uid};
use dfs_proto::{Recollection, RequestId, Scope, StoredReply, redirect_deferred, was_redirected};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Results of operations that one lookup returns: the replies to three of the largest batches.
const RESULTS_MAX: usize = 32_768;

/// A search for the replies to some requests of one user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lookup {
    pub user: Uid,
    pub requests: Vec<RequestId>,
    pub scope: Scope,
}

/// One shard's part of a [`Lookup`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardLookup {
    /// One item per request.
    pub recollections: Vec<Recollection>,
    /// The shards that must be asked too.
    pub next: BTreeSet<GroupId>,
}

/// Serves a lookup at shard time `now`.
pub(super) fn look_up(
    batch: &mut WriteBatch<'_>,
    lookup: &Lookup,
    now: ShardTime,
) -> Result<ShardLookup> {
    let mut recollections = Vec::with_capacity(lookup.requests.len());
    let mut results = 0;
    for request in &lookup.requests {
        let known = recollect(batch, lookup.user, *request)?;
        results += known.reply.as_ref().map_or(0, |reply| reply.results.len());
        if results > RESULTS_MAX {
            let why = format!("the requests to look up have more than {RESULTS_MAX} operations");
            return Err(Error::usage(why).hint("look up fewer at once"));
        }
        recollections.push(known);
    }
    let mut children = junctions::attached_children(batch)?;
    let table = keys::table(keys::FORMER_CHILDREN);
    for (_, row) in batch.collect(&table, &table, usize::MAX)? {
        let former: FormerChild = decode(&row)?;
        if now.since(former.until) <= SESSION_HORIZON_MS {
            children.push(former);
        }
    }
    let (Scope::Paths(paths) | Scope::Trees(paths)) = &lookup.scope;
    let paths: BTreeSet<&str> = paths.iter().map(|path| path.as_str()).collect();
    let is_in_tree = |prefix: &str| {
        matches!(lookup.scope, Scope::Trees(_)) && ancestry(prefix).any(|at| paths.contains(at))
    };
    children.retain(|child| match NameRange::of_prefix(&child.prefix) {
        Some((dir, names)) => {
            is_in_tree(&child.prefix) || paths.iter().any(|path| names.is_on_path(dir, path))
        }
        None => has_at_or_below(&paths, &child.prefix) || is_in_tree(&child.prefix),
    });
    Ok(ShardLookup {
        recollections,
        next: children.iter().map(|child| child.shard).collect(),
    })
}

/// Returns whether one of these absolute paths is `top` or is below it.
pub fn has_at_or_below(paths: &BTreeSet<&str>, top: &str) -> bool {
    let below = format!("{}/", top.trim_end_matches('/'));
    let mut later = paths.range(below.as_str()..);
    paths.contains(top) || later.next().is_some_and(|path| path.starts_with(&below))
}

/// Returns the ancestors of an absolute path, and the path itself.
pub fn ancestry(path: &str) -> impl Iterator<Item = &str> {
    let ancestors = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
    ancestors.chain([path])
}

/// Returns what this shard knows about a request. Another user's session looks like an unknown one.
fn recollect(batch: &WriteBatch<'_>, user: Uid, request: RequestId) -> Result<Recollection> {
    let RequestId(session, slot, seq) = request;
    let Some(mut row) = read::session_slot(batch, session, slot)? else {
        return Ok(Recollection {
            reply: None,
            has_gaps: evicted::is_marked(batch, &keys::session_slot(session, slot))?,
        });
    };
    redirect_deferred(&mut row.results);
    let is_executed = (row.user, row.seq) == (user, seq) && !was_redirected(&row.results);
    Ok(Recollection {
        has_gaps: row.user == user && row.seq > seq,
        reply: is_executed.then_some(StoredReply {
            digest: row.digest,
            results: row.results,
        }),
    })
}

/// Exports a piece of the session slots and former children, from a key on. Also returns the key to
/// resume at.
pub(super) fn export_slots(
    view: &dyn KeyspaceRead,
    from: Option<Bytes>,
) -> Result<(SessionSlots, Option<Bytes>)> {
    let header = read::header(view)?;
    let mut piece = SessionSlots {
        time: header.time,
        horizon: evicted::horizon_of(view, &header)?,
        ..SessionSlots::default()
    };
    let mut rows = 0;
    let mut bytes = 0;
    let mut next = None;
    for table in [keys::SESSION_SLOTS, keys::FORMER_CHILDREN].map(keys::table) {
        if next.is_some()
            || from
                .as_ref()
                .is_some_and(|from| from.first() > table.first())
        {
            continue;
        }
        let end = keys::after(&table);
        let start = from.clone().unwrap_or_default().max(table);
        view.scan(&start, end.as_deref(), &mut |key, row| {
            if rows == MOVED_NAMES_MAX || bytes > MOVED_BYTES_MAX {
                next = Some(Bytes::copy_from_slice(key));
                return Ok(false);
            }
            rows += 1;
            bytes += row.len();
            add_row(&mut piece, key, row).map(|()| true)
        })?;
    }
    Ok((piece, next))
}

fn add_row(piece: &mut SessionSlots, key: &[u8], row: &[u8]) -> Result<()> {
    if key[0] == keys::FORMER_CHILDREN {
        piece.former_children.push(decode(row)?);
        return Ok(());
    }
    let (session, slot) = keys::session_slot_of(key)
        .ok_or_else(|| corrupt_record("the key of a session slot is too short"))?;
    piece.slots.push((session, slot, decode(row)?));
    Ok(())
}
