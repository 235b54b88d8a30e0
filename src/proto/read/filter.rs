//! Pure: the conditions by which a search selects entries. Shards and clients evaluate them alike.

use crate::read::glob::Glob;
use crate::read::info::EntryInfo;
use dfs_core::config::units::parse_size;
use dfs_core::error::{Error, Result};
use dfs_core::types::{Attrs, Gid, Kind, Uid, WallTime};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Bounds the time that one name takes to match. The longest name fits with every byte escaped.
const PATTERN_BYTES_MAX: usize = 1_024;

/// An entry matches if all conditions hold. `None` disables a condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// A pattern for the entire name, with `*`, `?` and `[a-z]`. At most 1,024 bytes.
    pub name: Option<String>,
    /// The earliest modification time, inclusive.
    pub modified_min: Option<WallTime>,
    /// The latest modification time, inclusive.
    pub modified_max: Option<WallTime>,
    /// Only a regular file can match.
    pub size: Option<SizeTest>,
    pub owner: Option<Uid>,
    pub group: Option<Gid>,
    pub kind: Option<Kind>,
}

/// `+10MiB`: larger; `-10MiB`: smaller; `10MiB`: exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SizeTest {
    Above(u64),
    Below(u64),
    Exactly(u64),
}

/// A [`Filter`] whose pattern is compiled.
#[derive(Clone, Debug)]
pub struct Matcher {
    filter: Filter,
    glob: Option<Glob>,
}

impl Filter {
    /// Returns the filter for entries that are at most `newer` and at least `older` old. A
    /// modification time in the future counts as age 0.
    pub fn by_age(now: WallTime, newer: Option<Duration>, older: Option<Duration>) -> Filter {
        let time = |age: Duration| {
            let age_ms = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
            WallTime(now.0.saturating_sub(age_ms))
        };
        Filter {
            modified_min: newer.map(time),
            modified_max: older.filter(|age| !age.is_zero()).map(time),
            ..Filter::default()
        }
    }

    /// Returns whether a condition needs more than the name and the kind of an entry.
    pub fn needs_attributes(&self) -> bool {
        self.modified_min.is_some()
            || self.modified_max.is_some()
            || self.size.is_some()
            || self.owner.is_some()
            || self.group.is_some()
    }

    /// Compiles the pattern.
    ///
    /// # Errors
    /// `usage` if it is malformed or too long.
    pub fn compile(&self) -> Result<Matcher> {
        let pattern = self.name.as_deref();
        if pattern.is_some_and(|pattern| pattern.len() > PATTERN_BYTES_MAX) {
            let why = format!("bad pattern (longer than {PATTERN_BYTES_MAX} bytes)");
            return Err(Error::usage(why).hint("a pattern matches one name, not a path"));
        }
        Ok(Matcher {
            glob: pattern.map(Glob::parse).transpose()?,
            filter: self.clone(),
        })
    }
}

impl SizeTest {
    /// Parses `+SIZE`, `-SIZE` or `SIZE`.
    ///
    /// # Errors
    /// `usage` for an invalid size.
    pub fn parse(text: &str) -> Result<SizeTest> {
        match (text.strip_prefix('+'), text.strip_prefix('-')) {
            (Some(size), _) => Ok(SizeTest::Above(parse_size(size)?)),
            (_, Some(size)) => Ok(SizeTest::Below(parse_size(size)?)),
            _ => Ok(SizeTest::Exactly(parse_size(text)?)),
        }
    }

    /// Returns a size below which no file matches.
    pub fn bytes_min(self) -> u64 {
        match self {
            SizeTest::Above(than) => than.saturating_add(1),
            SizeTest::Below(_) => 0,
            SizeTest::Exactly(size) => size,
        }
    }

    fn matches(self, size: u64) -> bool {
        match self {
            SizeTest::Above(than) => size > than,
            SizeTest::Below(than) => size < than,
            SizeTest::Exactly(than) => size == than,
        }
    }
}

