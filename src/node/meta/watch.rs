//! Serves watchers. A node keeps nothing about a watcher between two requests, and during a poll
//! only its place in the replica's index of waiting polls.

use crate::caller::Caller;
use crate::meta::component::Meta;
use crate::meta::locate::addresses_of;
use crate::meta::read::ranges::PageRequest;
use crate::replica::group::Group;
use crate::storage::GroupView;
use dfs_core::error::{Code, Error, Reason, Result, WatchEnd};
use dfs_core::types::{DirTag, GroupId, NodeId, ReadLevel, Revision, TxnId};
use dfs_proto::ClientResponse;
use dfs_proto::watch::{ChangePage, Point, WatchQuery, WatchRequest, WatchResponse, WatchScope};
use dfs_shard::read::{Listing, UserView};
use dfs_shard::schema::delegations::Depth;
use dfs_shard::watch;
use dfs_store::KeyspaceRead;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The longest wait of a poll. Its watcher is then identified again.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// Pause after a poll was woken for nothing, so that changes which its user may not see cost one
/// read for many.
const NEEDLESS_WAKE_PAUSE: Duration = Duration::from_millis(20);
/// How long a read waits for the transactions that are in doubt.
const DECISION_WAIT: Duration = Duration::from_secs(1);

impl Meta {
    /// Serves a watcher's request, or names the nodes that can.
    pub(crate) async fn watch(
        &self,
        caller: &Caller,
        request: WatchRequest,
    ) -> Result<ClientResponse> {
        if request.scope.path.is_snapshot_path() {
            let error = Error::usage("a snapshot never changes, so it cannot be watched");
            return Err(error
                .at(&request.scope.path)
                .hint("watch the live directory"));
        }
        let user_permit = caller.acquire_watch_permit()?;
        let watches = match user_permit {
            Some(_) => &self.user_watches,
            None => &self.admin_watches,
        };
        let too_many = |_| Error::from(Reason::Watch(WatchEnd::TooMany));
        let _node_permit = watches.try_acquire().map_err(too_many)?;
        let id = request.shard;
        let local = self.replicas.local_shard(id);
        let served = match local.filter(|shard| shard.machine.has_state()) {
            Some(shard) => self.serve_watcher(caller, &shard, request).await,
            None if id == GroupId::ROOT || self.is_destroyed(id).await => {
                Err(Reason::Watch(WatchEnd::ShardGone).into())
            }
            None => Err(Reason::WrongShard.into()),
        };
        Ok(ClientResponse::Watch(match served {
            Err(error) if error.code == Code::Redirect => {
                let view = self.cluster.view();
                let others = self.other_replicas(id);
                let addresses = others.iter().filter_map(|node| view.address(*node));
                WatchResponse::Elsewhere(addresses.collect())
            }
            served => served?,
        }))
    }

    async fn serve_watcher(
        &self,
        caller: &Caller,
        shard: &Group,
        WatchRequest { scope, query, .. }: WatchRequest,
    ) -> Result<WatchResponse> {
        let user = caller.principal();
        let page = match query {
            WatchQuery::Poll { after, wait_ms } => {
                let wait = WAIT_MAX.min(Duration::from_millis(wait_ms.into()));
                self.poll(caller, shard, scope, after, wait).await?
            }
            WatchQuery::CatchUp { after } => {
                let read = move |view: &GroupView| watch::changes(view, &user, &scope, after);
                read_when_decided(shard, read).await?
            }
            WatchQuery::Position(point) => {
                let read = move |view: &GroupView| watch::position(view, &user, &scope, point);
                let position = read_when_decided(shard, read).await?;
                return Ok(WatchResponse::Position(position));
            }
        };
        let leader = self
            .cluster
            .leader_of(shard.id)
            .filter(|_| !shard.raft.is_leader());
        let leader = addresses_of(&self.cluster.view(), leader.iter()).pop();
        Ok(WatchResponse::Changes { page, leader })
    }

    /// Returns the next changes of any replica, after waiting for some if there are none.
    ///
    /// # Errors
    /// `redirect` if this replica is behind the watcher, or cannot expect more changes.
    async fn poll(
        &self,
        caller: &Caller,
        shard: &Group,
        scope: WatchScope,
        after: Revision,
        wait: Duration,
    ) -> Result<ChangePage> {
        let watchers = &shard.machine.watchers;
        let clock = &self.env.clock;
        let accounts = || self.cluster.view().cluster.version;
        let deadline = clock.now() + wait;
        let identified = accounts();
        let asker = Arc::new((caller.principal(), scope));
        let mut upto = after;
        let mut was_woken = false;
        loop {
            let waiter = watchers.register(&asker.1);
            let shared = asker.clone();
            let read = move |view: &GroupView| watch::changes(view, &shared.0, &shared.1, upto);
            let mut page = match shard.read(ReadLevel::Stale, read).await {
                Err(error) if is_behind(&error) => return Err(Reason::WrongShard.into()),
                page => ChangePage { after, ..page? },
            };
            if !page.items.is_empty() || !page.is_complete {
                return Ok(page);
            } else if watchers.is_closed() || self.is_cut_off(shard.id) {
                return Err(Reason::WrongShard.into());
            }
            if was_woken {
                tokio::time::sleep(NEEDLESS_WAKE_PAUSE).await;
            }
            let unaffected;
            (was_woken, unaffected) = waiter.wait(deadline.saturating_sub(clock.now())).await;
            upto = page.upto.max(unaffected);
            // The user may have lost a group meanwhile.
            if !was_woken || clock.now() >= deadline || accounts() != identified {
                page.upto = upto;
                page.is_complete = !was_woken;
                return Ok(page);
            }
        }
    }

