//! Tests the parser and the evaluator together.

use super::pattern::{Matcher, Pattern};
use super::{Allows, Effect, Fact, NamedUser, Policy, Request, Resource, Values};
use crate::facts::{Facts, HeaderFact};
use dfs_core::types::{PolicyAction, Uid};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// Parses statements that differ in these fields from one that lets everyone read. Null removes one.
fn parse(changes: &[Value]) -> dfs_core::error::Result<Policy> {
    let statement = |change: &Value| {
        let mut all =
            json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "*"});
        let fields = all.as_object_mut().unwrap();
        fields.extend(change.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        all
    };
    let statements = Vec::from_iter(changes.iter().map(statement));
    Policy::parse(&json!({"Statement": statements}).to_string(), "b")
}

static FACTS: LazyLock<Facts> = LazyLock::new(|| Facts {
    address: "::ffff:10.1.2.3".parse().ok(),
    is_plaintext: true,
    headers: [(HeaderFact::MaxKeys, Some("10".into()))].into(),
    reads_for: None,
});

fn request() -> Request<'static> {
    Request {
        user: Some(NamedUser {
            name: "ann",
            uid: Uid(7),
        }),
        actions: PolicyAction::GetObject.into(),
        resource: Resource::Object("ann/é.txt"),
        now_seconds: 86_400,
        facts: &FACTS,
        values: Values {
            prefix: Some("ann/"),
            request_tags: Fact::Known(b"a=1&b=2"),
            existing_tags: Fact::Unknown,
            skips_object_headers: true,
            ..Values::default()
        },
    }
}

fn applies(change: Value, request: Request<'_>) -> bool {
    parse(&[change])
        .unwrap()
        .evaluate(&request, Allows::All, &mut 0)
        != Effect::Undecided
}

#[test]
fn a_deny_wins_in_any_order_and_covers_versions() {
    let mut statements = [json!({"Action": "*"}), json!({"Effect": "Deny"})];
    for (allow, deny) in [(1, 2), (2, 1)] {
        let policy = parse(&statements).unwrap();
        let verdict = |action: PolicyAction| {
            policy.evaluate(
                &Request {
                    actions: action.into(),
                    ..request()
                },
                Allows::All,
                &mut 0,
            )
        };
        assert_eq!(verdict(PolicyAction::GetObject), Effect::Deny(deny));
        assert_eq!(verdict(PolicyAction::GetObjectVersion), Effect::Deny(deny));
        assert_eq!(verdict(PolicyAction::PutObject), Effect::Allow(allow));
        assert_eq!(verdict(PolicyAction::PutBucketPolicy), Effect::Undecided);
        statements.reverse();
    }
}

#[test]
fn elements_select_users_actions_and_keys() {
    for (change, for_ann, for_anonymous) in [
        (json!({"Principal": {"AWS": ["*"]}}), true, true),
        (
            json!({"Principal": {"AWS": "arn:aws:iam:::user/ann"}}),
            true,
            false,
        ),
        (
            json!({"Principal": {"AWS": "arn:aws:iam::7:root"}}),
            true,
            false,
        ),
        (
            json!({"Principal": {"AWS": "bob", "CanonicalUser": "8"}}),
            false,
            false,
        ),
        (
            json!({"Effect": "Deny", "Principal": null, "NotPrincipal": {"AWS": "ann"}}),
            false,
            true,
        ),
        (json!({"Action": "S3:get*"}), true, true),
        (
            json!({"Action": null, "NotAction": "s3:Get*"}),
            false,
            false,
        ),
        (
            json!({"Resource": "arn:aws:s3:::b/${aws:username}/?.txt"}),
            true,
            false,
        ),
        (
            json!({"Resource": ["arn:aws:s3:::b", "arn:aws:s3:::b/${*}"]}),
            false,
            false,
        ),
        (
            json!({"Resource": null, "NotResource": "arn:aws:s3:::b/x*"}),
            true,
            true,
        ),
    ] {
        assert_eq!(applies(change.clone(), request()), for_ann, "{change}");
        let anonymous = Request {
            user: None,
            ..request()
        };
        assert_eq!(
            applies(change.clone(), anonymous),
            for_anonymous,
            "{change}"
        );
    }
}

#[test]
fn conditions_hold_for_an_allow_and_a_deny() {
    let cases = "\
        StringEquals s3:prefix ${aws:username}/ both
        StringEquals s3:prefix ann* neither
        StringLike s3:prefix x,ann* both
        StringNotLike s3:prefix x,ann* neither
        StringEqualsIgnoreCase S3:Prefix ANN/ both
        StringEquals s3:delimiter / neither
        StringNotEquals s3:delimiter / both
        StringEqualsIfExists s3:delimiter / both
        StringEqualsIfExists s3:prefix / neither
        Null s3:delimiter true both
        Null s3:prefix true neither
        Null s3:prefix false both
        NumericLessThan s3:max-keys 10 neither
        NumericLessThanEquals s3:max-keys 10 both
        NumericNotEquals s3:max-keys 10 neither
        DateEquals aws:CurrentTime 1970-01-02 both
        DateGreaterThan aws:CurrentTime 1970-01-02T00:30:00+01:00 both
        DateLessThan aws:EpochTime 86400 neither
        Bool aws:SecureTransport false both
        IpAddress aws:SourceIp 10.1.2.2/31 both
        IpAddress aws:SourceIp 10.1.2.2,::/0 neither
        NotIpAddress aws:SourceIp 0.0.0.0/0 neither
        StringEquals s3:RequestObjectTag/b 2 both
        ForAllValues:StringEquals s3:RequestObjectTagKeys a,c neither
        ForAnyValue:StringEquals s3:RequestObjectTagKeys a,c both
        ForAllValues:StringEquals aws:Referer a both
        ForAnyValue:StringNotEquals aws:Referer a neither
        StringEquals s3:ExistingObjectTag/a 1 Deny
        StringEquals s3:x-amz-acl private Allow";
    for case in cases.lines() {
        let words = Vec::from_iter(case.split_whitespace());
        let condition = json!({words[0]: {words[1]: Vec::from_iter(words[2].split(','))}});
        for effect in ["Allow", "Deny"] {
            let holds = applies(json!({"Effect": effect, "Condition": condition}), request());
            assert_eq!(
                holds,
                ["both", effect].contains(&words[3]),
                "{effect} {case}"
            );
        }
    }
}

