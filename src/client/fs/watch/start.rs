//! Finds the cursor of the present, or of a listing.
//!
//! The shards of a tree are asked from the top down, so at different times. The result is valid
//! only if no shard was split, merged or moved in between: a second pass over the shards that have
//! children checks that.

use crate::api::options::ListOptions;
use crate::api::report::Page;
use crate::client::Fs;
use crate::conn::retry::{Backoff, Retry};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, DirTag, GroupId, Name, ReadLevel};
use dfs_proto::call::client as call;
use dfs_proto::watch::{Cursor, Point, Position, Role, WatchScope};
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;

/// Shards that are asked at a time.
const CONCURRENT_SHARDS_MAX: usize = 32;
/// How often a page is read again because shards changed while its cursor was taken.
const LISTING_ATTEMPTS_MAX: u32 = 8;
/// The cursor of a plain listing also covers the subdirectories, if that takes no more shards and
/// no more time than this.
const OPTIONAL_SHARDS_MAX: usize = 64;
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(1);
/// A listing has no cursor if a shard that it needs takes longer than this.
const REQUIRED_TIMEOUT: Duration = Duration::from_secs(5);

impl Fs<'_> {
    /// Returns the cursor of the present. The watched path need not exist.
    pub(super) async fn cursor_now(self, scope: &WatchScope) -> Result<Cursor> {
        let mut retry = Retry::within(self.rpc.timeout());
        let mut shard = self.rpc.shard_of(&scope.path);
        loop {
            let position = unless_gone(self.position(scope, shard, Point::Now).await)?;
            match position.map(|it| (it.role, it)) {
                Some((Role::Above(child), _)) => {
                    shard = child;
                    continue;
                }
                Some((Role::Owner, owner)) => {
                    if let Some(cursor) = self.cursor_below(scope, shard, owner, usize::MAX).await?
                    {
                        return Ok(cursor);
                    }
                }
                _ => shard = GroupId::FIRST,
            }
            let cause = Error::unavailable("the shards of the directory keep changing");
            retry
                .pause(&*self.client.env().rng, cause, Backoff::Quick)
                .await?;
        }
    }

    /// Completes the position of the owner of a scope with the present ones of the shards below it.
    /// Returns `None` if the shards have changed meanwhile.
    ///
    /// # Errors
    /// `unavailable`, also if there are more than `shards_max`.
    async fn cursor_below(
        self,
        scope: &WatchScope,
        shard: GroupId,
        owner: Position,
        shards_max: usize,
    ) -> Result<Option<Cursor>> {
        let mut revisions = BTreeMap::new();
        let mut parents = Vec::new();
        let mut level = vec![(shard, owner)];
        while !level.is_empty() {
            let mut children = Vec::new();
            for (shard, position) in level.drain(..) {
                if revisions.insert(shard, position.revision).is_some() {
                    return Ok(None);
                } else if !position.children.is_empty() {
                    parents.push((shard, Point::Revision(position.revision)));
                    children.extend(position.children.iter().map(|it| (*it, Point::Now)));
                }
            }
            if revisions.len() + children.len() > shards_max {
                return Err(Error::unavailable("the directory has too many shards"));
            }
            for (child, position) in self.positions(scope, children).await {
                match unless_gone(position)? {
                    Some(position) if position.role == Role::Inner => level.push((child, position)),
                    _ => return Ok(None),
                }
            }
        }
        for (_, position) in self.positions(scope, parents).await {
            if !unless_gone(position)?.is_some_and(|position| position.is_current) {
                return Ok(None);
            }
        }
        let cluster = self.rpc.with_hello(|hello| hello.cluster);
        Ok(Some(Cursor::new(cluster, revisions)))
    }

    /// Asks several shards for their positions.
    pub(super) async fn positions(
        self,
        scope: &WatchScope,
        points: Vec<(GroupId, Point)>,
    ) -> BTreeMap<GroupId, Result<Position>> {
        let ask = |(shard, point): (GroupId, Point)| async move {
            (shard, self.position(scope, shard, point).await)
        };
        let responses = stream::iter(points).map(ask);
        responses.buffered(CONCURRENT_SHARDS_MAX).collect().await
    }

    /// Like [`Fs::list_page`], and also returns the page's validator and the cursor at which it
    /// was read; see [`Pages::with_cursor`](crate::Pages::with_cursor).
    pub(crate) async fn list_page_with_cursor(
        self,
        path: &DfsPath,
        after: Option<&Name>,
        limit: u32,
        options: &ListOptions,
        recursive: bool,
    ) -> Result<(Page, DirTag, Option<Cursor>)> {
        let mut attempts = 0;
        let (mut page, validator, cursor) = loop {
            attempts += 1;
            let (page, validator, owner) =
                self.list_with_position(path, after, limit, options).await?;
            let Some((shard, owner)) = owner else {
                break (page, validator, None);
            };
            match self
                .cursor_of_page(path, shard, owner, options.level, recursive)
                .await
            {
                Ok(None) if attempts < LISTING_ATTEMPTS_MAX => {}
                Ok(cursor) => break (page, validator, cursor),
                Err(error) => {
                    tracing::debug!(%path, %error, "the listing has no revision to watch from");
                    break (page, validator, None);
                }
            }
        };
        // Only now, so that the cursor does not follow what name ranges and child shards contribute.
        if page.dir.is_unversioned() && cursor.is_some() {
            let again = Box::pin(self.list_page(path, after, limit, None, options)).await?;
            page = again.unwrap_or(page);
        } else if options.attrs {
            let filled = self.fill_child_shard_attrs(path, &mut page.entries, options.level);
            filled.await?;
        }
        Ok((page, validator, cursor))
    }

    async fn cursor_of_page(
        self,
        path: &DfsPath,
        shard: GroupId,
        owner: Position,
        level: ReadLevel,
        is_recursive: bool,
    ) -> Result<Option<Cursor>> {
        let is_fresh = matches!(level, ReadLevel::Linearizable | ReadLevel::Follower);
        if !is_fresh && !owner.children.is_empty() {
            // The present of a child shard may be later than what will be listed of it.
            return Err(Error::unavailable("a stale listing spans several shards"));
        }
        let scope = |recursive| WatchScope {
            path: path.clone(),
            recursive,
        };
        let tree = scope(true);
        let flat = scope(false);
        let point = Point::Revision(owner.revision);
        if is_recursive {
            let cursor = self.cursor_below(&tree, shard, owner, usize::MAX);
            return within(REQUIRED_TIMEOUT, cursor).await;
        }
        let cursor = self.cursor_below(&tree, shard, owner, OPTIONAL_SHARDS_MAX);
        if let Ok(cursor) = within(OPTIONAL_TIMEOUT, cursor).await {
            return Ok(cursor);
        }
        let cursor = async {
            let owner = self.position(&flat, shard, point).await?;
            self.cursor_below(&flat, shard, owner, usize::MAX).await
        };
        within(REQUIRED_TIMEOUT, cursor).await
    }

    async fn list_with_position(
        self,
        path: &DfsPath,
        after: Option<&Name>,
        limit: u32,
        options: &ListOptions,
    ) -> Result<(Page, DirTag, Option<(GroupId, Position)>)> {
        let request = |path| call::ListWithPosition {
            path,
            after: after.cloned(),
            limit,
            attrs: options.attrs,
        };
        self.read_path(path, options.level, request).await
    }
}

fn unless_gone(position: Result<Position>) -> Result<Option<Position>> {
    match position {
        Err(error) if error.code == Code::HistoryGone => Ok(None),
        position => position.map(Some),
    }
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    let done = tokio::time::timeout(limit, work).await;
    done.unwrap_or_else(|_| Err(Error::unavailable("a shard did not respond in time")))
}
