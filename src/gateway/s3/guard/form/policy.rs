//! Pure: the POST policy, in which the signer of a form says what may be uploaded, and until when.

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::{S3Error, S3Result, s3_error};
use serde_json::{Map, Value};
use time::OffsetDateTime;

use super::fields::Fields;
use crate::headers::checksum::Algorithm;

/// A policy of which every element is understood.
pub(super) struct Policy {
    /// Since 1970.
    expires_seconds: i64,
    conditions: Vec<Condition>,
    /// The sizes of the file, in bytes, that every `content-length-range` allows.
    pub(super) sizes: RangeInclusive<u64>,
}

struct Condition {
    /// In lower case.
    field: String,
    text: String,
    /// The field starts with `text`; otherwise it equals it.
    is_prefix: bool,
}

impl Policy {
    /// Parses JSON in base64, which may have line breaks.
    pub(super) fn parse(encoded: &str) -> S3Result<Policy> {
        let json = BASE64.decode(encoded.replace(['\r', '\n'], ""));
        let json = json.map_err(|_| invalid("it is not base64"))?;
        let document: Map<String, Value> =
            serde_json::from_slice(&json).map_err(|_| invalid("it is no JSON object"))?;
        let (Some(Value::String(expiration)), Some(Value::Array(conditions)), 2) = (
            document.get("expiration"),
            document.get("conditions"),
            document.len(),
        ) else {
            return Err(invalid("it needs exactly `expiration` and `conditions`"));
        };
        let expires = Timestamp::parse(TimestampFormat::DateTime, expiration).ok();
        let expires = expires
            .filter(|_| expiration.contains('T'))
            .ok_or_else(|| invalid("`expiration` is no time like 2030-01-31T12:00:00Z"))?;
        let mut policy = Policy {
            expires_seconds: OffsetDateTime::from(expires).unix_timestamp(),
            conditions: Vec::new(),
            sizes: 0..=u64::MAX,
        };
        for (number, condition) in (1..).zip(conditions) {
            let unknown = || invalid(&format!("condition {number} is malformed or unknown"));
            policy.add(condition).ok_or_else(unknown)?;
        }
        Ok(policy)
    }

    fn add(&mut self, condition: &Value) -> Option<()> {
        if let Some(pairs) = condition.as_object().filter(|pairs| !pairs.is_empty()) {
            let mut pairs = pairs.iter();
            return pairs.try_for_each(|(field, text)| self.add_match(field, text, false));
        }
        let [operator, first, second] = condition.as_array()?.as_slice() else {
            return None;
        };
        let field = first.as_str().and_then(|name| name.strip_prefix('$'));
        match operator.as_str()?.to_ascii_lowercase().as_str() {
            "eq" => self.add_match(field?, second, false),
            "starts-with" => self.add_match(field?, second, true),
            "content-length-range" => {
                let size = |value: &Value| value.as_u64().or_else(|| value.as_str()?.parse().ok());
                let min = size(first)?.max(*self.sizes.start());
                let max = size(second)?.min(*self.sizes.end());
                self.sizes = min..=max;
                (min <= max).then_some(())
            }
            _ => None,
        }
    }

    fn add_match(&mut self, field: &str, text: &Value, is_prefix: bool) -> Option<()> {
        self.conditions.push(Condition {
            field: field.to_ascii_lowercase(),
            text: text.as_str()?.to_owned(),
            is_prefix,
        });
        Some(())
    }

    /// Fails with 403 unless the policy is current, its conditions hold, and it names every field.
    pub(super) fn check(&self, fields: &Fields, now_seconds: i64) -> S3Result<()> {
        if now_seconds >= self.expires_seconds {
            return Err(s3_error!(
                AccessDenied,
                "the form's policy has expired; sign a new form"
            ));
        }
        if let Some(failed) = self.conditions.iter().find(|it| !it.holds(fields)) {
            let Condition { field, text, .. } = failed;
            let verb = if failed.is_prefix { "start with" } else { "be" };
            return Err(s3_error!(
                AccessDenied,
                "the form's policy needs the field {field:?} to {verb} {text:?}"
            ));
        }
        let is_named = |name: &str| self.conditions.iter().any(|it| it.field == name);
        match fields.names().find(|it| !is_exempt(it) && !is_named(it)) {
            None => Ok(()),
            Some(name) => Err(s3_error!(
                AccessDenied,
                "the form's policy has no condition for the field {name:?}; add one"
            )),
        }
    }
}

impl Condition {
    /// A missing field counts as empty.
    fn holds(&self, fields: &Fields) -> bool {
        let value = fields.get(&self.field).unwrap_or_default();
        if !self.is_prefix {
            value == self.text
        } else if self.field == "content-type" && !self.text.is_empty() {
            // A browser would take `image/png,text/html` for HTML.
            let mut types = value.split(',');
            types.all(|it| it.trim_start().starts_with(&self.text))
        } else {
            value.starts_with(&self.text)
        }
    }
}

/// Returns whether a field needs no condition. A checksum can only get the file rejected.
fn is_exempt(field: &str) -> bool {
    ["policy", "signature", "x-amz-signature", "awsaccesskeyid"].contains(&field)
        || Algorithm::of_header(field).is_some()
}

fn invalid(why: &str) -> S3Error {
    s3_error!(
        InvalidPolicyDocument,
        "the form's policy is not valid ({why}); sign a new form"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The policy expires at second 60.
    fn parse(conditions: &str) -> S3Result<Policy> {
        let start = r#"{"expiration": "1970-01-01T01:01:00+01:00", "conditions": [{"bucket": "b"}"#;
        Policy::parse(&BASE64.encode(format!("{start}, {conditions}]}}")))
    }

    fn allows(conditions: &str, sent: &[(&str, &str)], now_seconds: i64) -> bool {
        let sent = sent.iter().map(|it| (it.0.to_owned(), it.1.to_owned()));
        let fields = Fields::new(sent.collect(), "c:\\cat.jpg", "b").unwrap();
        let policy = parse(conditions).unwrap();
        policy.check(&fields, now_seconds).is_ok()
    }

    #[test]
    fn a_form_may_have_only_what_a_current_policy_names() {
        let policy = r#"["starts-with", "$Key", "in/cat"]"#;
        let key = ("key", "in/${filename}");
        assert!(allows(policy, &[key, ("x-ignore-a", "1")], 59));
        assert!(!allows(policy, &[key], 60));
        assert!(!allows(policy, &[("key", "in/dog")], 0));
        assert!(!allows(policy, &[], 0));
        assert!(!allows(policy, &[key, ("acl", "public-read")], 0));
    }

    #[test]
    fn every_content_type_of_a_list_must_match() {
        let policy = r#"["starts-with", "$Content-Type", "image/"]"#;
        assert!(allows(policy, &[("content-type", "image/a, image/b")], 0));
        assert!(!allows(policy, &[("content-type", "image/a,text/html")], 0));
    }

    #[test]
    fn all_ranges_apply_and_an_unknown_condition_rejects_the_policy() {
        let ranges = r#"["content-length-range", 1, 5], ["content-length-range", "2", "9"]"#;
        assert_eq!(parse(ranges).unwrap().sizes, 2..=5);
        assert!(parse(r#"["ends-with", "$key", "a"]"#).is_err());
        assert!(parse(r#"["content-length-range", -1, 5]"#).is_err());
    }
}
