//! Tests reads under bucket policies, S3 ACLs and the scope of a key. Ann owns the bucket `/d`.

use super::{as_bob, chmod, open, renew, shard};
use crate::read::{ListQuery, Listing, UserView};
use crate::testing::{TestShard, admin, ann, bob, path};
use crate::tests::attrs::{set_xattr, xattr};
use dfs_access::{DocumentKind, KeyActions, Principal, Scope, TAGS_XATTR};
use dfs_core::error::{AccessReason, Code, Reason};
use dfs_core::types::{FileVersion, PolicyAction, Precondition};
use dfs_proto::{
    EntryInfo, Filter, FindItem, FindRequest, ScanEntry, ScanRequest, TagsWithheld, XattrChange,
};

const CLOSED: Reason = Reason::NoSearchPermission { depth: 1 };
const WITH_ATTRS: ListQuery<'_> = ListQuery {
    after: None,
    limit: 0,
    attrs: true,
    known: None,
};

pub(super) fn bucket(mode: u16, statements: &[&str]) -> TestShard {
    let mut shard = shard();
    shard.put("/d/small", "x", Precondition::Absent);
    chmod(&mut shard, "/d", mode);
    shard.install_policy("/d", &ann(), statements);
    shard
}

fn denies(action: PolicyAction) -> Reason {
    AccessReason::PolicyDenies {
        action,
        statement: 1,
    }
    .into()
}

fn denial(shard: &TestShard, at: &str) -> Option<Reason> {
    as_bob(shard, |view| view.resolve(&path(at), None)).err()
}

#[test]
fn an_allow_opens_a_closed_directory_and_tells_only_its_grantees_what_is_missing() {
    let shard = bucket(0o700, &["Allow bob s3:GetObject d/e/*"]);
    assert_eq!(denial(&shard, "/d/e/f"), None);
    assert_eq!(denial(&shard, "/d/e/no/f"), Some(Reason::NoSuchEntry));
    for at in ["/d/small", "/d/small/f", "/d/none", "/d/none/f"] {
        assert_eq!(denial(&shard, at), Some(CLOSED), "{at}");
    }
    assert_eq!(
        as_bob(&shard, |view| view.list(&path("/d/e"), &WITH_ATTRS)),
        Err(CLOSED)
    );
}

#[test]
fn a_deny_binds_an_administrator_and_hides_the_digests() {
    let shard = bucket(0o755, &["Deny * s3:GetObject d/*"]);
    let admin = admin();
    let view = UserView::new(&shard.keyspace, &admin);
    for at in ["/d/small", "/d/none"] {
        assert!(
            view.resolve(&path(at), None)
                .unwrap_err()
                .is(denies(PolicyAction::GetObject))
        );
    }
    let info = view.stat(&path("/d/small")).unwrap();
    assert!(matches!(info, EntryInfo::File(file) if file.content_hash.is_none()));
}

#[test]
fn a_running_read_survives_a_new_version_but_not_the_end_of_its_allow() {
    let mut shard = bucket(0o700, &["Allow bob s3:GetObject d/*"]);
    let file = open(&shard);
    shard.put("/d/e/f", "new", Precondition::Supersede);
    renew(&shard, &file).unwrap();
    let by_number = |number| {
        as_bob(&shard, |view| {
            view.resolve(&path("/d/e/f"), Some(FileVersion(number)))
        })
        .is_ok()
    };
    assert_eq!([1, 2].map(by_number), [false, true]);
    shard.install_policy("/d", &ann(), &["Allow bob s3:PutObject d/*"]);
    assert_eq!(renew(&shard, &file), Err(Reason::ReadRevoked));
}

#[test]
fn tags_and_other_attributes_are_separate_rights() {
    for (action, shown) in [("GetObject", "user.a"), ("GetObjectTagging", TAGS_XATTR)] {
        let mut shard = bucket(0o700, &[&format!("Allow bob s3:{action} d/*")]);
        let tags = XattrChange::Set {
            name: TAGS_XATTR.into(),
            value: "a=1".into(),
        };
        shard.op(xattr("/d/small", tags));
        shard.op(set_xattr("/d/small", "user.a", 1));
        let xattrs = as_bob(&shard, |view| view.xattrs(&path("/d/small"))).unwrap();
        assert_eq!(Vec::from_iter(xattrs.0.keys()), [shown]);
        let opened = as_bob(&shard, |view| view.resolve(&path("/d/small"), None));
        let is_marked =
            opened.map(|it| it.xattrs == xattrs && TagsWithheld::ensure_absent(&it.file).is_err());
        assert_eq!(is_marked.ok(), (action == "GetObject").then_some(true));
    }
}

