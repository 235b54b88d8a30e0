//! The plan of each kind of setting under each rule.

use crate::transfer::settings::{DirSettings, SettingKind as K};
use crate::tree::settings::plan::{SettingsPlan, plan};
use crate::tree::settings::rule::SettingRule::{self, Add, Leave, Match};
use crate::tree::settings::rule::SettingsCaller;
use crate::tree::settings::step::{Change, Step};
use dfs_access::{Document, DocumentKind as D, User};
use dfs_core::types::{
    Compression, DefaultRetention, DfsPath, Redundancy, RetentionMode, Uid, Versioning,
};
use dfs_proto::ScheduleSetting;

const ADMIN: SettingsCaller = SettingsCaller { is_admin: true };
const USER: SettingsCaller = SettingsCaller { is_admin: false };
const BLOCK: &str = r#"{"IgnorePublicAcls":true,"BlockPublicPolicy":true}"#;

fn policy(effect: &str) -> String {
    let rest = r#""Principal":"*","Action":"s3:GetObject","Resource":"arn:aws:s3:::b/*""#;
    format!(r#"{{"Statement":{{"Effect":"{effect}",{rest}}}}}"#)
}

fn with(edit: impl FnOnce(&mut DirSettings)) -> DirSettings {
    let mut settings = DirSettings::default();
    edit(&mut settings);
    settings
}

/// Returns the settings of Ann's bucket with documents by an administrator.
fn bucket(documents: &[(D, &str)]) -> DirSettings {
    let document = |text: &str| Document {
        text: text.into(),
        author: User {
            admin: true,
            ..User::default()
        },
        path: DfsPath::parse("/s3/b").unwrap(),
        owner: Uid(7),
    };
    with(|it| it.documents = documents.iter().map(|it| (it.0, document(it.1))).collect())
}

/// Returns settings with this kind, and with those that it implies.
fn only(kind: K) -> DirSettings {
    let default = DefaultRetention {
        mode: RetentionMode::Governance,
        duration_ms: 1,
        in_years: false,
    };
    let schedule = ScheduleSetting {
        every_ms: 1_000,
        keep: 1,
        user: None,
    };
    with(|it| match kind {
        K::Ceilings => it.policy.ceilings.forbids_snapshots = true,
        K::Quota => it.quota.entries = Some(5),
        K::StoragePolicy => it.policy.keep_versions = Some(0),
        K::Redundancy => it.policy.redundancy = Some(Redundancy { data: 2, parity: 1 }),
        K::Compression => it.policy.compression = Some(Compression::Zstd),
        K::Versioning => it.policy.versioning = Some(Versioning::Enabled),
        K::ObjectLock => it.policy.versioning = Some(Versioning::Locked(None)),
        K::DefaultRetention => it.policy.versioning = Some(Versioning::Locked(Some(default))),
        K::Schedules => it.schedules = vec![schedule],
        K::Document(D::Policy) => *it = bucket(&[(D::Policy, &policy("Deny"))]),
        K::Document(D::PublicAccessBlock) => *it = bucket(&[(D::PublicAccessBlock, BLOCK)]),
        K::Document(kind) => *it = bucket(&[(kind, "text")]),
    })
}

fn by_admin(rule: SettingRule, wanted: &DirSettings, present: &DirSettings) -> SettingsPlan {
    plan(&|_| rule, wanted, present, None, &ADMIN)
}

/// Returns `f` if a kind is changed first, and `l` if it is changed last.
fn phases(plan: &SettingsPlan, kind: K) -> String {
    let has = |steps: &[Step]| usize::from(steps.iter().any(|it| it.kind == kind));
    "f".repeat(has(&plan.first)) + &"l".repeat(has(&plan.last))
}

#[test]
fn every_kind_is_applied_in_its_phase_or_reported() {
    let none = DirSettings::default();
    for kind in K::ALL {
        let (set, cleared) = match kind {
            K::Ceilings | K::Quota | K::DefaultRetention => ("l", "f"),
            K::StoragePolicy | K::Schedules => ("l", "l"),
            K::Redundancy | K::Compression => ("f", "f"),
            K::Versioning | K::ObjectLock => ("f", ""),
            K::Document(D::Policy) => ("fl", "fl"),
            K::Document(D::PublicAccessBlock | D::Ownership) => ("f", "l"),
            K::Document(D::Acl | D::Lifecycle) => ("l", "f"),
            K::Document(D::Cors | D::Tags | D::Encryption) => ("l", "l"),
        };
        let some = only(kind);
        for rule in [Add, Match] {
            let plan = by_admin(rule, &some, &none);
            assert_eq!(phases(&plan, kind), set, "{kind:?}");
            assert_eq!(plan.left_out, [], "{kind:?}");
        }
        assert_eq!(
            phases(&by_admin(Match, &none, &some), kind),
            cleared,
            "{kind:?}"
        );
        assert_eq!(
            by_admin(Add, &none, &some),
            SettingsPlan::default(),
            "{kind:?}"
        );
        assert_eq!(
            by_admin(Leave, &none, &some),
            SettingsPlan::default(),
            "{kind:?}"
        );

        let left = by_admin(Leave, &some, &none);
        assert!(
            left.is_empty() && left.left_out.iter().any(|it| it.0 == kind),
            "{kind:?}"
        );
        assert_eq!(
            left.drops_restriction,
            kind == K::Document(D::Policy),
            "{kind:?}"
        );

        let mirror = |base| plan(&|_| Match, &none, &some, Some(base), &ADMIN);
        assert!(mirror(&none).is_empty(), "{kind:?} is the target's own");
        assert_eq!(phases(&mirror(&some), kind), cleared, "{kind:?}");
    }
}

#[test]
fn a_public_policy_is_set_between_the_two_halves_of_its_block() {
    let wanted = bucket(&[(D::Policy, &policy("Allow")), (D::PublicAccessBlock, BLOCK)]);
    let plan = by_admin(Add, &wanted, &DirSettings::default());
    let [
        Step {
            change: Change::Document(_, Some(interim)),
            restricts: true,
            ..
        },
    ] = &plan.first[..]
    else {
        panic!("{plan:?}");
    };
    assert!(
        interim
            .text
            .contains(r#""IgnorePublicAcls":true,"BlockPublicPolicy":false"#)
    );
    let last = Vec::from_iter(plan.last.iter().map(|it| it.kind));
    assert_eq!(last, [D::Policy, D::PublicAccessBlock].map(K::Document));
}

#[test]
fn no_grant_is_copied_without_its_restrictions() {
    let mut forbidden = bucket(&[(D::Acl, "public-read")]);
    let mut unread = forbidden.clone();
    let mut nested = forbidden.clone();
    forbidden.inherited.forbids_public_access = true;
    unread.withheld.insert(D::Policy, true);
    nested.inherited.denied_as = vec!["outer/b".into()];
    for wanted in [forbidden, unread, nested] {
        let plan = plan(&|_| Add, &wanted, &DirSettings::default(), None, &USER);
        assert!(plan.drops_restriction && plan.is_empty(), "{plan:?}");
        assert_eq!(plan.left_out.len(), 2, "{plan:?}");
    }
}

#[test]
fn a_repository_gets_no_administrator_as_the_author_of_a_grant() {
    for (effect, author) in [("Allow", (Uid(7), false)), ("Deny", (Uid(0), true))] {
        let mut wanted = bucket(&[(D::Policy, &policy(effect))]);
        wanted.is_untrusted = true;
        let plan = by_admin(Add, &wanted, &DirSettings::default());
        let Change::Document(_, Some(document)) = &plan.last[0].change else {
            panic!("{plan:?}");
        };
        assert_eq!((document.author.uid, document.author.admin), author);
        assert_eq!(plan.left_out.len(), usize::from(!author.1));
    }
}

#[test]
fn a_root_gets_the_versioning_from_above_unless_it_inherits_it() {
    let wanted = with(|it| {
        it.inherited.versioning = Some(Versioning::Enabled);
        it.is_untrusted = true;
    });
    let elsewhere = by_admin(Add, &wanted, &DirSettings::default());
    assert_eq!(phases(&elsewhere, K::Versioning), "f");
    let in_place = with(|it| it.inherited = wanted.inherited.clone());
    assert!(by_admin(Add, &wanted, &in_place).is_empty());
}

#[test]
fn a_quota_is_raised_first_and_lowered_last() {
    let quota = |bytes, entries| {
        with(|it| {
            it.quota.bytes = Some(bytes);
            it.quota.entries = Some(entries);
        })
    };
    let plan = by_admin(Match, &quota(9, 1), &quota(5, 5));
    assert_eq!(plan.first[0].change, Change::Quota(quota(9, 5).quota));
    assert_eq!(plan.last[0].change, Change::Quota(quota(9, 1).quota));
}