#[test]
fn an_unsupported_element_rejects_the_whole_policy() {
    for change in [
        json!({"Conditions": {}}),
        json!({"Effect": "allow"}),
        json!({"Principal": {"Service": "s3.amazonaws.com"}}),
        json!({"Principal": {"AWS": "arn:aws:iam:::user/*"}}),
        json!({"Principal": null, "NotPrincipal": {"AWS": "ann"}}),
        json!({"NotAction": "s3:PutObject"}),
        json!({"Action": "s3:GetObjekt"}),
        json!({"Action": "s3:PutBucketPolicy"}),
        json!({"Action": []}),
        json!({"Resource": "arn:aws:s3:::bb/*"}),
        json!({"Resource": "arn:aws:s3:::b/${jwt:sub}"}),
        json!({"Effect": "Deny", "Resource": "arn:aws:s3:::b"}),
        json!({"Condition": {"StringEquals": {"aws:SourceVpc": "a"}}}),
        json!({"Condition": {"ArnLike": {"s3:prefix": "a"}}}),
        json!({"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/33"}}}),
        json!({"Condition": {"DateEquals": {"aws:CurrentTime": "soon"}}}),
    ] {
        let error = parse(&[json!({}), change.clone()]).err();
        assert!(
            error.is_some_and(|it| it.message.contains("statement 2")),
            "{change}"
        );
    }
    let repeated = Policy::parse(r#"{"Id": "a", "Id": "b"}"#, "b").err();
    assert!(repeated.unwrap().message.contains("twice"));
}

#[test]
fn only_users_and_small_networks_keep_a_policy_private() {
    for (condition, is_public) in [
        (json!({"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}), false),
        (json!({"IpAddress": {"aws:SourceIp": "0.0.0.0/1"}}), true),
        (
            json!({"NotIpAddress": {"aws:SourceIp": "10.0.0.0/8"}}),
            true,
        ),
        (json!({"StringEquals": {"aws:username": "ann"}}), false),
        (
            json!({"StringEqualsIfExists": {"aws:username": "ann"}}),
            true,
        ),
        (json!({"StringEquals": {"aws:Referer": "a"}}), true),
    ] {
        let policy = parse(&[json!({"Condition": condition})]).unwrap();
        assert_eq!(policy.is_public(), is_public, "{condition}");
    }
}

#[test]
fn an_evaluation_that_takes_too_long_denies() {
    let slow = format!("arn:aws:s3:::b/*{}x", "?".repeat(500));
    let policy = parse(&[json!({}), json!({"Effect": "Deny", "Resource": slow})]).unwrap();
    let key = "a".repeat(1_000);
    let resource = Resource::Object(&key);
    assert_eq!(
        policy.evaluate(
            &Request {
                resource,
                ..request()
            },
            Allows::All,
            &mut 0
        ),
        Effect::TooCostly
    );
}

#[test]
fn all_short_patterns_match_as_defined() {
    fn model(pattern: &[u8], text: &[u8]) -> bool {
        match pattern {
            [] => text.is_empty(),
            [b'*', rest @ ..] => (0..=text.len()).any(|at| model(rest, &text[at..])),
            [first, rest @ ..] => {
                !text.is_empty() && [b'?', text[0]].contains(first) && model(rest, &text[1..])
            }
        }
    }
    fn words(letters: &str, length: usize) -> Vec<String> {
        let mut all = vec![String::new()];
        for word in length
            .checked_sub(1)
            .map_or(Vec::new(), |less| words(letters, less))
        {
            all.extend(letters.chars().map(|letter| format!("{word}{letter}")));
        }
        all
    }
    let texts = words("ab", 5);
    for source in words("ab*?", 5) {
        let pattern = Pattern::parse(&source, true).unwrap();
        for text in &texts {
            let mut matcher = Matcher::new(None);
            let expected = model(source.as_bytes(), text.as_bytes());
            assert_eq!(matcher.matches(&pattern, text), expected, "{source} {text}");
            for prefix in (0..=text.len()).map(|end| &text[..end]) {
                assert!(!expected || matcher.matches_some(&pattern, prefix));
                assert!(expected || !matcher.matches_all(&pattern, prefix));
            }
        }
    }
}

#[test]
fn many_small_networks_are_the_public() {
    let from =
        |first| json!({"Condition": {"IpAddress": {"aws:SourceIp": format!("{first}.0.0.0/8")}}});
    assert!(parse(&[1, 2, 3, 4, 5].map(from)).unwrap().is_public());
    assert!(!parse(&[10; 5].map(from)).unwrap().is_public());
}
