//! Pure: the tags of an object. They are one extended attribute, in the form of the header
//! `x-amz-tagging`: `a=1&b=2`.

use bytes::Bytes;
use dfs_client::access::tags::validate;
use dfs_client::types::Xattrs;
use s3s::{S3Result, dto, s3_error};

pub(crate) use dfs_client::access::TAGS_XATTR as XATTR;
pub(crate) use dfs_client::access::tags::BUCKET_TAGS_MAX;

/// The most tags of an object, as in AWS.
pub(crate) const OBJECT_TAGS_MAX: usize = 10;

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
    to_set(form_urlencoded::parse(&encoded(xattrs)).into_owned())
}

/// Returns the value of the attribute, which is empty if there are no tags.
pub(crate) fn encoded(xattrs: &Xattrs) -> Bytes {
    xattrs.0.get(XATTR).cloned().unwrap_or_default()
}

/// Converts keys and values.
pub(crate) fn to_set(pairs: impl Iterator<Item = (String, String)>) -> dto::TagSet {
    let tag = |(key, value)| dto::Tag {
        key: Some(key),
        value: Some(value),
    };
    pairs.map(tag).collect()
}

fn encode(pairs: impl Iterator<Item = (String, String)>, max: usize) -> S3Result<Bytes> {
    let tags = validate(pairs, max).map_err(|error| s3_error!(InvalidTag, "{error}"))?;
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
