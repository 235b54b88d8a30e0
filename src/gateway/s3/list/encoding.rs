//! Pure: encodes the keys of a listing. XML cannot hold most control characters, so a client may
//! ask for percent-encoding. s3s leaves that to the handler.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use s3s::dto::EncodingType;
use s3s::{S3Result, s3_error};

use crate::key::percent_encoded;

/// What XML or a decoder would change.
const UNSAFE: &AsciiSet = &CONTROLS.remove(b'\t').remove(b'\n').add(b'%').add(b'+');

/// How a response shows keys, prefixes, delimiters and markers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Plain,
    Url,
}

impl Encoding {
    /// Parses the parameter `encoding-type`; the error is `InvalidArgument`.
    pub fn parse(name: Option<&EncodingType>) -> S3Result<Encoding> {
        match name.map(EncodingType::as_str) {
            None => Ok(Encoding::Plain),
            Some(EncodingType::URL) => Ok(Encoding::Url),
            Some(_) => Err(s3_error!(
                InvalidArgument,
                "unknown encoding-type; use `url`, or leave it out"
            )),
        }
    }

    /// Returns a text as the response shows it.
    pub fn apply(self, text: String) -> String {
        match self {
            Encoding::Plain => text,
            Encoding::Url => percent_encoded(&text),
        }
    }

    /// Encodes as little as possible, for the `Prefix` that ListObjects echoes. botocore decodes
    /// every field of that response but this one; see `findings/botocore-list-prefix.sh`.
    pub fn apply_sparingly(self, text: &str) -> String {
        let encode = |part: &str| {
            if self == Encoding::Url && part.is_ascii() {
                utf8_percent_encode(part, UNSAFE).to_string()
            } else {
                part.to_owned()
            }
        };
        // One character at a time, because the encoder escapes all that are not ASCII.
        text.split_inclusive(|_| true).map(encode).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Decodes as most clients do, with `+` for a space.
    fn decode(text: &str) -> String {
        let text = text.replace('+', " ");
        let decoded = percent_encoding::percent_decode_str(&text).decode_utf8();
        decoded.unwrap().into_owned()
    }

    #[test]
    fn slashes_stay_and_spaces_are_escaped() {
        assert_eq!(Encoding::Url.apply("a b/+é".into()), "a%20b/%2B%C3%A9");
        assert_eq!(Encoding::Url.apply_sparingly("a b/+é\r"), "a b/%2Bé%0D");
    }

    proptest! {
        #[test]
        fn decoding_restores_any_key(key in "[%+ /a0-2é\\x01\n\r]{0,8}") {
            prop_assert_eq!(&decode(&Encoding::Url.apply(key.clone())), &key);
            prop_assert_eq!(&decode(&Encoding::Url.apply_sparingly(&key)), &key);
            prop_assert_eq!(&Encoding::Plain.apply_sparingly(&key), &key);
        }
    }
}
