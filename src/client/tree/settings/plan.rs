//! Pure: the steps that give a directory the settings of another, as far as a verb's rules say.

use crate::transfer::settings::{DirSettings, SettingKind};
use crate::tree::settings::rule::{Comparison, SettingRule, SettingsCaller};
use crate::tree::settings::step::{Change, Changes, Step};
use crate::tree::settings::{documents, policy};
use dfs_access::{Document, DocumentKind};

const BUCKET_POLICY: SettingKind = SettingKind::Document(DocumentKind::Policy);
/// The documents that can grant access.
const GRANTS: [DocumentKind; 2] = [DocumentKind::Policy, DocumentKind::Acl];

/// What to do with the settings of one directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SettingsPlan {
    /// Applied before the entries, while a new directory is still closed.
    pub(crate) first: Vec<Step>,
    /// Applied after the entries, and before the directory is opened. Not if `first` leaves it closed.
    pub(crate) last: Vec<Step>,
    /// What the target will lack, and why.
    pub(crate) left_out: Vec<(SettingKind, &'static str)>,
    /// One of those restricts access, so the copy must stay closed.
    pub(crate) drops_restriction: bool,
}

impl SettingsPlan {
    /// Returns whether it changes nothing. It may still leave something out, and have steps that cancel
    /// each other. A copier applies those if it changes the directory's entries.
    pub(crate) fn is_empty(&self) -> bool {
        let mut steps = self.first.iter().chain(&self.last);
        steps.all(|step| matches!(step.change, Change::Exemption { .. }))
    }

    /// A grant reaches through a closed directory, because it has its author's rights.
    pub(crate) fn drop_grants(&mut self) {
        let left_out = &mut self.left_out;
        self.last.retain(|step| match &step.change {
            Change::Document(kind, Some(document))
                if GRANTS.contains(kind) && documents::uses_authors_rights(*kind, document) =>
            {
                left_out.push((step.kind, "a restriction is left out too"));
                false
            }
            _ => true,
        });
    }
}

/// Plans the change from `present` to `wanted`. With a `base`, which is what the source had at the last
/// run, `Match` clears only what the source has cleared since.
pub(crate) fn plan(
    rule: &dyn Fn(SettingKind) -> SettingRule,
    wanted: &DirSettings,
    present: &DirSettings,
    base: Option<&DirSettings>,
    caller: &SettingsCaller,
) -> SettingsPlan {
    // A new field must get a kind, and that a rule.
    let DirSettings {
        policy: _,
        admin_fields,
        quota: _,
        documents: _,
        withheld: _,
        has_later_deny,
        schedules: _,
        inherited,
        is_untrusted: _,
    } = wanted;
    let mut plan = SettingsPlan::default();
    if wanted == present && wanted.documents.is_empty() {
        return plan;
    }
    let is_public = || GRANTS.iter().any(|it| documents::is_public(wanted, *it));
    let is_copied = |kind| rule(SettingKind::Document(kind)) != SettingRule::Leave;
    let copies_grants = GRANTS.into_iter().any(is_copied);
    for kind in SettingKind::ALL {
        let obstacle = match rule(kind) {
            SettingRule::Leave => Some("this command does not copy that"),
            _ if !caller.is_admin && needs_admin(kind, present) => {
                Some("that needs an administrator")
            }
            SettingRule::Add | SettingRule::Match => None,
        };
        let sides = Comparison {
            wanted,
            present,
            base,
            clears: obstacle.is_none() && rule(kind) == SettingRule::Match,
        };
        let changes = changes_of(kind, sides);
        let obstacle = obstacle.filter(|_| !changes.is_empty());
        plan.left_out
            .extend(obstacle.or(changes.shortfall).map(|why| (kind, why)));
        if obstacle.is_some() || changes.is_empty() {
            // A block or a ceiling restricts nothing but grants.
            plan.drops_restriction |= changes.restricts
                && match kind {
                    BUCKET_POLICY => true,
                    SettingKind::Ceilings => copies_grants && is_public(),
                    _ => copies_grants,
                };
            continue;
        }
        let step = |change, restricts| Step {
            kind,
            change,
            restricts,
            admin_fields: *admin_fields,
        };
        // A policy is in force once it is set last, and any other restriction once it is set first.
        let restricts_last = changes.restricts && kind == BUCKET_POLICY;
        let restricts_first = changes.restricts && kind != BUCKET_POLICY;
        let first = changes.first.into_iter();
        plan.first.extend(first.map(|it| step(it, restricts_first)));
        let last = changes.last.into_iter();
        plan.last.extend(last.map(|it| step(it, restricts_last)));
    }
    let denied_as = &present.inherited.denied_as;
    if inherited.denied_as.iter().any(|it| !denied_as.contains(it)) {
        let why = "a Deny of the bucket above the source does not apply here";
        plan.left_out.push((BUCKET_POLICY, why));
        plan.drops_restriction = true;
    }
    if *has_later_deny && !keeps_own_deny(&plan, wanted, present) {
        let why = "the source got a Deny after the snapshot";
        plan.left_out.push((BUCKET_POLICY, why));
        plan.drops_restriction = true;
    }
    if base.is_some() && caller.is_admin && rule(BUCKET_POLICY) == SettingRule::Match {
        exempt_mirror(&mut plan, wanted, present);
    }
    // A ceiling or a policy could forbid the other steps.
    plan.last
        .sort_by_key(|step| step.kind == SettingKind::Ceilings);
    plan.first.sort_by_key(|step| step.kind != BUCKET_POLICY);
    if !documents::is_public(wanted, DocumentKind::Policy) {
        plan.last.sort_by_key(|step| step.kind == BUCKET_POLICY);
    }
    if plan.drops_restriction {
        plan.drop_grants();
    }
    plan
}

