//! Pure: the JSON that `aws s3api put-bucket-lifecycle-configuration` takes, without transitions.

use crate::tags;
use dfs_core::error::{Error, Result};
use dfs_core::types::WallTime;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The most characters of an id, tags of an object, and kept noncurrent versions, as in AWS.
const ID_CHARS_MAX: usize = 255;
const TAGS_MAX: usize = 10;
const NEWER_VERSIONS_MAX: i32 = 100;
const DAY_SECONDS: i64 = 86_400;

/// All rules of a bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Configuration {
    /// At least one. Their order does not matter.
    pub rules: Vec<Rule>,
}

/// A filter with one to three actions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Rule {
    /// Unique in the bucket. Parsing replaces an empty one.
    #[serde(rename = "ID", default)]
    pub id: String,
    /// Whether the rule applies.
    pub status: Status,
    /// The older form of a filter by prefix.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// Without this and `prefix`, the rule applies to all keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter: Option<Filter>,
    /// Deletes current versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<Expiration>,
    /// Erases old versions and markers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub noncurrent_version_expiration: Option<NoncurrentExpiration>,
    /// Aborts uploads.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub abort_incomplete_multipart_upload: Option<AbortUploads>,
}

/// Whether a rule applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Status {
    /// It does.
    Enabled,
    /// It is only stored.
    Disabled,
}

/// At most one of the [`Conditions`], or several in `and`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[allow(missing_docs)]
pub struct Filter {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tag: Option<Tag>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_size_greater_than: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_size_less_than: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub and: Option<Conditions>,
}

/// Conditions that must all hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Conditions {
    /// The key starts with this text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The version has each of these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<Tag>,
    /// It has more bytes than this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_size_greater_than: Option<i64>,
    /// It has fewer bytes than this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub object_size_less_than: Option<i64>,
}

/// A tag that a version must have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
#[allow(missing_docs)]
pub struct Tag {
    pub key: String,
    pub value: String,
}

/// One of three ways to expire the latest version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Expiration {
    /// At this age. A lone delete marker of this age is erased too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub days: Option<i32>,
    /// From this midnight UTC on, in RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub date: Option<String>,
    /// Erase lone delete markers of any age.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expired_object_delete_marker: Option<bool>,
}

/// Erases a noncurrent version once all given conditions hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct NoncurrentExpiration {
    /// Its successor has this age.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub noncurrent_days: Option<i32>,
    /// This many noncurrent versions are newer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newer_noncurrent_versions: Option<i32>,
}

/// Aborts multipart uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct AbortUploads {
    /// At this age, even if parts still arrive.
    pub days_after_initiation: i32,
}

impl Configuration {
    /// Parses and validates a document, and gives each rule an id.
    ///
    /// # Errors
    /// `usage`, naming the rule and the element.
    pub fn parse(json: &str) -> Result<Configuration> {
        let Configuration { mut rules } = serde_json::from_str(json).map_err(invalid)?;
        if rules.is_empty() {
            return Err(invalid("there is no rule"));
        }
        let mut ids = BTreeSet::new();
        for (number, rule) in (1..).zip(&rules) {
            let is_repeated = !rule.id.is_empty() && !ids.insert(rule.id.clone());
            let problem = is_repeated.then_some("another rule has the same ID");
            if let Some(why) = problem.or(rule.filter_problem()).or(rule.problem()) {
                return Err(invalid(format_args!("rule {number}: {why}")));
            }
            let pairs = rule
                .conditions()
                .tags
                .into_iter()
                .map(|tag| (tag.key, tag.value));
            tags::validate(pairs, TAGS_MAX)?;
        }
        let free_ids = (1..)
            .map(|number| format!("rule-{number}"))
            .filter(|id| !ids.contains(id));
        for (rule, id) in rules
            .iter_mut()
            .filter(|rule| rule.id.is_empty())
            .zip(free_ids)
        {
            rule.id = id;
        }
        Ok(Configuration { rules })
    }

    /// Returns the text that [`Configuration::parse`] reads.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("rules have only texts and numbers")
    }
}

