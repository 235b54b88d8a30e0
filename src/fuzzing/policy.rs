//! The parsers and the evaluators of bucket policies and lifecycle rules.

use dfs_access::lifecycle::{Configuration, Lifecycle, Stage, Subject};
use dfs_access::policy::{Allows, Effect, Fact, NamedUser, Policy, Request, Resource, Values};
use dfs_access::{Facts, HeaderFact};
use dfs_core::types::{PolicyAction, Uid, WallTime};

/// Takes a key on the first line, and a policy after it. What is denied for a key must be denied
/// for the tree around it.
pub(crate) fn bucket_policy(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (key, document) = text.split_once('\n').unwrap_or_default();
    let Ok(policy) = Policy::parse(document, "b") else {
        return;
    };
    let prefix = &key[..key.floor_char_boundary(key.len() / 2)];
    let mut facts = Facts {
        address: Some([10, 0, 0, 1].into()),
        is_plaintext: true,
        ..Facts::default()
    };
    facts.set_header(HeaderFact::MaxKeys, key);
    let ann = NamedUser {
        name: "ann",
        uid: Uid(7),
    };
    for user in [None, Some(ann)] {
        let effect = |action: PolicyAction, resource| {
            let request = Request {
                user,
                actions: action.into(),
                resource,
                now_seconds: 0,
                facts: &facts,
                values: Values {
                    prefix: Some(key),
                    request_tags: Fact::Known(key.as_bytes()),
                    ..Values::default()
                },
            };
            policy.evaluate(&request, Allows::All, &mut 0)
        };
        assert!(effect(PolicyAction::PutBucketPolicy, Resource::Bucket) <= Effect::Undecided);
        let of_tree = effect(
            PolicyAction::GetObjectVersion,
            Resource::EveryKeyBelow(prefix),
        );
        if let Effect::Deny(_) = effect(PolicyAction::GetObject, Resource::Object(key)) {
            assert!(of_tree < Effect::Undecided);
        }
    }
}

pub(crate) fn bucket_policies() -> Vec<Vec<u8>> {
    let statements = [
        r#""Effect":"Allow","Principal":{"AWS":["*"]},"Action":"s3:*","Resource":"*""#,
        r#""Effect":"Deny","Principal":"*","Action":"*","Resource":"arn:aws:s3:::b/${aws:username}/?*=1""#,
        r#""Effect":"Deny","NotPrincipal":{"AWS":"bob"},"NotAction":"s3:Put*","NotResource":"arn:aws:s3:::b/x*",
        "Condition":{"IpAddress":{"aws:SourceIp":["10.0.0.0/8","::1"]},"Bool":{"aws:SecureTransport":false},
        "DateLessThan":{"aws:CurrentTime":"2030-01-01T00:00:00Z"},"NumericNotEqualsIfExists":{"s3:max-keys":5},
        "ForAnyValue:StringLike":{"s3:RequestObjectTagKeys":"a*"},"Null":{"s3:x-amz-acl":true}}"#,
    ];
    let input = |it| format!("ann/é=1\n{{\"Statement\":[{{{it}}}]}}").into_bytes();
    statements.map(input).into()
}

/// Takes a key on the first line, and lifecycle rules after it. Valid rules read back unchanged, and
/// a run lists each key that they expire exactly once.
pub(crate) fn lifecycle_rules(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (key, document) = text.split_once('\n').unwrap_or_default();
    let Ok(parsed) = Configuration::parse(document) else {
        return;
    };
    assert_eq!(Configuration::parse(&parsed.to_json()), Ok(parsed));
    let rules = Lifecycle::parse(document).expect("the document is valid");
    for stage in [Stage::Current, Stage::Noncurrent(3), Stage::LoneMarker] {
        let subject = Subject {
            key,
            stage,
            since: WallTime(i64::MAX),
            size: key.len() as u64,
            tags: Some(key.as_bytes()),
        };
        if rules.due(&subject, 1_000).is_some() {
            assert_eq!(
                rules
                    .prefixes()
                    .into_iter()
                    .filter(|it| key.starts_with(it))
                    .count(),
                1
            );
        }
    }
}

pub(crate) fn lifecycle_documents() -> Vec<Vec<u8>> {
    let rules = [
        r#""ID":"rule-1","Prefix":"a=","Expiration":{"Date":"2030-01-01T00:00:00Z"}"#,
        r#""Expiration":{"ExpiredObjectDeleteMarker":true},"AbortIncompleteMultipartUpload":{"DaysAfterInitiation":7}"#,
        r#""Filter":{"And":{"Tags":[{"Key":"a","Value":"é"}],"ObjectSizeGreaterThan":1,"ObjectSizeLessThan":9}},
        "NoncurrentVersionExpiration":{"NoncurrentDays":2147483647,"NewerNoncurrentVersions":3}"#,
    ];
    let first = r#"{"Status":"Enabled","Filter":{"Prefix":"a"},"Expiration":{"Days":1}}"#;
    let input =
        |it| format!("a=é\n{{\"Rules\":[{first},{{\"Status\":\"Enabled\",{it}}}]}}").into_bytes();
    rules.map(input).into()
}
