//! Pure: the cursor of a watch, and its text form.

use dfs_core::error::{Error, Result};
use dfs_core::types::{ClusterId, GroupId, Revision};
use std::collections::BTreeMap;
use std::fmt;

/// The point from which a watch continues: for each shard that has entries of the watched tree, the
/// last revision that has been seen.
///
/// Its text is `CLUSTER-SHARD.REVISION-SHARD.REVISION…`, where `CLUSTER` is the start of the
/// cluster's id. The cursor of only the first shard is a plain number. That of any other shard
/// cannot be, because the owner of a path changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// `None`: the cursor is a plain number.
    cluster: Option<u32>,
    revisions: BTreeMap<GroupId, Revision>,
}

impl Cursor {
    /// Returns the cursor at these revisions.
    pub fn new(cluster: ClusterId, revisions: BTreeMap<GroupId, Revision>) -> Cursor {
        let is_plain = revisions.keys().eq([&GroupId::FIRST]);
        let cluster = (!is_plain).then(|| tag(cluster));
        Cursor { cluster, revisions }
    }

    /// Parses the text that `Display` writes.
    ///
    /// # Errors
    /// `usage`.
    pub fn parse(text: &str) -> Result<Cursor> {
        parse(text).ok_or_else(|| {
            let shown: String = text.chars().take(60).collect();
            Error::usage(format!("bad revision {shown:?}"))
                .hint("use the `revision` of `dfs ls --json` or of an event")
        })
    }

    /// Returns the revision of each shard.
    pub fn revisions(&self) -> &BTreeMap<GroupId, Revision> {
        &self.revisions
    }

    /// Returns the revision, if the cursor is a plain number.
    pub fn as_number(&self) -> Option<u64> {
        let first = self.revisions.get(&GroupId::FIRST)?;
        self.cluster.is_none().then_some(first.0)
    }

    /// Returns false if the cursor was issued by another cluster. A plain number does not tell.
    pub fn may_be_of(&self, cluster: ClusterId) -> bool {
        self.cluster.is_none_or(|own| own == tag(cluster))
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(number) = self.as_number() {
            return number.fmt(f);
        }
        write!(f, "{:08x}", self.cluster.unwrap_or_default())?;
        let mut shards = self.revisions.iter();
        shards.try_for_each(|(shard, revision)| write!(f, "-{shard}.{revision}"))
    }
}

fn tag(ClusterId([a, b, c, d, ..]): ClusterId) -> u32 {
    u32::from_be_bytes([a, b, c, d])
}

fn parse(text: &str) -> Option<Cursor> {
    let Some((cluster, shards)) = text.split_once('-') else {
        let revisions = [(GroupId::FIRST, Revision(text.parse().ok()?))].into();
        let cluster = None;
        return Some(Cursor { cluster, revisions });
    };
    let mut revisions = BTreeMap::new();
    for part in shards.split('-') {
        let (shard, revision) = part.split_once('.')?;
        let shard = GroupId(shard.parse().ok()?);
        let known = revisions.insert(shard, Revision(revision.parse().ok()?));
        if known.is_some() || shard == GroupId::ROOT {
            return None;
        }
    }
    let tag = u32::from_str_radix(cluster, 16).ok()?;
    let is_tag = cluster.len() == 8;
    let cluster = Some(tag);
    is_tag.then_some(Cursor { cluster, revisions })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cursor(shards: &[(u64, u64)]) -> Cursor {
        let revisions = shards.iter().map(|it| (GroupId(it.0), Revision(it.1)));
        Cursor::new(ClusterId([0x0a; 16]), revisions.collect())
    }

    #[test]
    fn only_the_first_shard_alone_is_a_plain_number() {
        for (shards, text) in [
            (&[(1, 17)][..], "17"),
            (&[(3, 17)], "0a0a0a0a-3.17"),
            (&[(1, 0), (3, 42)], "0a0a0a0a-1.0-3.42"),
        ] {
            assert_eq!(cursor(shards).to_string(), text);
            assert_eq!(Cursor::parse(text), Ok(cursor(shards)));
        }
        assert!(cursor(&[(3, 17)]).may_be_of(ClusterId([0x0a; 16])));
        assert!(!cursor(&[(3, 17)]).may_be_of(ClusterId([0x0b; 16])));
    }

    #[test]
    fn malformed_text_is_refused() {
        let texts = ["", "-1", "x", "1.5", "99999999999999999999", "0a-1.5"];
        let tagged = ["", "1", "1.", "0.5", "1.5-1.6", "1.5-"].map(|it| format!("0a0a0a0a-{it}"));
        for text in texts.into_iter().chain(tagged.iter().map(String::as_str)) {
            assert!(Cursor::parse(text).is_err(), "{text}");
        }
    }
}
