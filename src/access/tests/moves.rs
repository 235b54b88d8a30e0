//! What a move within the bucket needs.

use super::fixtures::{ann, bob, documents, in_bucket, policy};
use crate::Action::{List, Read, ReadVersion};
use crate::{Action, DocumentKind, MoveEnd, Principal};

/// A key that ends in `/` is a directory.
fn needs(principal: &Principal, statements: &[&str], from: &str, to: &str) -> Vec<Action> {
    let text = policy(statements);
    let path = |key: &str| format!("/b/{}", key.trim_end_matches('/'));
    let mut end = MoveEnd {
        principal,
        from: &path(from),
        to: &path(to),
        is_dir: from.ends_with('/'),
        ancestors: &in_bucket(0o777, &documents(&ann(), &[(DocumentKind::Policy, &text)])),
        steps: 0,
    };
    end.needs_to_leave()
}

#[test]
fn a_move_gains_what_an_allow_starts_and_a_deny_stops_to_cover() {
    for (keys, from, to, gains) in [
        ("*", "a/", "c/", false),
        ("p/*", "a", "p/a", true),
        ("p/*", "p/a", "a", false),
        ("p/*", "p/a/", "p/c/d/", false),
        ("p/q/*", "a/", "p/", true),
        ("*.jpg", "a.txt", "a.jpg", true),
        ("*.jpg", "a/", "c/", false),
        ("*/p/f", "a/c/", "a/p/", true),
        ("h/${aws:username}/*", "h/cy/a/", "h/cy/c/", false),
        ("h/${aws:username}/*", "h/cy/a", "h/di/a", true),
        ("h/${aws:username}/*", "h/cy", "h/di", false),
        ("h/${aws:username}*", "h/cy", "h/di", true),
        ("h/${aws:username}/*", "a/", "h/", true),
        ("h/${aws:username}/*", "a/", "c/", false),
    ] {
        let allow = format!("Allow cy s3:GetObject b/{keys}");
        assert_eq!(
            needs(&bob(), &[&allow], from, to).contains(&Read),
            gains,
            "{allow}: {from} {to}"
        );
        assert_eq!(needs(&ann(), &[&allow], from, to), []);
        let deny = format!("Deny cy s3:GetObject b/{keys}");
        assert_eq!(
            needs(&bob(), &[&deny], to, from).contains(&Read),
            gains,
            "{deny}: {to} {from}"
        );
    }
}

#[test]
fn a_deny_binds_the_moves_of_its_author() {
    let deny = ["Deny * s3:GetObject b/a/*"];
    assert_eq!(needs(&ann(), &deny, "a/", "c/"), [Read, ReadVersion]);
}

#[test]
fn a_grant_on_the_whole_source_needs_no_walk() {
    let allows = ["Allow bob s3:* b/a/*", "Allow * s3:GetObject b/p/*"];
    assert_eq!(needs(&bob(), &allows, "a/d/", "p/d/"), []);
}

#[test]
fn a_condition_on_the_prefix_counts_for_the_directories_above_it() {
    let deny = [r#"Deny bob s3:ListBucket b {"StringLike":{"s3:prefix":"a/s/*"}}"#];
    assert_eq!(needs(&bob(), &deny, "a/", "c/"), [List]);
    assert_eq!(needs(&bob(), &deny, "c/", "d/"), []);
}
