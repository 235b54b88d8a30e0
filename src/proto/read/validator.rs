//! The validator of an entry's cached attributes.

use crate::read::info::EntryInfo;
use dfs_core::codec;
use dfs_core::types::ChunkHash;
use serde::{Deserialize, Serialize};
use std::fmt;

/// Names one result of a stat: the first 16 bytes of the BLAKE3 hash of its encoding.
///
/// Counters would not do. A directory's version does not cover its totals, and a recovery can
/// lose one attribute change of a file and give its number to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct StatTag(pub [u8; 16]);

impl StatTag {
    /// Returns the validator of these attributes.
    pub fn of(info: &EntryInfo) -> StatTag {
        let hash = ChunkHash::of(&codec::encode(info));
        StatTag(*hash.0.first_chunk().expect("a hash has 32 bytes"))
    }

    /// Parses exactly the text that `Display` writes: `s` and 32 hexadecimal digits.
    pub fn parse(text: &str) -> Option<StatTag> {
        let number = u128::from_str_radix(text.strip_prefix('s')?, 16).ok()?;
        let tag = StatTag(number.to_be_bytes());
        (tag.to_string() == text).then_some(tag)
    }
}

impl fmt::Display for StatTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{:032x}", u128::from_be_bytes(self.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{DirTag, GroupId, LogIndex, ReadLevel, ShardIndex};

    #[test]
    fn only_the_canonical_text_parses() {
        let text = "s000102030405060708090a0b0c0d0e0f";
        assert_eq!(StatTag::parse(text).unwrap().to_string(), text);
        assert_eq!(DirTag::parse("d7-12").unwrap().to_string(), "d7-12");
        for text in ["", "s", "s1", "d", "7-12", "d07-12", "d7-", &text[1..]] {
            assert_eq!((StatTag::parse(text), DirTag::parse(text)), (None, None));
        }
    }

    #[test]
    fn golden_bytes_of_a_tag_and_a_bounded_level() {
        assert_eq!(codec::encode(&StatTag([9; 16]))[1..], [9; 16]);
        let since = ShardIndex {
            shard: GroupId(3),
            index: LogIndex(4),
        };
        let level = ReadLevel::BoundedSince { ms: 100, since };
        assert_eq!(codec::encode(&level), [2, 5, 100, 3, 4]);
    }
}
