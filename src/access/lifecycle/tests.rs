//! Tests of the document and of the evaluator.

use super::*;
use dfs_core::types::WallTime;

const ONE_DAY: &str = r#""Expiration":{"Days":1}"#;
const OBJECT: Subject<'_> = Subject {
    key: "a/k",
    stage: Stage::Current,
    since: WallTime(105),
    size: 5,
    tags: Some(b"t=a+b&u="),
};

fn document(rules: &[&str]) -> String {
    let rules = Vec::from_iter(
        rules
            .iter()
            .map(|it| format!(r#"{{"Status":"Enabled",{it}}}"#)),
    );
    format!(r#"{{"Rules":[{}]}}"#, rules.join(","))
}

/// A day has 10 ms.
fn due(rules: &[&str], stage: Stage) -> Option<i64> {
    let rules = Lifecycle::parse(&document(rules)).unwrap();
    rules
        .due(&Subject { stage, ..OBJECT }, 10)
        .map(|due| due.at.0)
}

#[test]
fn one_bad_rule_rejects_the_document() {
    for rule in [
        r#""ID":"no action""#,
        r#""Expiration":{}"#,
        r#""Expiration":{"Days":0}"#,
        r#""Expiration":{"Days":1,"ExpiredObjectDeleteMarker":true}"#,
        r#""Expiration":{"Date":"2030-01-01T00:00:00+01:00"}"#,
        r#""Expiration":{"Days":1},"Transitions":[]"#,
        r#""Expiration":{"Days":1},"Filter":{"Suffix":".log"}"#,
        r#""Expiration":{"Days":1},"Filter":{},"Prefix":"a""#,
        r#""Expiration":{"Days":1},"Filter":{"Prefix":"a","And":{}}"#,
        r#""Expiration":{"Days":1},"Filter":{"ObjectSizeLessThan":-1}"#,
        r#""Expiration":{"ExpiredObjectDeleteMarker":true},"Filter":{"ObjectSizeLessThan":1}"#,
        r#""NoncurrentVersionExpiration":{}"#,
        r#""NoncurrentVersionExpiration":{"NewerNoncurrentVersions":0}"#,
    ] {
        assert!(
            Lifecycle::parse(&document(&[ONE_DAY, rule])).is_err(),
            "{rule}"
        );
    }
}

#[test]
fn the_earliest_rule_applies_at_the_end_of_a_day() {
    let rules = [
        r#""Expiration":{"Days":2147483647}"#,
        ONE_DAY,
        r#""NoncurrentVersionExpiration":{"NoncurrentDays":2,"NewerNoncurrentVersions":2}"#,
        r#""AbortIncompleteMultipartUpload":{"DaysAfterInitiation":3}"#,
    ];
    assert_eq!(due(&rules, Stage::Current), Some(120));
    assert_eq!(due(&rules, Stage::LoneMarker), Some(120));
    assert_eq!(due(&rules, Stage::Noncurrent(1)), None);
    assert_eq!(due(&rules, Stage::Noncurrent(2)), Some(130));
    assert_eq!(due(&rules, Stage::Upload), Some(140));
    let markers = [r#""Expiration":{"ExpiredObjectDeleteMarker":true}"#];
    assert_eq!(due(&markers, Stage::Current), None);
}

#[test]
fn all_conditions_must_hold() {
    for (conditions, holds) in [
        (
            r#""Prefix":"a","ObjectSizeGreaterThan":4,"ObjectSizeLessThan":6"#,
            true,
        ),
        (r#""Prefix":"k""#, false),
        (r#""ObjectSizeGreaterThan":5"#, false),
        (r#""ObjectSizeLessThan":5"#, false),
        (
            r#""Tags":[{"Key":"t","Value":"a b"},{"Key":"u","Value":""}]"#,
            true,
        ),
        (
            r#""Tags":[{"Key":"t","Value":"a b"},{"Key":"v","Value":""}]"#,
            false,
        ),
    ] {
        let rule = format!(r#"{ONE_DAY},"Filter":{{"And":{{{conditions}}}}}"#);
        assert_eq!(
            due(&[&rule], Stage::Current).is_some(),
            holds,
            "{conditions}"
        );
    }
}