    /// Returns whether the shard may go on without this node. A replica that is cut off still names
    /// its last leader, which may be itself.
    fn is_cut_off(&self, shard: GroupId) -> bool {
        self.cluster.leader_of(shard).is_none() || self.cluster.ensure_quorum(shard).is_err()
    }

    /// Returns the other nodes that are up and have a voter of a shard, its leader first.
    fn other_replicas(&self, shard: GroupId) -> Vec<NodeId> {
        let mut nodes = self.cluster.leader_candidates(shard);
        let down = self.cluster.peers().down();
        nodes.retain(|node| !down.contains(node));
        nodes
    }

    /// Returns one page of a directory, with the shard's position for a recursive watch of that
    /// directory. Both are read from one state, unless the directory is divided.
    pub(crate) async fn list_with_position(
        &self,
        caller: &Caller,
        page: PageRequest,
    ) -> Result<ClientResponse> {
        if page.dir.is_snapshot_path() {
            return self.list(caller, page, None).await;
        }
        let shard = self.shard_to_read(&page.dir, page.level)?;
        shard.load.record(1, |_| Some(page.dir.clone()));
        let user = caller.principal();
        let scope = WatchScope {
            path: page.dir.clone(),
            recursive: true,
        };
        let own = page.clone();
        let access = caller.reads([&page.dir], Depth::of_listing(page.attrs));
        let read = move |view: &dyn KeyspaceRead| {
            let seen = UserView::new(view, &user);
            let listing = match seen.list(&own.dir, &own.query(None)) {
                Err(error) if error.is(Reason::DirDivided) => None,
                listing => Some(listing?),
            };
            let validator = seen.validator(&own.dir, own.attrs)?;
            match watch::position(view, &user, &scope, Point::Now) {
                // The directory can be listed, but not watched.
                Err(error) if error.reason.is_some() => Ok((listing, validator, None)),
                position => Ok((listing, validator, Some(position?))),
            }
        };
        let (listing, mut validator, position) = self
            .read_committed(&shard, page.level, access, read)
            .await?;
        let listing = if let Some(listing) = listing {
            listing
        } else {
            // Without one of the ranges there is no validator, but the other pages can be listed.
            let tag = Box::pin(self.tag_of_ranges(&page)).await;
            validator = tag.map_or(DirTag::unversioned(validator.id), |(tag, _)| tag);
            Box::pin(self.list_divided(caller, &shard, page, None)).await?
        };
        match listing {
            Listing::Page { dir, entries, more } => Ok(ClientResponse::List {
                dir,
                entries,
                more,
                time: self.env.clock.wall(),
                position: position.map(|position| (shard.id, position)),
                validator: Some(validator),
            }),
            Listing::NotModified => Err(Error::failed("a listing without a tag has no page")),
        }
    }
}

/// Returns whether a poll has failed because the replica lags. The leader has accepted the watch's
/// start, so it has that revision.
fn is_behind(error: &Error) -> bool {
    error.is(Reason::Watch(WatchEnd::Future))
}

/// Runs a linearizable read on a state that has the rows of every transaction committed before:
/// waits until those that are in doubt now have ended.
///
/// # Errors
/// `busy` if that takes too long.
async fn read_when_decided<T: Send + 'static>(
    shard: &Group,
    read: impl Fn(&GroupView) -> Result<T> + Send + Sync + 'static,
) -> Result<T> {
    let read = Arc::new(read);
    let mut awaited = None::<BTreeSet<TxnId>>;
    let deadline = Instant::now() + DECISION_WAIT;
    loop {
        let changed = shard.machine.next_change(deadline);
        let read = read.clone();
        let earlier = awaited.take();
        let attempt = move |view: &GroupView| {
            let mut open = watch::in_doubt(view)?;
            open.retain(|txn| earlier.as_ref().is_none_or(|it| it.contains(txn)));
            Ok((open.is_empty().then(|| read(view)).transpose()?, open))
        };
        match shard.read(ReadLevel::Linearizable, attempt).await? {
            (Some(found), _) => return Ok(found),
            (None, open) => awaited = Some(open),
        }
        if !changed.await {
            return Err(Reason::TxnInDoubt.into());
        }
    }
}
