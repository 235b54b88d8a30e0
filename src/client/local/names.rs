//! Pure: maps local file names, which are bytes, to names in the cluster, which are UTF-8.
//!
//! A byte `XX` that is not valid UTF-8 is stored as the private-use character `U+EFXX`.
//!
//! Two names never map to one, in either direction:
//! 1. A stored name is unescaped only if escaping gives it back. So each has its own local name.
//! 2. A local name is rejected unless it is the local name of its escaped form.

use dfs_core::error::{Error, Result};
use dfs_core::limits::NAME_BYTES_MAX;
use dfs_core::types::Name;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// Added to an invalid byte to get its character.
const ESCAPE_BASE: u32 = 0xef00;

/// Returns the name in the cluster for a local name.
///
/// # Errors
/// `usage` if it is no valid name once it is escaped, or is the escaped form of another name.
pub fn from_local(local: &OsStr) -> Result<Name> {
    let text = escape(local);
    let why = if text.len() > NAME_BYTES_MAX && local.len() <= NAME_BYTES_MAX {
        "it is longer than 255 bytes in the cluster, where each byte that is not UTF-8 takes three"
    } else if to_local(&text) != local {
        "the characters U+EF80 to U+EFFF are reserved for bytes that are not UTF-8"
    } else {
        return Name::parse(&text);
    };
    Err(Error::usage(format!("bad name ({why})")).hint("rename it"))
}

/// Returns the local name for a name in the cluster. It is never longer.
pub fn to_local(name: &str) -> Cow<'_, OsStr> {
    if !name.is_ascii() {
        let mut bytes = Vec::with_capacity(name.len());
        for character in name.chars() {
            match escaped_byte(character) {
                Some(byte) => bytes.push(byte),
                None => bytes.extend(character.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        let local = OsString::from_vec(bytes);
        if escape(&local) == name {
            return Cow::Owned(local);
        }
    }
    Cow::Borrowed(OsStr::new(name))
}

/// Escapes the invalid bytes of a name or a path. Unlike [`from_local`], it accepts text that is
/// already escaped.
pub fn escape(local: &OsStr) -> Cow<'_, str> {
    if let Some(text) = local.to_str() {
        return Cow::Borrowed(text);
    }
    let character = |byte: &u8| char::from_u32(ESCAPE_BASE + u32::from(*byte));
    let mut text = String::new();
    for part in local.as_bytes().utf8_chunks() {
        text.push_str(part.valid());
        text.extend(part.invalid().iter().filter_map(character));
    }
    Cow::Owned(text)
}

/// Orders local names as a listing in the cluster does. Only the same bytes are equal.
pub(crate) fn listing_order(a: &OsStr, b: &OsStr) -> Ordering {
    (escape(a), a).cmp(&(escape(b), b))
}

/// ASCII is never escaped, so no stored name can yield `/`, NUL or `..`.
fn escaped_byte(character: char) -> Option<u8> {
    let byte = u8::try_from(u32::from(character).checked_sub(ESCAPE_BASE)?).ok()?;
    (!byte.is_ascii()).then_some(byte)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Mixes the bytes of `é` and of `U+EFA9` with their escaped forms, and with those of `.` and `/`.
    fn local_names() -> impl Strategy<Value = OsString> {
        let bytes = || prop::sample::select(&b"\xc3\xa9\xee\xbe\xffa"[..]);
        let escaped = prop_oneof![4 => bytes(), 1 => b'.'..=b'/']
            .prop_map(|byte| char::from_u32(ESCAPE_BASE + u32::from(byte)).unwrap());
        let part = prop_oneof![
            bytes().prop_map(|byte| vec![byte]),
            (b'0'..).prop_map(|byte| vec![byte]),
            escaped.prop_map(|it| it.to_string().into_bytes()),
        ];
        prop::collection::vec(part, 1..6).prop_map(|parts| OsString::from_vec(parts.concat()))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4_000))]

        #[test]
        fn two_names_never_map_to_one(local in local_names(), other in local_names()) {
            match from_local(&local) {
                Ok(name) => prop_assert_eq!(to_local(name.as_str()), &*local),
                Err(_) => prop_assert!(local.to_string_lossy().contains(|c| escaped_byte(c).is_some())),
            }
            let stored = [escape(&local), escape(&other)];
            let shown = [to_local(&stored[0]), to_local(&stored[1])];
            prop_assert_eq!(String::from(from_local(&shown[0]).unwrap()), &*stored[0]);
            prop_assert_eq!(listing_order(&shown[0], &shown[1]), stored[0].cmp(&stored[1]));
        }
    }

    #[test]
    fn an_invalid_byte_takes_three_bytes() {
        let stored = |bytes: &[u8]| from_local(OsStr::from_bytes(bytes));
        assert_eq!(stored(b"caf\xe9").unwrap().as_str(), "caf\u{efe9}");
        assert!(stored(&[0xff; 85]).is_ok());
        assert!(stored(&[0xff; 86]).unwrap_err().message.contains("three"));
    }
}
