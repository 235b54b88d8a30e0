//! Pure: the rules for tags, and the document with those of a bucket.

use dfs_core::error::{Error, Result};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The most tags of a bucket, as in AWS.
pub const BUCKET_TAGS_MAX: usize = 50;

/// The most characters of a tag's key and of its value, as in AWS.
const KEY_CHARS_MAX: usize = 128;
const VALUE_CHARS_MAX: usize = 256;

/// Values by key.
pub type Tags = BTreeMap<String, String>;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Tagging {
    tag_set: Vec<Tag>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
struct Tag {
    key: String,
    value: String,
}

/// Validates at most `max` tags. The error is `usage`.
pub fn validate(pairs: impl Iterator<Item = (String, String)>, max: usize) -> Result<Tags> {
    let mut tags = Tags::new();
    for (key, value) in pairs {
        let why = if !(1..=KEY_CHARS_MAX).contains(&key.chars().count()) {
            format!("the key of a tag has 1 to {KEY_CHARS_MAX} characters")
        } else if value.chars().count() > VALUE_CHARS_MAX {
            format!("the value of a tag has at most {VALUE_CHARS_MAX} characters")
        } else if key.chars().chain(value.chars()).any(char::is_control) {
            "a tag cannot contain control characters".to_owned()
        } else if tags.insert(key, value).is_some() {
            "two tags have the same key".to_owned()
        } else if tags.len() > max {
            format!("there are more than {max} tags")
        } else {
            continue;
        };
        return Err(invalid(why));
    }
    Ok(tags)
}

/// Parses and validates a bucket's document. The error is `usage`.
pub fn parse(text: &str) -> Result<Tags> {
    let tagging: Tagging = serde_json::from_str(text).map_err(invalid)?;
    validate(
        tagging.tag_set.into_iter().map(|tag| (tag.key, tag.value)),
        BUCKET_TAGS_MAX,
    )
}

/// Converts the form `a=1&b=2` into a bucket's document.
pub fn document(encoded: &[u8]) -> String {
    let pairs = form_urlencoded::parse(encoded).into_owned();
    let tag_set = pairs.map(|(key, value)| Tag { key, value }).collect();
    serde_json::to_string(&Tagging { tag_set }).expect("all keys are strings")
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::usage(format!("the tags are not valid ({why})"))
}