impl Matcher {
    /// Returns whether an entry meets all conditions. A bare one meets none on its attributes.
    pub fn matches(&self, name: &str, info: &EntryInfo) -> bool {
        let size = match info {
            EntryInfo::File(file) => file.size,
            EntryInfo::Dir(_) | EntryInfo::Bare { .. } => 0,
        };
        self.matches_name(name.as_bytes()) && self.matches_record(info.kind(), size, info.attrs())
    }

    /// Tests only the name.
    #[inline]
    pub fn matches_name(&self, name: &[u8]) -> bool {
        self.glob
            .as_ref()
            .is_none_or(|glob| glob.matches_bytes(name))
    }

    /// Tests all but the name.
    pub fn matches_record(&self, kind: Kind, size: u64, attrs: Option<&Attrs>) -> bool {
        let filter = &self.filter;
        if filter.kind.is_some_and(|wanted| wanted != kind) {
            return false;
        }
        let Some(attrs) = attrs else {
            return !filter.needs_attributes();
        };
        let modified = attrs.mtime.wall_time();
        filter.modified_min.is_none_or(|min| modified >= min)
            && filter.modified_max.is_none_or(|max| modified <= max)
            && filter
                .size
                .is_none_or(|test| kind == Kind::File && test.matches(size))
            && filter.owner.is_none_or(|owner| owner == attrs.uid)
            && filter.group.is_none_or(|group| group == attrs.gid)
    }

    /// Returns a text with which every matching name starts.
    pub fn name_prefix(&self) -> &str {
        self.glob.as_ref().map_or("", Glob::prefix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::{Extensions, FileId, Timestamp};

    fn is_match(filter: &Filter, kind: Kind, size: u64, modified: i64) -> bool {
        let attrs = Attrs {
            id: FileId(1),
            uid: Uid(5),
            gid: Gid(6),
            mode: 0,
            created: Timestamp::MIN,
            ctime: Timestamp::MIN,
            mtime: WallTime(modified).into(),
            xattrs: None,
            extensions: Extensions::default(),
        };
        filter
            .compile()
            .unwrap()
            .matches_record(kind, size, Some(&attrs))
    }

    #[test]
    fn every_condition_must_hold() {
        let filter = |owner, group| Filter {
            owner: Some(Uid(owner)),
            group: Some(Gid(group)),
            kind: Some(Kind::File),
            ..Filter::default()
        };
        assert!(is_match(&filter(5, 6), Kind::File, 1, 0));
        assert!(!is_match(&filter(6, 6), Kind::File, 1, 0));
        assert!(!is_match(&filter(5, 5), Kind::File, 1, 0));
        assert!(!is_match(&filter(5, 6), Kind::Dir, 1, 0));
    }

    #[test]
    fn ages_are_counted_from_now() {
        let matches = |newer, older| {
            let filter = Filter::by_age(WallTime(10_000), newer, older);
            [4_999, 5_000, 5_001, 99_999].map(|time| is_match(&filter, Kind::File, 1, time))
        };
        let age = Some(Duration::from_secs(5));
        assert_eq!(matches(age, None), [false, true, true, true]);
        assert_eq!(matches(None, age), [true, true, false, false]);
        assert_eq!(
            matches(Some(Duration::MAX), Some(Duration::ZERO)),
            [true; 4]
        );
    }

    #[test]
    fn sizes_are_above_below_or_exact() {
        let matches = |text, kind| {
            let filter = Filter {
                size: Some(SizeTest::parse(text).unwrap()),
                ..Filter::default()
            };
            [1_023, 1_024, 1_025].map(|size| is_match(&filter, kind, size, 0))
        };
        assert_eq!(matches("+1KiB", Kind::File), [false, false, true]);
        assert_eq!(matches("-1K", Kind::File), [true, false, false]);
        assert_eq!(matches("1024", Kind::File), [false, true, false]);
        assert_eq!(matches("-1K", Kind::Dir), [false; 3]);
        assert!(SizeTest::parse("+").is_err());
    }
}
