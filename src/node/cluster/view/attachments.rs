//! Pure: finds the attachments of a cluster view by their uids.

use dfs_core::types::{DfsPath, Uid};
use dfs_proto::ClusterView;
use dfs_proto::volume::{Attachment, Attachments, NextAttachment};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The attachments that are in force: those of users who are neither removed nor disabled.
#[derive(Debug)]
pub(crate) struct AttachmentIndex {
    by_uid: BTreeMap<Uid, Arc<Attachment>>,
    next: Uid,
}

impl AttachmentIndex {
    pub fn of(view: &ClusterView) -> AttachmentIndex {
        let issuers = view
            .accounts
            .users
            .iter()
            .filter(|user| user.is_local_admin());
        let lists = issuers.filter_map(|user| user.extensions.get::<Attachments>());
        let all = lists.flat_map(|list| list.0);
        AttachmentIndex {
            by_uid: all.map(|it| (it.uid, Arc::new(it))).collect(),
            next: NextAttachment::of(&view.extensions),
        }
    }

    pub fn get(&self, uid: Uid) -> Option<&Arc<Attachment>> {
        self.by_uid.get(&uid)
    }

    pub fn of_dir(&self, dir: &DfsPath) -> Vec<Attachment> {
        let own = self.by_uid.values().filter(|it| it.dir == *dir);
        own.map(|it| Attachment::clone(it)).collect()
    }

    /// Returns whether an attachment is older than the view, and not in force.
    pub fn has_ended(&self, uid: Uid) -> bool {
        uid < self.next && !self.by_uid.contains_key(&uid)
    }
}