#[test]
fn a_scan_is_decided_by_its_own_prefix_and_shows_digests_unlike_a_listing() {
    let mut shard = bucket(
        0o700,
        &[r#"Allow bob s3:ListBucket d {"StringEquals":{"s3:prefix":""}}"#],
    );
    let scan = |shard: &TestShard, prefix| {
        as_bob(shard, |view| {
            view.scan(&ScanRequest::new(&path("/d"), prefix, "", ""))
        })
    };
    let page = scan(&shard, "").unwrap();
    assert!(
        matches!(&page.items[1].entry, ScanEntry::Object { file, .. } if file.content_hash.is_some())
    );
    for prefix in ["e/", "none/"] {
        assert_eq!(scan(&shard, prefix), Err(CLOSED));
    }
    let Ok(Listing::Page { entries, .. }) =
        as_bob(&shard, |view| view.list(&path("/d"), &WITH_ATTRS))
    else {
        panic!("not listed");
    };
    assert!(matches!(&entries[1].1, EntryInfo::File(file) if file.content_hash.is_none()));
    shard.install_document("/d", &ann(), DocumentKind::Acl, "public-read");
    assert_eq!(scan(&shard, "s").unwrap().items, page.items[1..]);
    assert_eq!(denial(&shard, "/d/small"), Some(CLOSED));
    assert!(as_bob(&shard, |view| view.deleted(&path("/d"))).is_err());
}

#[test]
fn a_search_from_above_reports_a_denied_bucket_and_goes_on() {
    let mut shard = bucket(0o755, &["Deny bob s3:ListBucket d"]);
    shard.mkdir("/z");
    let page = as_bob(&shard, |view| {
        view.find(&FindRequest::new(path("/"), Filter::default()))
    })
    .unwrap();
    assert_eq!(page.items.len(), 3);
    assert_eq!(
        page.items[1],
        FindItem::Failed(denies(PolicyAction::ListBucket).at("/d").into())
    );
}

#[test]
fn no_validator_hides_a_new_policy() {
    let mut shard = shard();
    let at = path("/d/e");
    let subtree_tag = |shard: &TestShard| match as_bob(shard, |view| view.stat(&at)) {
        Ok(EntryInfo::Dir(dir)) => dir.subtree_tag(),
        other => panic!("{other:?}"),
    };
    let before = subtree_tag(&shard);
    let known = as_bob(&shard, |view| view.validator(&at, true)).ok();
    let list = |shard: &TestShard| {
        as_bob(shard, |view| {
            view.list(
                &at,
                &ListQuery {
                    known,
                    ..WITH_ATTRS
                },
            )
        })
        .unwrap()
    };
    assert_eq!(list(&shard), Listing::NotModified);
    shard.install_policy("/d", &ann(), &["Deny bob s3:GetObject d/*"]);
    assert_ne!(list(&shard), Listing::NotModified);
    assert_ne!(subtree_tag(&shard), before);
}

#[test]
fn no_read_leaves_the_prefix_of_an_administrators_key() {
    let shard = shard();
    let scope = Scope {
        prefix: path("/other"),
        actions: KeyActions::ALL,
        policy: None,
    };
    let key = Principal {
        scope: Some(scope),
        ..admin()
    };
    let view = UserView::new(&shard.keyspace, &key);
    for at in ["/", "/d", "/d/e/f", "/d/e/f/x", "/none"].map(path) {
        let errors = [
            view.stat(&at).err(),
            view.list(&at, &WITH_ATTRS).err(),
            view.scan(&ScanRequest::new(&at, "", "", "")).err(),
            view.find(&FindRequest::new(at.clone(), Filter::default()))
                .err(),
            view.deleted(&at).err(),
            view.resolve_as_owner(&at, None).err(),
            view.stat_version(&at, None).err(),
            view.versions(&at).err(),
            view.xattrs(&at).err(),
            view.policies(&at).err(),
            view.quotas(&at).err(),
            view.shard_roots(&at, None).err(),
            view.uploads(&at, None).err(),
        ];
        assert_eq!(
            errors.map(|it| Some(it?.code)),
            [Some(Code::Denied); 13],
            "{at}"
        );
    }
}

#[test]
fn a_page_has_one_entry_once_the_steps_are_spent() {
    let shard = bucket(0o755, &["Deny bob s3:GetObject d/*x*y*z"; 20]);
    let bob = bob();
    let view = UserView::new(&shard.keyspace, &bob);
    let small = path("/d/small");
    assert!((0..100_000).any(|_| view.stat(&small).is_ok() && view.is_spent()));
    let listing = view.list(&path("/d"), &WITH_ATTRS).unwrap();
    assert!(matches!(listing, Listing::Page { entries, more: true, .. } if entries.len() == 1));
    let page = view
        .find(&FindRequest::new(path("/d"), Filter::default()))
        .unwrap();
    assert_eq!((page.items.len(), page.next.is_some()), (1, true));
    assert!(
        view.scan(&ScanRequest::new(&path("/d"), "", "", ""))
            .unwrap()
            .next
            .is_some()
    );
}
