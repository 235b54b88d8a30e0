//! Pure: what one request has done to the child shards, as noted by `state::junctions`.

use crate::schema::cross_shard::{Blocker, ChildTrash};
use crate::schema::records::ParentLink;
use dfs_core::types::GroupId;
use dfs_core::types::Revision;
use std::collections::{BTreeMap, BTreeSet};

/// The child shards whose parent links the current request may have changed. A rejected operation
/// need not be undone here: the links that it noted turn out to be unchanged.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReattachmentLog {
    /// The shard's revision at the start of the request.
    pub(crate) revision: Revision,
    /// Each shard's link at the start of the request; `None`: it was not attached here.
    pub(crate) before: BTreeMap<GroupId, Option<ParentLink>>,
    /// The shards that had another link between two operations.
    pub(crate) changed_between: BTreeSet<GroupId>,
    /// The shards that were removed on the assumption that they are empty.
    pub(crate) assumed_empty: BTreeSet<GroupId>,
    /// The shards that must stay in their place, as the leader has found.
    pub(crate) not_empty: BTreeMap<GroupId, Blocker>,
    /// What the leader has found in the trash of the shards that are removed.
    pub(crate) child_trash: ChildTrash,
}

impl ReattachmentLog {
    /// Returns the log for the start of a request.
    pub fn new(not_empty: BTreeMap<GroupId, Blocker>) -> ReattachmentLog {
        ReattachmentLog {
            not_empty,
            ..ReattachmentLog::default()
        }
    }
}
