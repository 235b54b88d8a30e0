//! Pure: what a user may learn of a bucket and its documents.

use crate::read::paths::UserView;
use dfs_access::{Action, Bucket, Details, DocumentKind};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, PolicyAction};
use dfs_proto::BucketInfo;

impl UserView<'_> {
    /// Answers `ClientRequest::Bucket`.
    ///
    /// # Errors
    /// As [`lookup`](Self::lookup); `conflict` for a file.
    pub fn bucket(&self, path: &DfsPath, action: Option<PolicyAction>) -> Result<BucketInfo> {
        let details = Details {
            policy_action: action,
            ..Details::default()
        };
        let needed = action.map_or(Action::Administer, |_| Action::ReadSettings);
        let dir = self.dir_for(path, needed, details)?;
        let settings = &dir.record.settings;
        let mut info = BucketInfo {
            owner: dir.record.attrs.uid,
            ..BucketInfo::default()
        };
        let Some(documents) = &settings.documents else {
            return Ok(info);
        };
        let bucket = Bucket::new(path.depth(), info.owner, documents);
        for (&kind, document) in documents.by_kind() {
            let is_in_force = bucket.author(kind, path.as_str()).is_some();
            let is_shown = match (action, kind) {
                (_, DocumentKind::Acl) | (None, DocumentKind::Lifecycle) if !is_in_force => false,
                (Some(action), _) => action == kind.read_action(),
                (None, _) => BucketInfo::FOR_GATEWAYS.contains(&kind),
            };
            if is_shown {
                info.documents.insert(kind, document.text.clone());
            }
        }
        let ceilings = dir.ancestors.ceilings.and(settings.policy.ceilings);
        info.is_public = action == Some(PolicyAction::GetBucketPolicyStatus)
            && !ceilings.forbids_public_access
            && bucket.is_public(path.as_str());
        Ok(info)
    }
}
