//! Pure: the tags of an object or bucket. They are one extended attribute, in the form of the header
//! `x-amz-tagging`: `a=1&b=2`.

use std::collections::BTreeMap;

use bytes::Bytes;
use dfs_client::types::Xattrs;
use s3s::{S3Result, dto, s3_error};

/// The name of the extended attribute.
pub(crate) const XATTR: &str = "user.s3.tags";

/// The most tags of an object, as in AWS.
pub(crate) const OBJECT_TAGS_MAX: usize = 10;

/// The most tags of a bucket, as in AWS.
pub(crate) const BUCKET_TAGS_MAX: usize = 50;

/// The most characters of a tag's key and of its value, as in AWS.
const KEY_CHARS_MAX: usize = 128;
const VALUE_CHARS_MAX: usize = 256;

/// Validates the header `x-amz-tagging`, and returns the value of the attribute.
pub(crate) fn from_header(header: &[u8]) -> S3Result<Bytes> {
    encode(form_urlencoded::parse(header).into_owned(), OBJECT_TAGS_MAX)
}

/// Validates a set of at most `max` tags, and returns the value of the attribute.
pub(crate) fn from_set(set: dto::TagSet, max: usize) -> S3Result<Bytes> {
    let pair = |tag: dto::Tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default());
    encode(set.into_iter().map(pair), max)
}

/// Returns the tags among extended attributes.
pub(crate) fn of(xattrs: &Xattrs) -> dto::TagSet {
    let stored = xattrs.0.get(XATTR).map_or(&[][..], |value| &value[..]);
    let pairs = form_urlencoded::parse(stored).into_owned();
    let tag = |(key, value)| dto::Tag {
        key: Some(key),
        value: Some(value),
    };
    pairs.map(tag).collect()
}

fn encode(pairs: impl Iterator<Item = (String, String)>, max: usize) -> S3Result<Bytes> {
    let mut tags = BTreeMap::new();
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
        return Err(s3_error!(InvalidTag, "the tags are not valid ({why})"));
    }
    let mut text = form_urlencoded::Serializer::new(String::new());
    Ok(text.extend_pairs(tags).finish().into())
}

#[cfg(test)]
mod tests {
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_repeated_or_empty_key_is_rejected() {
        assert!(from_header(b"a=1&b").is_ok());
        assert!(from_header(b"a=1&a=2").is_err());
        assert!(from_header(b"=1").is_err());
    }

    proptest! {
        #[test]
        fn tags_survive_their_attribute(tags in btree_map("[a&=+% é]{1,5}", "[a&=+% é]{0,5}", 0..10)) {
            let tag = |(key, value)| dto::Tag { key: Some(key), value: Some(value) };
            let set: dto::TagSet = tags.into_iter().map(tag).collect();
            let value = from_set(set.clone(), OBJECT_TAGS_MAX).unwrap();
            prop_assert_eq!(of(&Xattrs([(XATTR.to_owned(), value)].into())), set);
        }
    }
}
