//! Pure: the reads that a node repeats in each shard of a directory that is divided by name range.

use crate::ops::leases;
use crate::quotas::DirUsage;
use crate::read::{ListQuery, RangePage, TrashListing, UserView};
use crate::schema::command::Principal;
use crate::schema::delegations::Depth;
use crate::schema::keys;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, Inode, Name, ShardTime};
use dfs_proto::{LeaseInfo, ShardRootsPage, UploadsPage};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};

/// A read of one shard's part of a directory. Those with a cursor start at it, or at the beginning.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeRead {
    /// The entries from `start` on, or else after `after`.
    List {
        start: Option<Name>,
        after: Option<Name>,
        limit: u32,
        attrs: bool,
    },
    Trash(TrashListing),
    /// A lock below this directory, which is the read's or an ancestor.
    LockBelow(DfsPath),
    Uploads(Option<Bytes>),
    ShardRoots(Option<Bytes>),
    Quotas(Option<Bytes>),
}

/// The answer to the [`RangeRead`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeAnswer {
    List(RangePage),
    /// The deletions, and the shard time of the read.
    Trash(TrashListing, ShardTime),
    /// The lock, and the shard time of the read.
    LockBelow(Option<(DfsPath, LeaseInfo)>, ShardTime),
    Uploads(UploadsPage),
    ShardRoots(ShardRootsPage),
    Quotas(Vec<DirUsage>, Option<Bytes>),
}

impl RangeRead {
    /// Returns how far below its directory the read could see queued changes.
    pub fn depth(&self) -> Depth {
        Depth::of_listing(matches!(self, RangeRead::List { attrs: true, .. }))
    }

    /// Serves the read for a user, at shard time `now`.
    ///
    /// # Errors
    /// Those of a listing of `dir`.
    pub fn run(
        &self,
        view: &dyn KeyspaceRead,
        user: &Principal,
        dir: &DfsPath,
        now: ShardTime,
    ) -> Result<RangeAnswer> {
        let seen = UserView::new(view, user);
        Ok(match self {
            RangeRead::List {
                start,
                after,
                limit,
                attrs,
            } => {
                let query = ListQuery {
                    after: after.as_ref(),
                    limit: *limit as usize,
                    attrs: *attrs,
                    known: None,
                };
                RangeAnswer::List(seen.list_range(dir, start.as_ref(), &query)?)
            }
            RangeRead::Trash(earlier) => {
                RangeAnswer::Trash(seen.deleted_step(dir, earlier.clone())?, now)
            }
            RangeRead::LockBelow(top) => {
                RangeAnswer::LockBelow(leases::lock_below(view, user, top, now)?, now)
            }
            RangeRead::Uploads(from) => RangeAnswer::Uploads(seen.uploads(dir, from.as_ref())?),
            RangeRead::ShardRoots(from) => {
                RangeAnswer::ShardRoots(seen.shard_roots(dir, from.as_ref())?)
            }
            RangeRead::Quotas(from) => {
                let from = from
                    .as_ref()
                    .and_then(|key| keys::number_at(key, 1))
                    .map(Inode);
                let (quotas, next) = seen.quotas_below(dir, from)?;
                RangeAnswer::Quotas(quotas, next.map(keys::dir))
            }
        })
    }
}

impl RangeAnswer {
    /// Returns the cursor of the next page, if the read has one. It is a key of the shard's tables.
    pub fn cursor_mut(&mut self) -> Option<&mut Option<Bytes>> {
        match self {
            RangeAnswer::Uploads(page) => Some(&mut page.next),
            RangeAnswer::ShardRoots(page) => Some(&mut page.next),
            RangeAnswer::Quotas(_, next) => Some(next),
            RangeAnswer::List(_) | RangeAnswer::Trash(..) | RangeAnswer::LockBelow(..) => None,
        }
    }
}
