//! Pure: the conditions that `dfs find` selects entries by.

use crate::args::glob::Glob;
use dfs_core::config::units::parse_size;
use dfs_core::error::Result;
use dfs_core::types::{Kind, Uid, WallTime};
use dfs_proto::EntryInfo;
use std::time::Duration;

/// An entry matches if all conditions hold. `None` disables a condition.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    pub name: Option<Glob>,
    /// Maximum time since the last modification.
    pub newer: Option<Duration>,
    /// Minimum time since the last modification.
    pub older: Option<Duration>,
    /// Only a regular file can match.
    pub size: Option<SizeTest>,
    pub owner: Option<Uid>,
    pub kind: Option<Kind>,
}

/// `+10MiB`: larger; `-10MiB`: smaller; `10MiB`: exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SizeTest {
    Above(u64),
    Below(u64),
    Exactly(u64),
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

    fn matches(self, size: u64) -> bool {
        match self {
            SizeTest::Above(than) => size > than,
            SizeTest::Below(than) => size < than,
            SizeTest::Exactly(than) => size == than,
        }
    }
}

impl Filter {
    /// Returns whether the listing must include attributes.
    pub fn needs_attributes(&self) -> bool {
        self.newer.is_some() || self.older.is_some() || self.size.is_some() || self.owner.is_some()
    }

    pub fn matches(&self, name: &str, info: &EntryInfo, now: WallTime) -> bool {
        let owner = info.attrs().map(|attrs| attrs.uid);
        let modified = info.attrs().map(|attrs| attrs.mtime.wall_time());
        let modified = modified.unwrap_or_default();
        let size = match info {
            EntryInfo::File(file) if file.kind() == Kind::File => Some(file.size),
            _ => None,
        };
        // A modification time in the future (clock skew) counts as age 0.
        let age_ms = u128::try_from(now.0.saturating_sub(modified.0)).unwrap_or(0);
        self.name.as_ref().is_none_or(|glob| glob.matches(name))
            && self.newer.is_none_or(|most| age_ms <= most.as_millis())
            && self.older.is_none_or(|least| age_ms >= least.as_millis())
            && self
                .size
                .is_none_or(|test| size.is_some_and(|size| test.matches(size)))
            && self.owner.is_none_or(|wanted| owner == Some(wanted))
            && self.kind.is_none_or(|kind| kind == info.kind())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::entry::tests::file_info;
    use dfs_core::types::FileId;

    fn file(size: u64, modified: i64) -> EntryInfo {
        let mut file = file_info();
        file.size = size;
        file.attrs.mtime = WallTime(modified).into();
        EntryInfo::File(file)
    }

    fn is_match(filter: &Filter, info: &EntryInfo) -> bool {
        filter.matches("a.txt", info, WallTime(10_000))
    }

    #[test]
    fn every_condition_must_hold() {
        let filter = Filter {
            name: Some(Glob::parse("*.txt").unwrap()),
            owner: Some(Uid(5)),
            kind: Some(Kind::File),
            ..Filter::default()
        };
        assert!(is_match(&filter, &file(1, 0)));
        assert!(!is_match(
            &Filter {
                owner: Some(Uid(6)),
                ..filter.clone()
            },
            &file(1, 0)
        ));
        assert!(!is_match(
            &Filter {
                kind: Some(Kind::Dir),
                ..filter
            },
            &file(1, 0)
        ));
    }

    #[test]
    fn ages_are_counted_from_now() {
        let newer = Filter {
            newer: Some(Duration::from_secs(5)),
            ..Filter::default()
        };
        assert!(is_match(&newer, &file(1, 5_000)));
        assert!(!is_match(&newer, &file(1, 4_999)));
        assert!(is_match(&newer, &file(1, 99_999)), "modified in the future");
        let older = Filter {
            older: Some(Duration::from_secs(5)),
            ..Filter::default()
        };
        assert!(is_match(&older, &file(1, 5_000)));
        assert!(!is_match(&older, &file(1, 5_001)));
    }

    #[test]
    fn sizes_are_above_below_or_exact() {
        assert_eq!(
            SizeTest::parse("+10MiB").unwrap(),
            SizeTest::Above(10 << 20)
        );
        assert_eq!(SizeTest::parse("-1K").unwrap(), SizeTest::Below(1_024));
        assert_eq!(SizeTest::parse("7").unwrap(), SizeTest::Exactly(7));
        assert!(SizeTest::parse("+").is_err());
        let above = Filter {
            size: Some(SizeTest::Above(9)),
            ..Filter::default()
        };
        assert!(is_match(&above, &file(10, 0)));
        assert!(!is_match(&above, &file(9, 0)));
        let dir = EntryInfo::Bare {
            id: FileId(1),
            kind: Kind::Dir,
        };
        assert!(!is_match(&above, &dir));
    }
}
