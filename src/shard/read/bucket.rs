//! Pure: what a user may learn of a bucket and its documents.

use crate::read::decisions::PathAccess;
use crate::read::paths::{LookupResult, UserView};
use dfs_access::{Action, Bucket, Details, DocumentKind, Documents, Subject};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, PolicyAction, Uid};
use dfs_proto::{BucketInfo, DocumentsInfo};
use std::sync::Arc;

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
        let needed = match action {
            None => Action::Administer,
            // The root group stores the notifications, so this read is the decision on their change.
            Some(PolicyAction::PutBucketNotification) => Action::ChangeSettings,
            Some(_) => Action::ReadSettings,
        };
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

    /// Answers `ClientRequest::Documents`. Fails like [`bucket`](Self::bucket).
    pub fn documents(&self, path: &DfsPath) -> Result<DocumentsInfo> {
        let (walk, found) = self.walk(path)?;
        let access = self.after(path, &walk);
        let why = match found {
            Ok(LookupResult::Dir { record, .. }) => {
                let own = record.inherited();
                return documents_info(access, own.subject(), own.settings.documents.as_deref());
            }
            Ok(LookupResult::File { file, .. }) => Reason::NotDir { kind: file.kind() },
            Ok(LookupResult::Junction { .. }) => return Err(Reason::WrongShard.at(path)),
            Err(why) => why,
        };
        Err(access.failure(Action::Lookup, why))
    }
}

/// Returns what the user may know about the `documents` of a directory, and about those above it.
pub(super) fn documents_info(
    access: PathAccess<'_>,
    dir: Subject<'_>,
    documents: Option<&Documents>,
) -> Result<DocumentsInfo> {
    access.ensure(Action::Lookup, dir)?;
    let mut info = DocumentsInfo::default();
    let own = documents.map(|it| {
        Bucket::new(
            access.ancestors.count,
            Uid::default(),
            &Arc::new(it.clone()),
        )
    });
    let mut has_deny = false;
    for bucket in access.ancestors.buckets.iter().chain(&own) {
        let (bucket_path, key) = bucket.split(access.path);
        let mut steps = 0;
        has_deny = bucket
            .policy()
            .is_some_and(|it| it.may_deny_in(key, &mut steps));
        access.steps.charge(steps);
        if has_deny {
            let name_start = bucket_path.rfind('/').map_or(0, |at| at + 1);
            info.denied_as.push(access.path[name_start..].to_owned());
        }
    }
    info.denied_as.dedup();
    for (&kind, document) in documents.iter().flat_map(|it| it.by_kind()) {
        let details = Details {
            policy_action: Some(kind.read_action()),
            ..access.details
        };
        if access.with(details).may(Action::ReadSettings, dir)? {
            info.documents.insert(kind, document.clone());
        } else {
            // The directory's own bucket came last.
            let restricts = matches!(
                kind,
                DocumentKind::PublicAccessBlock | DocumentKind::Ownership
            ) || kind == DocumentKind::Policy && has_deny;
            info.withheld.insert(kind, restricts);
        }
    }
    Ok(info)
}
