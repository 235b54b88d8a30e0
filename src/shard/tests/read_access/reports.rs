//! Tests the report of verdicts, and the search for what is public.

use super::chmod;
use super::policies::bucket;
use crate::read::{AccessQuery, UserView};
use crate::testing::{TestShard, admin, ann, bob, path, remove};
use crate::tests::versioning::support::set_versioning;
use dfs_access::{Action, Principal, Rule};
use dfs_core::error::{Code, Result};
use dfs_core::types::{Precondition, Versioning};
use dfs_proto::{AccessReport, Filter, FindItem, FindRequest, PublicActions, Removal};

fn ask(
    shard: &TestShard,
    asker: &Principal,
    at: &str,
    other: Option<Principal>,
) -> Result<AccessReport> {
    let actions = Vec::new();
    UserView::new(&shard.keyspace, asker).access(&path(at), &AccessQuery { actions, other })
}

/// Follows all pages, each as short as possible. A `?` marks what only some requests may do.
fn public(shard: &TestShard, top: &str) -> Vec<String> {
    let mut request = FindRequest::new(path(top), Filter::default());
    request.public = true;
    let mut lines = Vec::new();
    loop {
        let page = UserView::new(&shard.keyspace, &admin())
            .find_within(&request, 0)
            .unwrap();
        for item in page.items {
            let FindItem::Match(at, info) = item else {
                panic!("{item:?}");
            };
            let PublicActions(actions) = info.attrs().unwrap().extensions.get().unwrap();
            for it in actions {
                let mark = if it.is_conditional { "?" } else { "" };
                lines.push(format!("{}{mark} {at}", it.action.name()));
            }
        }
        let Some(next) = page.next else {
            return lines;
        };
        request.from = next;
    }
}

#[test]
fn only_the_owner_and_administrators_see_the_verdicts_of_others() {
    let shard = bucket(0o700, &["Allow bob s3:PutObject d/e/*"]);
    for at in ["/d/e", "/d/e/new"] {
        let own = ask(&shard, &bob(), at, None).unwrap();
        let create = own.decisions.iter().find(|it| it.action == Action::Create);
        assert_eq!(
            create.unwrap().verdict.result(),
            Ok(Rule::Statement {
                depth: 1,
                number: 1
            })
        );
        assert!(own.has_policy);
        for asker in [ann(), admin()] {
            assert_eq!(ask(&shard, &asker, at, Some(bob())).unwrap(), own);
        }
        assert_eq!(
            ask(&shard, &bob(), at, Some(ann())).unwrap_err().code,
            Code::Denied
        );
    }
}

#[test]
fn a_report_does_not_tell_what_is_behind_a_closed_directory() {
    let shard = bucket(0o700, &["Deny bob s3:GetObject d/small"]);
    let sent = |at| dfs_core::codec::encode(&ask(&shard, &bob(), at, None).unwrap());
    assert_eq!(sent("/d/small"), sent("/d/none"));
    assert_eq!(sent("/d/e"), sent("/d/none"));
}

#[test]
fn what_a_stranger_can_read_under_a_condition_is_public() {
    for (effect, condition, is_public) in [
        (
            "Allow",
            r#"{"StringLike":{"aws:Referer":"https://a/*"}}"#,
            true,
        ),
        ("Allow", r#"{"Bool":{"aws:SecureTransport":"false"}}"#, true),
        (
            "Allow",
            r#"{"IpAddress":{"aws:SourceIp":"128.0.0.0/1"}}"#,
            true,
        ),
        (
            "Allow",
            r#"{"IpAddress":{"aws:SourceIp":"10.1.0.0/16"}}"#,
            false,
        ),
        (
            "Deny",
            r#"{"StringNotLike":{"aws:Referer":"https://a/*"}}"#,
            true,
        ),
        (
            "Deny",
            r#"{"IpAddress":{"aws:SourceIp":"10.1.0.0/16"}}"#,
            true,
        ),
        (
            "Deny",
            r#"{"NotIpAddress":{"aws:SourceIp":"10.1.0.0/16"}}"#,
            false,
        ),
    ] {
        let statement = format!("{effect} * s3:GetObject d/e/* {condition}");
        let mut statements = vec![statement.as_str()];
        statements.extend((effect == "Deny").then_some("Allow * s3:GetObject d/e/*"));
        let expected = Vec::from_iter(is_public.then_some("read? /d/e/f"));
        assert_eq!(
            public(&bucket(0o700, &statements), "/"),
            expected,
            "{statement}"
        );
    }
}

#[test]
fn a_public_listing_reaches_as_far_as_its_prefix_and_a_read_as_far_as_its_author() {
    let listing = r#"Allow * s3:ListBucket d {"StringLike":{"s3:prefix":"e/*"}}"#;
    let mut shard = bucket(0o700, &[listing, "Allow * s3:GetObject d/*"]);
    shard.mkdir("/d/private");
    chmod(&mut shard, "/d/e/f", 0o200);
    assert_eq!(
        public(&shard, "/d"),
        ["list? /d", "list /d/e", "read /d/small"]
    );
    assert_eq!(public(&shard, "/d/small"), ["read /d/small"]);
}

#[test]
fn the_versions_of_deleted_files_are_found_once() {
    let mut shard = bucket(0o755, &["Allow * s3:GetObjectVersion d/k*"]);
    shard.op(set_versioning("/d", Versioning::Enabled));
    for at in ["/d/k1", "/d/k2", "/d/k3"] {
        shard.put(at, "x", Precondition::Absent);
        shard.op(remove(at, Removal::File));
    }
    shard.mkdir("/d/k2");
    shard.put("/d/k2/f", "x", Precondition::Absent);
    let expected = ["k1", "k2", "k2/f", "k3"].map(|key| format!("read-version /d/{key}"));
    assert_eq!(public(&shard, "/"), expected);
    assert_eq!(public(&shard, "/d/k1"), expected[..1]);
}