impl Rule {
    /// Returns the filter of a valid rule, in whichever form it was given.
    pub(super) fn conditions(&self) -> Conditions {
        let filter = self.filter.clone().unwrap_or_default();
        filter.and.unwrap_or(Conditions {
            prefix: filter.prefix.or(self.prefix.clone()),
            tags: Vec::from_iter(filter.tag),
            object_size_greater_than: filter.object_size_greater_than,
            object_size_less_than: filter.object_size_less_than,
        })
    }

    fn filter_problem(&self) -> Option<&'static str> {
        let filter = self.filter.as_ref()?;
        let given = [
            filter.prefix.as_ref().is_some_and(|it| !it.is_empty()),
            filter.tag.is_some(),
            filter.object_size_greater_than.is_some(),
            filter.object_size_less_than.is_some(),
            filter.and.is_some(),
        ];
        let conditions = self.conditions();
        let above = conditions.object_size_greater_than.unwrap_or(0);
        Some(if self.prefix.is_some() {
            "give either Prefix or Filter"
        } else if given.into_iter().filter(|it| *it).count() > 1 {
            "several conditions of a Filter belong in And"
        } else if above < 0
            || conditions
                .object_size_less_than
                .is_some_and(|it| it <= above)
        {
            "ObjectSizeGreaterThan is at least 0, and ObjectSizeLessThan is above it"
        } else {
            return None;
        })
    }

    fn problem(&self) -> Option<&'static str> {
        let conditions = self.conditions();
        let expiration = self.expiration.clone().unwrap_or_default();
        let erases_markers = expiration.expired_object_delete_marker == Some(true);
        let ways = [
            expiration.days.is_some(),
            expiration.date.is_some(),
            erases_markers,
        ];
        let noncurrent = self.noncurrent_version_expiration;
        let noncurrent_days = noncurrent.and_then(|it| it.noncurrent_days);
        let newer = noncurrent.and_then(|it| it.newer_noncurrent_versions);
        let abort_days = self
            .abort_incomplete_multipart_upload
            .map(|it| it.days_after_initiation);
        let tests_content = !conditions.tags.is_empty()
            || conditions
                .object_size_greater_than
                .or(conditions.object_size_less_than)
                .is_some();
        Some(if self.id.chars().count() > ID_CHARS_MAX {
            "an ID has at most 255 characters"
        } else if self
            .id
            .chars()
            .chain(conditions.prefix().chars())
            .any(char::is_control)
        {
            "an ID or a Prefix cannot contain control characters"
        } else if self.expiration.is_none() && noncurrent.is_none() && abort_days.is_none() {
            "it has no action"
        } else if self.expiration == Some(Expiration::default())
            || ways.into_iter().filter(|it| *it).count() > 1
        {
            "Expiration takes one of Days, Date and ExpiredObjectDeleteMarker"
        } else if expiration.date.is_some() && expiration.midnight().is_none() {
            "Date must be a midnight UTC, such as 2030-01-01T00:00:00Z"
        } else if [expiration.days, noncurrent_days, abort_days]
            .into_iter()
            .flatten()
            .any(|days| days < 1)
        {
            "a number of days is at least 1"
        } else if noncurrent.is_some() && noncurrent_days.or(newer).is_none() {
            "NoncurrentVersionExpiration needs NoncurrentDays or NewerNoncurrentVersions"
        } else if newer.is_some_and(|count| !(1..=NEWER_VERSIONS_MAX).contains(&count)) {
            "NewerNoncurrentVersions is 1 to 100"
        } else if tests_content && (erases_markers || abort_days.is_some()) {
            "delete markers and uploads can be filtered only by prefix"
        } else {
            return None;
        })
    }
}

impl Conditions {
    pub(super) fn prefix(&self) -> &str {
        self.prefix.as_deref().unwrap_or_default()
    }
}

impl Expiration {
    /// Returns the date, if it is a midnight UTC since 1970.
    pub fn midnight(&self) -> Option<WallTime> {
        let time: jiff::Timestamp = self.date.as_ref()?.parse().ok()?;
        let is_midnight = time.as_second() % DAY_SECONDS == 0 && time.subsec_nanosecond() == 0;
        (is_midnight && time.as_second() >= 0).then(|| WallTime(time.as_millisecond()))
    }
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::usage(format!("the lifecycle rules are not valid ({why})"))
}
