//! Extended attributes, as in xattr(7).

use crate::allowance;
use crate::limits::{XATTR_NAME_BYTES_MAX, XATTRS_BYTES_MAX};
use bytes::Bytes;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::BTreeMap;

/// The memory of one attribute beyond its name and value, in a half-full node of the map.
const ENTRY_BYTES: usize = 128;

/// All extended attributes of a directory or of one file version: values by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Xattrs(pub BTreeMap<String, Bytes>);

impl Xattrs {
    /// Returns the total length of all names and values.
    pub fn bytes(&self) -> usize {
        let lengths = self.0.iter().map(|(name, value)| name.len() + value.len());
        lengths.sum()
    }

    /// Returns whether the attributes fit in one record.
    pub fn is_within_limit(&self) -> bool {
        self.bytes() <= XATTRS_BYTES_MAX
    }

    /// Returns whether a name has 1 to `XATTR_NAME_BYTES_MAX` bytes and no NUL.
    pub fn is_valid_name(name: &str) -> bool {
        (1..=XATTR_NAME_BYTES_MAX).contains(&name.len()) && !name.contains('\0')
    }

    /// Returns whether only administrators may set an attribute. Such attributes grant privileges
    /// once root copies the file to a local file system.
    pub fn is_privileged(name: &str) -> bool {
        name.starts_with("security.") || name.starts_with("trusted.")
    }
}

/// Decodes a plain map, and charges each attribute to `codec::decode_within`.
impl<'de> Deserialize<'de> for Xattrs {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Xattrs, D::Error> {
        from.deserialize_map(Entries)
    }
}

struct Entries;

impl<'de> Visitor<'de> for Entries {
    type Value = Xattrs;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("extended attributes")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Xattrs, A::Error> {
        let mut xattrs = Xattrs::default();
        while let Some((name, value)) = entries.next_entry()? {
            allowance::charge::<A::Error>(ENTRY_BYTES)?;
            xattrs.0.insert(name, value);
        }
        Ok(xattrs)
    }
}