fn changes_of(kind: SettingKind, sides: Comparison<'_>) -> Changes {
    match kind {
        SettingKind::Ceilings => policy::ceilings(sides),
        SettingKind::Quota => policy::quota(sides),
        SettingKind::StoragePolicy => policy::storage_policy(sides),
        SettingKind::Redundancy => policy::redundancy(sides),
        SettingKind::Compression => policy::compression(sides),
        SettingKind::Versioning => policy::versioning(sides),
        SettingKind::ObjectLock => policy::object_lock(sides),
        SettingKind::DefaultRetention => policy::default_retention(sides),
        SettingKind::Schedules => policy::schedules(sides),
        SettingKind::Document(kind) => documents::document(sides, kind),
    }
}

/// Returns whether the target keeps a Deny that the source's policy lacks, as the live bucket may.
fn keeps_own_deny(plan: &SettingsPlan, wanted: &DirSettings, present: &DirSettings) -> bool {
    let wanted = wanted.documents.get(&DocumentKind::Policy);
    let present = present.documents.get(&DocumentKind::Policy);
    present.is_some_and(|present| documents::adds_deny(present, wanted))
        && !plan.last.iter().any(|step| step.kind == BUCKET_POLICY)
}

/// The cluster has the last word. This only lets a dry run tell.
fn needs_admin(kind: SettingKind, present: &DirSettings) -> bool {
    use DocumentKind::{Lifecycle, Policy, PublicAccessBlock};
    match kind {
        SettingKind::Ceilings | SettingKind::Quota | SettingKind::Redundancy => true,
        SettingKind::Document(kind @ (Policy | PublicAccessBlock | Lifecycle)) => {
            let document = present.documents.get(&kind);
            document.is_some_and(|it| it.author.admin)
        }
        _ => false,
    }
}

/// A Deny that a mirror has copied must not stop its later runs. The source has accepted their changes.
fn exempt_mirror(plan: &mut SettingsPlan, wanted: &DirSettings, present: &DirSettings) {
    let is_unchanged = !plan.last.iter().any(|step| step.kind == BUCKET_POLICY);
    let is_copied = is_unchanged && wanted.documents.contains_key(&DocumentKind::Policy);
    let denies = |policy: &&Document| documents::draft_of(policy).is_ok_and(|it| it.has_deny());
    let policy = present.documents.get(&DocumentKind::Policy);
    let Some(policy) = policy.filter(|_| is_copied).filter(denies) else {
        return;
    };
    let step = |begins: bool| Step {
        kind: BUCKET_POLICY,
        change: Change::Exemption {
            present: policy.clone(),
            begins,
        },
        restricts: !begins,
        admin_fields: wanted.admin_fields,
    };
    plan.first.push(step(true));
    plan.last.push(step(false));
}
