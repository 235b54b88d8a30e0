//! Pure: plans the bucket documents. What restricts is set first and lifted last, and what grants or
//! expires is removed first and set last.

use crate::transfer::settings::DirSettings;
use crate::tree::settings::rule::Comparison;
use crate::tree::settings::step::{Change, Changes};
use dfs_access::policy::PolicyDraft;
use dfs_access::{Document, DocumentKind, PublicAccessBlock};
use dfs_core::error::Result;

pub(super) fn document(sides: Comparison<'_>, kind: DocumentKind) -> Changes {
    if let Some(&restricts) = sides.wanted.withheld.get(&kind) {
        let is_missing = !sides.present.withheld.contains_key(&kind)
            && !sides.present.documents.contains_key(&kind);
        return Changes {
            restricts: restricts && is_missing,
            shortfall: is_missing.then_some("this user may not read that in the source"),
            ..Changes::default()
        };
    }
    let present = sides.present.documents.get(&kind);
    let wanted = sides.wanted.documents.get(&kind);
    let is_kept = match (present, wanted) {
        (None, wanted) => wanted.is_none(),
        (Some(_), None) => sides.target(|it| it.documents.get(&kind)).is_some(),
        (Some(present), Some(wanted)) => is_copy(sides, kind, present, wanted),
    };
    if is_kept {
        return Changes::default();
    }
    let mut changes = Changes::default();
    let mut target = wanted.cloned();
    if let Some(document) = &mut target
        && sides.wanted.is_untrusted
        && document.author.admin
        && uses_authors_rights(kind, document)
    {
        document.author.admin = false;
        if document.author.uid != document.owner {
            document.author.uid = document.owner;
            changes.shortfall = Some("only its author: the owner takes the administrator's place");
        }
    }
    match kind {
        DocumentKind::PublicAccessBlock => return block(sides, present, wanted),
        DocumentKind::Policy => {
            changes.restricts = wanted.is_some_and(|it| adds_deny(it, present));
            if changes.restricts || present.is_some() {
                changes.first.push(Change::InterimPolicy {
                    wanted: target.clone(),
                    present: present.cloned(),
                });
            }
        }
        DocumentKind::Acl | DocumentKind::Lifecycle => {
            changes
                .first
                .extend(present.map(|_| Change::Document(kind, None)));
            if target.is_none() {
                return changes;
            }
        }
        DocumentKind::Ownership if target.is_some() => {
            changes.restricts = true;
            changes.first.push(Change::Document(kind, target));
            return changes;
        }
        DocumentKind::Ownership => {}
        DocumentKind::Cors | DocumentKind::Tags | DocumentKind::Encryption => {}
    }
    changes.last.push(Change::Document(kind, target));
    changes
}

/// Returns whether a document grants or expires, as far as the rights of its author reach.
pub(super) fn uses_authors_rights(kind: DocumentKind, document: &Document) -> bool {
    use DocumentKind as K;
    match kind {
        K::Policy => draft_of(document).ok().is_none_or(|it| it.has_allow()),
        K::Acl | K::Lifecycle => true,
        K::PublicAccessBlock | K::Cors | K::Tags | K::Encryption | K::Ownership => false,
    }
}

pub(super) fn draft_of(policy: &Document) -> Result<PolicyDraft> {
    PolicyDraft::parse(&policy.text, policy.bucket_name())
}

/// The ids of two clusters differ. So with a base, a change of the owner is found in the source.
fn is_copy(
    sides: Comparison<'_>,
    kind: DocumentKind,
    present: &Document,
    wanted: &Document,
) -> bool {
    let old = sides.base.and_then(|base| base.documents.get(&kind));
    let is_bound_alike =
        present.path == wanted.path && old.unwrap_or(present).owner == wanted.owner;
    present.text == wanted.text && (is_bound_alike || !uses_authors_rights(kind, wanted))
}

/// A policy that cannot be parsed denies everything.
pub(super) fn adds_deny(wanted: &Document, present: Option<&Document>) -> bool {
    let Ok(wanted) = draft_of(wanted) else {
        return true;
    };
    let present = present.and_then(|it| draft_of(it).ok());
    wanted.has_deny() && !present.is_some_and(|it| it.has_denies_of(&wanted))
}

fn block(sides: Comparison<'_>, present: Option<&Document>, wanted: Option<&Document>) -> Changes {
    let fields = |document: Option<&Document>| {
        let parse = |it: &Document| PublicAccessBlock::parse(&it.text);
        document.map(|it| parse(it).unwrap_or(PublicAccessBlock::ALL))
    };
    let old = fields(present).unwrap_or_default();
    let new = fields(wanted).unwrap_or_default();
    let both = PublicAccessBlock {
        block_public_acls: old.block_public_acls || new.block_public_acls,
        ignore_public_acls: old.ignore_public_acls || new.ignore_public_acls,
        block_public_policy: old.block_public_policy || new.block_public_policy,
        restrict_public_buckets: old.restrict_public_buckets || new.restrict_public_buckets,
    };
    let target = if sides.clears { new } else { both };
    let mut interim = both;
    // The source may have got a public ACL or policy before its block. Any object may have such an ACL.
    interim.block_public_acls = old.block_public_acls && target.block_public_acls;
    if is_public(sides.wanted, DocumentKind::Policy) {
        interim.block_public_policy = old.block_public_policy && target.block_public_policy;
    }
    let change = |block: Option<PublicAccessBlock>| {
        let document = wanted.or(present).zip(block).map(|(model, block)| {
            let mut document = model.clone();
            if fields(Some(model)) != Some(block) {
                document.text = block.text();
            }
            document
        });
        Change::Document(DocumentKind::PublicAccessBlock, document)
    };
    Changes {
        restricts: both != old,
        ..Changes::by_way_of(
            fields(present),
            Some(interim),
            wanted.map(|_| target),
            change,
        )
    }
}

pub(super) fn is_public(dir: &DirSettings, kind: DocumentKind) -> bool {
    let document = dir.documents.get(&kind);
    document.is_some_and(|it| kind.is_public(&it.path, &it.text))
}
