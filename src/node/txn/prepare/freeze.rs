//! Freezes the shards whose parent links a change affects, with all their descendants.

use crate::replica::group::Group;
use crate::txn::coordinator::Coordinator;
use crate::txn::drain::{DRAIN_TIMEOUT, needs_drain};
use crate::txn::finish::{PreparedTxns, Waiting, join_bounded};
use crate::txn::plan::Obstacle;
use crate::txn::step::{must_retry, unexpected_response};
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, GroupId, NameRange, Uid};
use dfs_root::RootCommand;
use dfs_shard::schema::cross_shard::{Blocker, Reattachment};
use dfs_shard::schema::records::ParentLink;
use dfs_shard::schema::steps::{Freeze, FreezePurpose, TxnOutput, TxnStep};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for freezing one shard. It is short because the shards that are already frozen serve no
/// requests meanwhile.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(1);

/// Most shards that one rename, removal or snapshot freezes. One log entry lists them all.
const FROZEN_SHARDS_MAX: usize = 10_000;

/// Rejects a change that would freeze this many shards, if they are too many.
pub(in crate::txn) fn ensure_freezable(shards: usize) -> Result<()> {
    if shards <= FROZEN_SHARDS_MAX {
        return Ok(());
    }
    let why = format!("the directory spans more than {FROZEN_SHARDS_MAX} shards");
    Err(Error::failed(why).hint("run the command on its subdirectories, one at a time"))
}

impl Coordinator {
    /// Freezes these shards and their descendants, one level at a time, and adds them to
    /// `prepared`.
    pub(in crate::txn) async fn freeze_trees(
        self: &Arc<Self>,
        shard: &Group,
        user: Uid,
        reattachments: Vec<Reattachment>,
        prepared: &mut PreparedTxns,
    ) -> Result<(), Obstacle> {
        // Each reattachment comes with the first shard of its tree, which an operation has
        // reattached.
        let mut level = Vec::from_iter(reattachments.into_iter().map(|it| (it.shard, it)));
        while !level.is_empty() {
            ensure_freezable(prepared.waiting.len() + level.len())?;
            level.iter().try_for_each(|(_, it)| ensure_valid_path(it))?;
            let freezes = level.drain(..).map(|(top, reattachment)| async move {
                let frozen = self.freeze(shard.id, user, reattachment, FreezePurpose::Reattach);
                (top, frozen.await)
            });
            let mut not_empty = BTreeMap::new();
            let mut failed = None;
            for (top, result) in join_bounded(freezes.collect()).await {
                match result {
                    Ok((frozen, children)) => {
                        prepared.waiting.push(frozen);
                        level.extend(children.into_iter().map(|child| (top, child)));
                    }
                    Err(error) => match error.reason.and_then(Blocker::of) {
                        Some(blocker) => _ = not_empty.insert(top, blocker),
                        None => failed = Some(error),
                    },
                }
            }
            if let Some(error) = failed {
                return Err(error.into());
            } else if !not_empty.is_empty() {
                return Err(Obstacle::NotEmpty(not_empty));
            }
        }
        Ok(())
    }

    /// Freezes one shard. Returns it with the reattachments that follow for its children.
    ///
    /// # Errors
    /// `not_empty`; `locked`; `busy` while another change involves it; `unavailable` if it does not
    /// respond.
    pub(in crate::txn) async fn freeze(
        self: &Arc<Self>,
        coordinator: GroupId,
        user: Uid,
        reattachment: Reattachment,
        purpose: FreezePurpose,
    ) -> Result<(Waiting, Vec<Reattachment>)> {
        let step = TxnStep::Freeze(Box::new(Freeze {
            coordinator,
            user,
            reattachment: reattachment.clone(),
            purpose,
        }));
        let TxnOutput::Frozen {
            participant,
            children,
        } = self.send_freeze(reattachment.shard, step).await?
        else {
            return Err(unexpected_response());
        };
        let children = children.iter().map(|child| reattachment.of_child(child));
        let children = children.filter(|child| child.from != child.to).collect();
        let mut frozen = self.register(participant);
        let place = |link: &Option<ParentLink>| link.as_ref().map(|it| (it.parent, it.prefix()));
        // A batch can put the same path into another directory.
        let is_moved =
            place(&reattachment.from) != place(&reattachment.to) || reattachment.unlinks_root();
        frozen.moved = is_moved.then_some(reattachment);
        Ok((frozen, children))
    }

    /// Sends a step that freezes a shard. Fails like [`Self::freeze`].
    pub(in crate::txn) async fn send_freeze(
        &self,
        shard: GroupId,
        step: TxnStep,
    ) -> Result<TxnOutput> {
        // The shard's leader commits the step, perhaps with distant voters.
        let mut timeout = self.cluster.peers().with_round_trips(FREEZE_TIMEOUT);
        if needs_drain(&step) {
            timeout += self.cluster.peers().with_round_trips(DRAIN_TIMEOUT);
        }
        self.send_before_decision(shard, step, timeout)
            .await?
            .map_err(must_retry)
    }

    /// Reports to the root group where a shard is attached; `None` means that it was removed.
    pub(in crate::txn) async fn report_junction_location(
        &self,
        shard: GroupId,
        link: Option<&ParentLink>,
        names: Option<NameRange>,
    ) -> Result<()> {
        match link {
            // The range's own leader reports it.
            Some(link) if link.range_step().is_some() && names.is_none() => Ok(()),
            Some(link) => {
                let prefix = match names {
                    Some(names) => names.prefix_in(&link.prefix()),
                    None => DfsPath::parse(&link.prefix())?.to_string(),
                };
                self.register_shard(shard, link.parent, prefix).await
            }
            None => {
                let detach = RootCommand::DetachShard(shard);
                self.cluster.root_command(detach).await.map(drop)
            }
        }
    }
}

/// Rejects a new link without a valid path, because no request could be routed to the shard.
fn ensure_valid_path(reattachment: &Reattachment) -> Result<()> {
    let [from, to] =
        [&reattachment.from, &reattachment.to].map(|link| link.as_ref().map(ParentLink::prefix));
    let Some(to) = to.filter(|to| from.as_ref() != Some(to)) else {
        return Ok(());
    };
    DfsPath::parse(&to).map(drop).map_err(|error| {
        let shard = reattachment.shard;
        let message = format!("shard {shard} cannot be attached there: {}", error.message);
        Error { message, ..error }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;
    use dfs_core::types::{Inode, Name};
    use dfs_shard::schema::records::{Inherited, PathStep};

    fn link(name: &str, depth: usize) -> Option<ParentLink> {
        let step = PathStep {
            within: Inherited::default(),
            name: Name::parse(name).unwrap(),
            inode: Inode(2),
        };
        let parent = GroupId::FIRST;
        let dirs = vec![step; depth];
        Some(ParentLink { parent, dirs })
    }

    #[test]
    fn shard_is_not_reattached_where_no_path_reaches_it() {
        let check = |to| {
            ensure_valid_path(&Reattachment {
                shard: GroupId(2),
                from: link("a", 1),
                to,
                require_empty: false,
            })
        };
        check(link("a", 255)).unwrap();
        check(None).unwrap();
        for too_long in [link("a", 256), link(&"x".repeat(255), 17)] {
            assert_eq!(check(too_long).unwrap_err().code, Code::Usage);
        }
    }
}
